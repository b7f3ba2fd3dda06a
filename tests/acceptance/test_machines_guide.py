"""A reader types the guide for joined machines on several machines, which then lose their network and their server.

Each machine has its own network namespace and host name, and an account without privileges. No packet can leave their
network. Punctual is installed from its wheel. The tests need root.
"""

import json
import os
import pwd
import re
import shlex
import shutil
import subprocess
import tempfile
import time
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import psutil
import pytest
from manual.reader import Reader
from support import installations
from support.stores import ROOT, poll

from deploy.server.backups import backup
from deploy.server.stores import embedded_postgres
from deploy.server.supervisor import StartError
from drill import programs

pytestmark = [
    pytest.mark.package,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("ip"), reason="needs root and iproute2"),
]

ADDRESSES = {"server": "10.89.0.1", "web2": "10.89.0.2", "web3": "10.89.0.3", "clone": "10.89.0.4"}
HOSTS = f"127.0.0.1 localhost\n{ADDRESSES['server']} server.example.com new.example.com\n"
WITHIN = 120

GUIDE = (ROOT / "docs/guides/operating/machines.md").read_text()
SETUP, LAST_STEPS = GUIDE.split("## Remove a machine")
SUDO_RECIPE = (ROOT / "docs/guides/from-cron.md").read_text().split("### Run a job as root")[1].split("\n## ")[0]

SCP = '#!/bin/sh\nexec cp -p "$1" "$HOME/../${2%:}/"\n'

SOCKETS = "ss --no-header --tcp --numeric state established dport = :{port}"


