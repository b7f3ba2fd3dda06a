"""The drill's private network: a router between the machines, on which the recorder and the clients run too.

ARP entries are static, so a dead machine stays silent. No packet can leave the network.
"""

import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

NETWORK = "10.88.0.0/24"
MACHINES = (1, 2, 3)
ROUTER = 9

IS_ISOLATED = "DRILL_IS_ISOLATED"
COMMAND_TIMEOUT = 240


def address(number: int) -> str:
    return f"10.88.0.{number}"


def mac(number: int) -> str:
    return f"02:00:00:00:00:0{number}"


def isolate() -> None:
    """Restart the drill in its own namespaces, so that all its processes, links and mounts end with it."""
    if IS_ISOLATED in os.environ:
        return
    env = {name: os.environ[name] for name in ("PYTHONPATH", "PUNCTUAL_PROGRAMS") if name in os.environ}
    env |= {IS_ISOLATED: "1", "LANG": "C.UTF-8", "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    unshare = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    init = ["bash", "-c", '"$@"; exit $?', "init"]  # a shell collects orphans
    os.execvpe("unshare", [*unshare, *init, sys.executable, "-m", "drill", *sys.argv[1:]], env)


def create() -> None:
    shell(f"""
        cd /proc/sys/net/ipv4
        echo 1 >ip_forward
        echo 0 | tee conf/*/rp_filter conf/*/send_redirects
        ip link set lo up
        ip link add switch address {mac(ROUTER)} up type bridge
        ip address add {address(ROUTER)}/24 dev switch
    """)
    for number in MACHINES:
        shell(f"ip neighbour replace {address(number)} lladdr {mac(number)} dev switch nud permanent")


@contextmanager
def delayed(round_trip: float) -> Iterator[None]:
    """Add this many seconds to each round trip between two machines."""
    command = [sys.executable, "-m", "drill.machines.delay_line", "slow", str(round_trip / 2)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            process.stdout.readline()
            shell("ip link set slow up txqueuelen 10000; ip route add default dev slow table 100")
            shell("ip rule add iif switch table 100")
            yield
            shell("ip rule delete iif switch table 100")
        finally:
            process.kill()


def shell(script: str, prefix: Sequence[str] = (), env: dict[str, str] | None = None) -> str:
    """Run a script, and return its output. Raise RuntimeError if it fails."""
    done = subprocess.run(
        [*prefix, "sh", "-ec", script],
        env=env,
        input="",
        capture_output=True,
        text=True,
        timeout=COMMAND_TIMEOUT,
        check=False,
    )
    if done.returncode:
        raise RuntimeError(f"`{script.strip()}` failed: {done.stdout[-500:]} {done.stderr[-1000:]}")
    return done.stdout
