"""Measures any MQTT broker that accepts anonymous clients: `mqtt.py HOST PORT PID [SUBSCRIBERS]`.

It prints the memory per idle subscriber, the time of a broadcast, and the throughput at QoS 0 and 1.
PID is the broker's process on this machine; start it afresh, since it may reuse memory that it has freed.
Packets are prebuilt and have one size, so Python handles buffers instead of messages.
"""
import os
import resource
import select
import socket
import statistics
import sys
import time
from pathlib import Path

Address = tuple[str, int]

PAYLOAD = b"x" * 64
# Mosquitto drops the messages of a subscriber beyond 1,000 waiting ones.
IN_FLIGHT, BATCH = 1000, 250
THROUGHPUT_S = 3.0
N_BROADCASTS = 10
CONNECTS_AT_ONCE = 50
TIMEOUT_S = 30


def packet(first: int, body: bytes) -> bytes:
    assert len(body) < 128, "the length must fit one byte"
    return bytes([first, len(body)]) + body


def text(value: str) -> bytes:
    return len(value).to_bytes(2, "big") + value.encode()


def publish(topic: str, qos: int, packet_id: int = 0) -> bytes:
    return packet(0x30 | qos << 1, text(topic) + (packet_id.to_bytes(2, "big") if qos else b"") + PAYLOAD)


def read(link: socket.socket, n: int) -> bytes:
    data = b""
    while len(data) < n:
        data += receive(link, n - len(data))
    return data


def receive(link: socket.socket, most: int = 1 << 18) -> bytes:
    data = link.recv(most)
    if not data:
        raise ConnectionError("the broker has closed a connection")
    return data


def start(address: Address, name: str, filters: list[str], qos: int) -> socket.socket:
    """Opens a clean session of MQTT 3.1.1, without waiting for the answers."""
    link = socket.create_connection(address, TIMEOUT_S)
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    link.sendall(packet(0x10, text("MQTT") + b"\4\2\0\0" + text(name)))
    if filters:
        link.sendall(packet(0x82, b"\0\1" + b"".join(text(each) + bytes([qos]) for each in filters)))
    return link


def finish(link: socket.socket, n_filters: int, qos: int) -> socket.socket:
    expected = b"\x20\2\0\0" + (packet(0x90, b"\0\1" + bytes([qos]) * n_filters) if n_filters else b"")
    if (answers := read(link, len(expected))) != expected:
        raise ConnectionError(f"the broker has answered {answers!r}")
    return link


def connect(address: Address, name: str, filters: list[str], qos: int = 0) -> socket.socket:
    return finish(start(address, name, filters, qos), len(filters), qos)


def resident_kib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") // 1024


def cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure_subscribers(address: Address, pid: int, n: int) -> None:
    """Each subscriber has a topic of its own and a common one."""
    sender = connect(address, "broadcaster", ["warm-up"])
    before = resident_kib(pid)
    links: list[socket.socket] = []
    for first in range(0, n, CONNECTS_AT_ONCE):
        numbers = range(first, min(n, first + CONNECTS_AT_ONCE))
        links += [finish(link, 2, 0) for link in [start(address, f"s{i}", [f"own/{i}", "all"], 0) for i in numbers]]
    time.sleep(3)
    print(f"idle subscriber: {(resident_kib(pid) - before) / n:.1f} KiB each, with {n}")
    message, times, cpu_before = publish("all", 0), [], cpu_s(pid)
    for _ in range(N_BROADCASTS):
        started = time.perf_counter()
        sender.sendall(message)
        for link in links:
            read(link, len(message))
        times.append(time.perf_counter() - started)
    cpu_us = (cpu_s(pid) - cpu_before) / (N_BROADCASTS * n) * 1e6
    print(f"broadcast to {n}: median {statistics.median(times) * 1000:.1f} ms, {cpu_us:.1f} µs of broker CPU per delivery")
    for link in [sender, *links]:
        link.sendall(b"\xe0\0")
        link.close()


def acknowledge(deliveries: bytes, size: int) -> bytearray:
    """Returns the PUBACKs of whole deliveries, whose ids precede their payloads."""
    acks = bytearray(b"\x40\2\0\0" * (len(deliveries) // size))
    at = size - len(PAYLOAD) - 2
    acks[2::4], acks[3::4] = deliveries[at::size], deliveries[at + 1::size]
    return acks


def measure_throughput(address: Address, pid: int, qos: int) -> None:
    """One publisher and one subscriber. A message is in flight until it is delivered and acknowledged."""
    topic = f"rate/{qos}"
    subscriber, sender = connect(address, f"sink{qos}", [topic], qos), connect(address, f"source{qos}", [])
    batches = [b"".join(publish(topic, qos, first + i) for i in range(1, BATCH + 1))
               for first in range(0, IN_FLIGHT, BATCH)]
    size, unread = len(publish(topic, qos, 1)), b""
    n_sent = n_delivered = n_ack_bytes = 0
    started, cpu_before = time.perf_counter(), cpu_s(pid)
    while (elapsed := time.perf_counter() - started) < THROUGHPUT_S:
        while n_sent + BATCH - (min(n_delivered, n_ack_bytes // 4) if qos else n_delivered) <= IN_FLIGHT:
            sender.sendall(batches[n_sent // BATCH % len(batches)])
            n_sent += BATCH
        ready = select.select([subscriber, sender], [], [], TIMEOUT_S)[0]
        if not ready:
            raise TimeoutError(f"{n_sent - n_delivered} messages have not arrived")
        if sender in ready:
            n_ack_bytes += len(receive(sender))
        if subscriber in ready:
            unread += receive(subscriber)
            whole = len(unread) // size * size
            if qos:
                subscriber.sendall(acknowledge(unread[:whole], size))
            n_delivered, unread = n_delivered + whole // size, unread[whole:]
    cpu_us = (cpu_s(pid) - cpu_before) / n_delivered * 1e6
    print(f"QoS {qos}: {n_delivered / elapsed:,.0f} messages/s, {cpu_us:.2f} µs of broker CPU each")
    subscriber.close()
    sender.close()


def main(host: str, port: str, pid: str, n_subscribers: str = "5000") -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    address = (host, int(port))
    measure_subscribers(address, int(pid), int(n_subscribers))
    time.sleep(1)
    for qos in (0, 1):
        measure_throughput(address, int(pid), qos)


if __name__ == "__main__":
    if len(sys.argv) not in (4, 5):
        sys.exit(__doc__)
    main(*sys.argv[1:])
