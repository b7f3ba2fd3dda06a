"""One machine: namespaces with their own host name, network, /etc and /var/lib. This class stands in for systemd."""

import os
import shlex
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import psutil

from drill.machines import network
from drill.stack import APP, APP_PROCESSES, KINDS, ROOT

STOP_TIMEOUT = 60

STORES = {
    "etcd": "set -a; . /etc/default/etcd; exec etcd",
    "patroni": """
        until curl -s http://127.0.0.1:2379/version | grep -q 'cluster":"[0-9]'; do sleep 0.5; done
        cd /
        exec setpriv --reuid postgres --regid postgres --clear-groups patroni /etc/patroni/config.yml
    """,
    "redis": "exec redis-server /etc/redis/redis.conf",
    "sentinel": "exec redis-server /etc/redis/sentinel.conf --sentinel",
    "rabbitmq": "cd /var/lib/rabbitmq; exec rabbitmq-server",
}

# Debian's wrappers would set these paths
RABBITMQ_ENV = {
    "HOME": "/var/lib/rabbitmq",
    "RABBITMQ_CONFIG_FILE": "/etc/rabbitmq/rabbitmq.conf",
    "RABBITMQ_CONF_ENV_FILE": "/dev/null",
    "RABBITMQ_ENABLED_PLUGINS_FILE": "/var/lib/rabbitmq/enabled_plugins",
    "RABBITMQ_MNESIA_BASE": "/var/lib/rabbitmq/mnesia",
    "RABBITMQ_LOG_BASE": "/var/lib/rabbitmq",
    "RABBITMQ_LOGS": "-",
}

MOUNTS = """
    mkdir -p etc/redis etc/punctual work lib/redis lib/rabbitmq lib/etcd redis punctual
    mount -t overlay overlay -o lowerdir=/etc,upperdir=etc,workdir=work /etc
    mount --bind redis /etc/redis
    mount --bind punctual /etc/punctual
    mount --bind lib /var/lib
    mount -t tmpfs tmpfs /run
    mount -t tmpfs tmpfs /dev/shm
    install -d -o postgres /run/postgresql /var/lib/postgresql
    # process ids repeat much sooner than after a real boot
    rm -f /var/lib/postgresql/punctual/postmaster.pid
"""


class Machine:
    """No process is restarted, because none may end by itself."""

    def __init__(self, number: int, folder: Path, logs: Path, path: str) -> None:
        self.number = number
        self.name = f"m{number}"
        self.address = network.address(number)
        self.disk = folder / self.name
        self.disk.mkdir()
        self.logs = logs
        self.env = os.environ | RABBITMQ_ENV | {"PATH": path, "TMPDIR": "/dev/shm", "PYTHONUNBUFFERED": "1"}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._holder: subprocess.Popen[bytes] | None = None
        self._init = 0

    def power_on(self) -> None:
        """Boot with a new network stack, which knows no earlier connection."""
        unshare = ["unshare", "--net", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"]
        init = f"{MOUNTS}\nhostname {self.name}; echo booted; while :; do sleep 1000 & wait; done"
        with (self.logs / f"{self.name}-boot.log").open("ab") as log:
            holder = subprocess.Popen(
                [*unshare, "sh", "-ec", init], cwd=self.disk, stdout=subprocess.PIPE, stderr=log, start_new_session=True
            )
        assert holder.stdout is not None
        with holder.stdout:
            if not holder.stdout.readline():
                raise RuntimeError(f"{self.name} did not boot; see {log.name}")
        self._holder, self._init = holder, _child(holder)
        network.shell(f"""
            ip link add {self.name} type veth peer name eth0 address {network.mac(self.number)} netns {self._init}
            ip link set {self.name} master switch up
        """)
        self.shell(f"ip link set lo up; ip link set eth0 up; ip address add {self.address}/24 dev eth0")
        router = network.mac(network.ROUTER)
        for number in {*network.MACHINES, network.ROUTER} - {self.number}:
            self.shell(f"ip neighbour replace {network.address(number)} lladdr {router} dev eth0 nud permanent")

    def power_off(self) -> None:
        """Remove the link first, so that no FIN or RST leaves. The end of its init kills all its processes."""
        if self._holder is None:
            return
        network.shell(f"ip link delete {self.name}")
        os.kill(self._init, signal.SIGKILL)
        for process in (self._holder, *self.processes.values()):
            process.wait()
        self.processes.clear()
        self._holder = None

    def shell(self, script: str) -> str:
        """Run a script on the machine, in the checkout."""
        return network.shell(script, self._entry(), self.env)

    def write(self, path: str, text: str) -> None:
        # a symlink could lead to a file of the host
        self.shell(f"rm -f {path}; printf %s {shlex.quote(text)} >{path}")

    def start_stores(self) -> None:
        for name, script in STORES.items():
            self._start(name, script, self.logs)

    def start_punctual(self, logs: Path) -> None:
        commands = dict(line.split(": ", 1) for line in (ROOT / "Procfile").read_text().splitlines())
        for kind in KINDS:
            settings = f"set -a; . /etc/punctual/settings.env; . /etc/punctual/{kind}-1.env"
            self._start(kind, f"{settings}; exec {commands[kind]}", logs)

    def start_app(self, broker_url: str, local_url: str, logs: Path) -> None:
        command = APP.replace("drill.connected_app", "drill.machines.connected_app").replace("$$", "shop@%h")
        settings = f"export BROKER_NODES='{broker_url}' BROKER_URL='{local_url}'"
        self._start("app", f"{settings}; exec {command} -c {APP_PROCESSES}", logs)

    def send_signal(self, name: str, number: signal.Signals) -> None:
        os.kill(_child(self.processes[name]), number)

    def wait(self, name: str) -> None:
        self.processes[name].wait(STOP_TIMEOUT)
        del self.processes[name]

    def stop(self, *names: str) -> None:
        for name in names:
            self.send_signal(name, signal.SIGTERM)
        for name in names:
            self.wait(name)

    def kill_punctual(self) -> None:
        for name in self.processes.keys() - STORES.keys():
            if self.processes[name].poll() is None:
                for child in psutil.Process(self.processes[name].pid).children(recursive=True):
                    with suppress(psutil.NoSuchProcess):
                        child.kill()
            self.wait(name)

    def ended(self) -> list[str]:
        """Return the processes that have ended by themselves."""
        return [name for name, process in self.processes.items() if process.poll() is not None]

    def drop(self, match: str) -> None:
        """Silently drop the incoming packets that match an nftables expression."""
        self.shell(f"nft 'table inet drill {{ chain i {{ type filter hook input priority 0; {match} drop; }}; }}'")

    def stop_dropping(self) -> None:
        self.shell("nft delete table inet drill")

    def _start(self, name: str, script: str, logs: Path) -> None:
        with (logs / f"{self.name}-{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [*self._entry(), "sh", "-ec", script],
                env=self.env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def _entry(self) -> list[str]:
        if self._holder is None:
            raise RuntimeError(f"{self.name} is off")
        namespaces = ["--net", "--uts", "--ipc", "--mount", "--pid"]
        return ["nsenter", f"--target={self._init}", *namespaces, "env", f"--chdir={ROOT}"]


def _child(process: subprocess.Popen[bytes]) -> int:
    return psutil.Process(process.pid).children()[0].pid
