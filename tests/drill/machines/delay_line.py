"""`python -m drill.machines.delay_line DEVICE SECONDS` creates a TUN device that returns each packet after a delay.

It replaces netem, which small kernels lack.
"""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000


def serve(name: str, delay: float) -> None:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    os.nice(-10)  # a real network does not wait for the CPU
    print("ready", flush=True)
    packets: deque[tuple[float, bytes]] = deque()
    while True:
        timeout = max(0.0, packets[0][0] - time.monotonic()) if packets else None
        readable, _, _ = select.select([device], [], [], timeout)
        if readable:
            packets.append((time.monotonic() + delay, os.read(device, 65536)))
        while packets and packets[0][0] <= time.monotonic():
            os.write(device, packets.popleft()[1])


if __name__ == "__main__":
    serve(sys.argv[1], float(sys.argv[2]))
