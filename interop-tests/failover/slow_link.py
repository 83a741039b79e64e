"""Connects a new network namespace to its peers with delay, jitter and loss, and to clients without them.

    slow_link.py ADDRESS LISTENER-FD...

Not every kernel has `tc netem`, so this program carries the IP packets itself: from a TUN device to the Unix socket
in the working directory that is named after their destination. TCP therefore sees real loss and reordering.
Each inherited listener belongs to the caller's namespace, and is forwarded to the same loopback port in this one.
The program prints `ready` once the network is up, and exits when its standard input closes."""
import asyncio
import contextlib
import fcntl
import os
import random
import socket
import struct
import subprocess
import sys

# In each direction, so a round trip takes 500 to 600 ms.
DELAY_SECONDS = 0.275
JITTER_SECONDS = 0.025
LOSS_PROBABILITY = 0.01

DEVICE = "peers"
READ_BYTES = 65536

# From linux/if_tun.h.
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000


def open_device(address: str) -> int:
    """Brings up loopback and a TUN device for the /24 network of `address`, and returns the device's descriptor."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
    commands = f"link set lo up\naddress add {address}/24 dev {DEVICE}\nlink set {DEVICE} up\n"
    environment = {"PATH": os.environ["PATH"] + ":/usr/sbin:/sbin"}
    subprocess.run(["ip", "-batch", "-"], input=commands, text=True, env=environment, check=True)
    return device


class Link(asyncio.DatagramProtocol):
    """Impairs the packets that leave through the device, and passes on those that arrive."""

    def __init__(self, device: int) -> None:
        self.device = device

    def datagram_received(self, packet: bytes, _sender: object) -> None:
        os.write(self.device, packet)

    def send_next(self, peers: asyncio.DatagramTransport) -> None:
        packet = os.read(self.device, READ_BYTES)
        is_ipv4 = packet[0] >> 4 == 4
        if is_ipv4 and random.random() >= LOSS_PROBABILITY:
            destination = socket.inet_ntoa(packet[16:20])
            delay = DELAY_SECONDS + random.uniform(-JITTER_SECONDS, JITTER_SECONDS)
            asyncio.get_running_loop().call_later(delay, peers.sendto, packet, destination)


async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with contextlib.closing(target), contextlib.suppress(OSError):
        while data := await source.read(READ_BYTES):
            target.write(data)
            await target.drain()


async def forward(from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
    with contextlib.closing(to_client), contextlib.suppress(OSError):
        from_broker, to_broker = await asyncio.open_connection(*to_client.get_extra_info("sockname"))
        await asyncio.gather(copy(from_client, to_broker), copy(from_broker, to_client))


async def main(address: str, *listeners: str) -> None:
    loop = asyncio.get_running_loop()
    link = Link(open_device(address))
    peers, _ = await loop.create_datagram_endpoint(lambda: link, local_addr=address, family=socket.AF_UNIX)
    loop.add_reader(link.device, link.send_next, peers)
    for listener in listeners:
        await asyncio.start_server(forward, sock=socket.socket(fileno=int(listener)))
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