class Network:
    """The machines and their switch, each in a separate namespace."""

    def __init__(self, root, venv, stack):
        self.root, self.stack = root, stack
        self.pids = {}
        self.switch = self._namespace("switch")
        self.shell(self.switch, "ip link add switch up type bridge")
        (root / "hosts").write_text(HOSTS)
        (root / "bin").mkdir()
        (root / "bin/scp").write_text(SCP)
        (root / "bin/scp").chmod(0o755)
        self.readers = {name: self._machine(name, venv) for name in ADDRESSES}
        self.server = self.readers["server"]

    def _namespace(self, name):
        script = f"hostname {name} && ip link set lo up && echo && exec cat"
        argv = ["unshare", "--net", "--uts", "--mount", "sh", "-c", script]
        holder = self.stack.enter_context(subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout.readline()
        self.pids[name] = holder.pid
        return holder.pid

    def shell(self, pid, script):
        subprocess.run(["nsenter", f"--target={pid}", "--net", "--mount", "sh", "-ec", script], check=True)

    def _machine(self, name, venv):
        pid, account, home = self._namespace(name), pwd.getpwnam("nobody"), self.root / name
        self.shell(self.switch, f"ip link add {name} up master switch type veth peer name eth0 netns {pid}")
        self.shell(pid, f"ip address add {ADDRESSES[name]}/24 dev eth0; ip link set eth0 up")
        self.shell(pid, f"mount --bind {self.root}/hosts /etc/hosts")
        home.mkdir()
        enter = ["nsenter", f"--target={pid}", "--net", "--uts", "--mount"]
        enter += [f"--setuid={account.pw_uid}", f"--setgid={account.pw_gid}"]
        env = {"PATH": f"{self.root}/bin:{venv}/bin:{os.defpath}", "HOME": str(home), "LANG": "C.UTF-8"}
        env |= {"PYTHONUNBUFFERED": "1", "HOST": "0.0.0.0"}  # as in a terminal; instead of a reverse proxy
        reader = Reader(home, env, {"https://punctual.example.com": "http://server.example.com:8000"}, enter)
        for path in (home, home / ".shell"):
            os.chown(path, account.pw_uid, account.pw_gid)
        return self.stack.enter_context(closing(reader))

    def follow(self, text):
        _, *parts = re.split(r"^<!-- machine: (\w+) -->$", text, flags=re.MULTILINE)
        for name, steps in zip(parts[::2], parts[1::2], strict=True):
            self.readers[name].follow(steps)

    @contextmanager
    def silent(self, name):
        """Drop the packets of a machine, without any sign on its own side of the link."""
        self.shell(self.switch, f"ip link set {name} nomaster")
        yield
        self.shell(self.switch, f"ip link set {name} master switch")

    def ask(self, *words):
        return json.loads(self.server.output_of(f"(punctual {shlex.join(words)} --json 2>/dev/null)"))

    def start(self, queue, script):
        """Start a script now, and return a function that reads its run."""
        words = ["tasks", "create", "--now", "--queue", queue, "--json", "--", "sh", "-c", script]
        task = json.loads(self.server.output_of(f"(punctual {shlex.join(words)})"))
        [listed] = poll(lambda: self.ask("runs", "list", "--task", task["id"]), within=WITHIN)
        return lambda: self.ask("runs", "show", listed["id"])

    def run(self, queue, script):
        return ended(self.start(queue, script))

    def sockets(self, name, port):
        return len(self.readers[name].output_of(SOCKETS.format(port=port)).splitlines())

    def memory(self, name):
        supervisor = psutil.Process(int((self.root / name / ".data/lock").read_text()))
        return sum(each.memory_full_info().pss for each in (supervisor, *supervisor.children(recursive=True))) / 1e6


def ended(read_run):
    return poll(lambda: (run := read_run())["finished_at"] and run, within=WITHIN)


@pytest.fixture(scope="module")
def network():
    with tempfile.TemporaryDirectory(prefix="punctual-machines-") as name, ExitStack() as stack:
        root = Path(name)
        root.chmod(0o755)
        _, wheel = installations.build(root / "dist")
        installations.create(root / "venv")
        installations.pip_install(root / "venv", "--compile", f"{wheel}[server]")
        network = Network(root, root / "venv", stack)
        network.follow(SETUP)
        yield network


def test_each_command_runs_only_on_its_machine_on_time_and_can_be_cancelled(network):
    for queue in ("web2", "web3"):
        run = network.run(queue, f"hostname; id -un; touch {queue}.done")
        assert (run["output"].split(), run["attempt"]) == ([queue, "nobody"], 1)
        assert run["lateness_ms"] < 10_000
        assert [path.parent.name for path in network.root.glob(f"*/{queue}.done")] == [queue]

        read_run = network.start(queue, "echo $$; exec sleep 600")
        pid = int(poll(lambda: read_run()["output"], within=WITHIN))  # noqa: B023
        network.ask("runs", "cancel", read_run()["id"])
        assert ended(read_run)["state"] == "cancelled"
        assert not psutil.pid_exists(pid)
    [at_boot] = network.ask("runs", "list", "--task", "warm-up")
    assert (at_boot["state"], at_boot["worker"].partition("@")[2]) == ("succeeded", "web2")


def test_the_guide_allows_no_commands_on_the_server(network):
    words = "--name on-server --manual -- id"
    network.server.output_of(f"(punctual tasks create {words})")
    assert "PUNCTUAL_SHELL" in str(poll(lambda: network.ask("system")["obstacles"], within=WITHIN))
    network.server.output_of("(punctual tasks delete on-server --yes)")


def test_an_idle_machine_needs_little_memory_and_few_connections(network):
    poll(lambda: network.memory("web3") <= 250 and network.sockets("web3", 7432) <= 10, within=WITHIN)
    print(f"idle: {network.memory('web3'):.0f} MB, {network.sockets('web3', 7432)} connections")


def test_a_machine_returns_after_a_silent_minute_for_which_an_incident_names_it(network):
    def is_named():
        return [each for each in network.ask("incidents") if "the machine web3" in (each["note"] or "")]

    with network.silent("web3"):
        end = time.monotonic() + 60
        waiting = network.start("web3", "hostname")
        assert network.run("web2", "hostname")["lateness_ms"] < 10_000
        poll(is_named, within=WITHIN)
        time.sleep(max(0, end - time.monotonic()))
        assert waiting()["started_at"] is None
    assert ended(waiting)["output"].strip() == "web3"
    poll(lambda: not is_named(), within=WITHIN)
    poll(lambda: receives_messages(network, "web3"), within=WITHIN)


def receives_messages(network, queue):
    """Return whether a run leaves no message behind. Without Redis, the worker would find it in PostgreSQL."""
    assert network.run(queue, "true")["state"] == "succeeded"
    [depth] = [each["depth"] for each in network.ask("system")["queues"] if each["name"] == queue]
    return not depth


@pytest.mark.parametrize("restores", [False, True])
def test_machines_return_after_a_restart_or_a_restore_and_their_jobs_go_on(network, restores):
    home, server = network.root / "web2", network.server
    held = network.start("web2", f"echo start >>{restores}; until [ -e {restores}.go ]; do sleep 0.2; done")
    poll((home / str(restores)).exists, within=WITHIN)
    server.stop("server")
    if restores:
        assert "Restored" in server.output_of('punctual restore --force --no-hold "$(punctual backup)"')
    server.start("server", "$ punctual server\nPunctual is ready. Ctrl-C stops all of it.\n")
    for name in ("web2", "web3"):
        assert network.run(name, "hostname")["output"].strip() == name
        poll(lambda: receives_messages(network, name), within=WITHIN)  # noqa: B023
    (home / f"{restores}.go").touch()
    assert (ended(held)["state"], (home / str(restores)).read_text()) == ("succeeded", "start\n")


def test_a_second_host_with_the_same_file_or_disk_is_named_until_it_stops(network):
    def notes():
        return [each["note"] for each in network.ask("incidents") if each["subject"] == "duplicate_machine"]

    assert notes() == []  # after the reload in the guide, and after the restarts of the server
    clone, home = network.readers["clone"], network.root / "clone"
    subprocess.run(["nsenter", f"--target={network.pids['clone']}", "--uts", "hostname", "web2"], check=True)
    network.server.output_of("(punctual machines add web2 >../clone/web2.join)")
    assert "warning: another host is connected as web2" in clone.output_of("(punctual join web2.join --data second)")
    subprocess.run(["cp", "-a", network.root / "web2/.data", home], check=True)
    waiting = "punctual: waiting: another machine is connected as web2…"
    clone.start("worker", f"$ punctual server\n{waiting}\n")
    assert notes() == []  # a replacement has a minute
    [note] = poll(notes, within=WITHIN)
    hosts = [f"web2 ({ADDRESSES['web2']}, working since", f"web2 ({ADDRESSES['clone']}, waiting since"]
    for text in (note, *(network.server.output_of(f"(punctual {name}); true") for name in ("machines", "doctor"))):
        assert all(host in text for host in hosts), text
    assert network.run("web2", "pwd")["output"].strip() == str(network.root / "web2")

    # During this outage the clone takes the name, and afterwards both work.
    with network.silent("web2"):
        poll(lambda: "is ready" in (home / ".worker.log").read_text(), within=WITHIN)
    poll(lambda: str(notes()).count("working since") == 2, within=WITHIN)
    clone.stop("worker")
    poll(lambda: not notes(), within=WITHIN)


@pytest.fixture
def sudo(network, tmp_path):
    """Install sudo on web3, in overlays that only its mount namespace has. Return its root folder."""
    try:
        package = programs.debian("sudo")
    except StartError as exc:
        if os.environ.get("CI"):
            raise
        pytest.skip(str(exc))
    pid = network.pids["web3"]
    script = f"""
        mount -t tmpfs none {tmp_path}; cd {tmp_path}; mkdir -p etc/pam.d etc/sudoers.d usr/bin usr/libexec
        cp -a {package}/usr/bin/sudo usr/bin; cp -a {package}/usr/libexec/sudo usr/libexec
        cp -a {package}/etc/sudoers etc; cp -a {package}/etc/pam.d/sudo etc/pam.d
        {{ cat /etc/hosts; echo 127.0.1.1 web3; }} >etc/hosts
        for name in etc usr; do
            mkdir $name.work; mount -t overlay none -o lowerdir=/$name,upperdir=$name,workdir=$name.work /$name
        done
        for folder in /run /etc/sudoers.d /usr/local/sbin; do mount -t tmpfs -o mode=755 none $folder; done
    """
    network.shell(pid, script)
    yield Path(f"/proc/{pid}/root")
    network.shell(pid, f"umount --lazy /run /usr /etc {tmp_path}")


@pytest.mark.parametrize("user", ["root", "www-data"])
def test_the_recipe_for_sudo_runs_only_its_script_and_a_timeout_ends_it(network, sudo, user):
    rule, line = re.findall(r"```text\n(.*)\n```", SUDO_RECIPE.replace("root", user))
    (sudo / "etc/sudoers.d/punctual").write_text(f"{rule.replace('punctual', 'nobody')}\n")
    script = sudo / "usr/local/sbin/clean-up"
    script.write_text("#!/bin/sh\ntrap '' TERM\nid -un\nsleep 100 &\necho $$ $!\nwait\n")
    script.chmod(0o755)
    (network.root / "server/system.cron").write_text(f"# as {user}\n{line}\n")
    printed = network.server.output_of("(punctual import system.cron --from crontab --system --queue web3)")
    assert "worker's user" not in printed
    name = f"as {user} (30 4 * * *)"
    network.ask("tasks", "change", name, "--timeout", "5s")
    started = network.ask("tasks", "run", name)
    run = ended(lambda: network.ask("runs", "show", started["id"]))
    assert "timeout" in str(run["error"]).lower(), run
    account, *pids = run["output"].split()[:3]
    assert account == user, run
    poll(lambda: not any(psutil.pid_exists(int(pid)) for pid in pids), within=30)
    network.ask("tasks", "delete", name, "--yes")

    command = line.partition(" punctual ")[2]
    for other in (f"{command} argument", command.replace("/usr/local/sbin/clean-up", "id")):
        assert "a password is required" in network.run("web3", other)["output"]


def test_the_guide_removes_a_machine_and_changes_the_address(network):
    network.follow(LAST_STEPS)
    assert network.sockets("web3", 7432) <= 1  # it keeps trying to log in
    assert network.run("web2", "hostname")["output"].strip() == "web2"
    compared = sum(reader.compared for reader in network.readers.values())
    assert compared >= len(re.findall(r"^```console$", GUIDE, re.MULTILINE))


def test_long_jobs_outlast_a_cut_line_and_their_outcomes_are_recorded(network):
    home = network.root / "web2"
    endings = {"continues": "true", "succeeds": "true", "fails": "exit 3"}
    jobs = {
        name: network.start("web2", f"echo start >>{name}; until [ -e {name}.go ]; do sleep 0.2; done; echo end; {end}")
        for name, end in endings.items()
    }
    poll(lambda: all((home / name).exists() for name in jobs), within=WITHIN)
    network.ask("tasks", "create", "--now", "--name=function", "--queue=web2", "--target=debug.sleep", "--args=[20]")
    poll(lambda: [run for run in network.ask("runs", "list", "--task", "function") if run["started_at"]], within=WITHIN)
    with network.silent("web2"):
        (home / "succeeds.go").touch()
        (home / "fails.go").touch()
        time.sleep(45)  # longer than any lease, and than the server keeps a silent connection
        assert [read_run()["state"] for read_run in jobs.values()] == ["running"] * 3
    poll(lambda: re.search(r"web2 +connected", network.server.output_of("punctual machines")), within=WITHIN)
    assert network.run("web2", "sleep 15")["state"] == "succeeded"  # by then, a lost job would have been stopped
    (home / "continues.go").touch()
    runs = [ended(read_run) for read_run in jobs.values()]
    assert [(run["state"], run["attempt"]) for run in runs] == [("succeeded", 1), ("succeeded", 1), ("failed", 1)]
    assert [run["output"].strip() for run in runs] == ["end"] * 3
    assert [(home / name).read_text() for name in jobs] == ["start\n"] * 3
    [function] = network.ask("runs", "list", "--task", "function")
    assert (function["state"], function["attempt"]) == ("succeeded", 1)


def test_after_a_night_without_its_machine_a_cron_job_starts_once(network):
    def runs():
        return network.ask("runs", "list", "--task", "nightly")

    with network.silent("web2"):
        options = "--name nightly --queue web2 --every 2s --overlap allow"
        created = network.server.output_of(f"punctual tasks create {options} -- sh -c 'echo start >>nightly'")
        assert "Created" in created
        poll(lambda: len(runs()) >= 8, within=WITHIN)
        network.ask("tasks", "change", "nightly", "--every", "1d")  # so that no further slot is due
        older = len(runs()) - 1
        url = embedded_postgres.database_url(network.root / "server/.data")
        with backup.connection(url) as connection:  # eight hours pass
            connection.execute("UPDATE machines SET seen_at = seen_at - interval '8 h' WHERE name = 'web2'")
            connection.execute("DELETE FROM runs WHERE queue = 'web2' AND target LIKE 'punctual.%canary'")
        poll(lambda: [run["reason"] for run in runs()] == [None] + ["missed"] * older, within=WITHIN)
        [missed] = [each for each in network.ask("incidents") if each["kind"] == "missed"]
        assert missed["cause"] == "Machine web2 was absent"
    poll(lambda: runs()[0]["state"] == "succeeded", within=WITHIN)
    poll(lambda: receives_messages(network, "web2"), within=WITHIN)
    assert (network.root / "web2/nightly").read_text() == "start\n"
