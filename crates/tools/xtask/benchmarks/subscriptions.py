#!/usr/bin/env python3
"""Measures subscriptions on one broker and on three, and the restart of a node among them.

    subscriptions.py LEVERET [N]     LEVERET is the program; 100,000 subscriptions by default

A subscription is an exclusive queue, its binding to `amq.topic` and its consumer. The script prints
the CPU time of all brokers per subscription, for client-named and for server-named queues. It then
kills the node without subscriptions and starts it again, and prints the time until it serves.
It exits with 1 if a node is fenced after that start.
"""

import os
import re
import struct
import sys
import tempfile
import time
from collections.abc import Sequence

from brokers import Node, cluster, standalone, until
from frames import Connection, method, short, table

SUBSCRIPTIONS = int(sys.argv[2]) if len(sys.argv) > 2 else 100_000
# Each channel has one request pending, like a client that connects.
CHANNELS = 100
CONNECTIONS = 10
# Covers the time for which a node may be silent before it is fenced.
OBSERVE_SECONDS = 8
EXCLUSIVE, NO_ACK = b"\x04", b"\x02"


def subscription(channel: int, name: str, key: str) -> bytes:
    """Returns the three methods. An empty name stands for the channel's last declared queue."""
    queue = b"\0\0" + short(name)
    return (
        method(channel, 50, 10, queue + EXCLUSIVE + table([]))
        + method(channel, 50, 20, queue + short("amq.topic") + short(key) + b"\0" + table([]))
        + method(channel, 60, 20, queue + short("") + NO_ACK + table([]))
    )


def connect(node: Node) -> Connection:
    connection = Connection("127.0.0.1", node.amqp)
    connection.send(b"".join(method(n, 20, 10, b"\0") for n in range(2, CHANNELS + 1)))
    connection.wait(20, 11, CHANNELS - 1)
    return connection


def cpu_seconds(nodes: Sequence[Node]) -> float:
    return float(sum(node.cpu_seconds() for node in nodes))


def subscribe(nodes: Sequence[Node], is_named: bool) -> list[Connection]:
    """Subscribes through the first two nodes, and returns the connections that own the queues."""
    hosts = nodes[:2]
    connections = [connect(hosts[n % len(hosts)]) for n in range(CONNECTIONS)]
    before, start = cpu_seconds(nodes), time.monotonic()
    for turn, first in enumerate(range(0, SUBSCRIPTIONS, CHANNELS)):
        numbers = range(first, min(first + CHANNELS, SUBSCRIPTIONS))
        methods = (
            subscription(n - first + 1, f"device-{n}" if is_named else "", f"devices.{n}.#")
            for n in numbers
        )
        connection = connections[turn % CONNECTIONS]
        connection.send(b"".join(methods))
        connection.wait(60, 21, len(numbers))
    micros = 1e6 * (cpu_seconds(nodes) - before) / SUBSCRIPTIONS
    print(
        f"{len(nodes)} node(s), {'client' if is_named else 'server'}-named: "
        f"{micros:.0f} us of CPU per subscription, {time.monotonic() - start:.1f} s in all",
        flush=True,
    )
    return connections


def serves(node: Node) -> bool:
    """Waits for a declare, which a node answers only once it has its peers' topology."""
    try:
        connection = Connection("127.0.0.1", node.amqp)
        with connection.socket:
            connection.send(connection.declare("", EXCLUSIVE[0]))
            connection.wait(50, 11)
    except (SystemExit, struct.error):
        return False
    return True


def fenced(witness: Node, offset: int) -> set[str]:
    """Returns the nodes that the witness has logged as down, from `offset` in its log."""
    with open(witness.log, "rb") as log:
        log.seek(offset)
        return set(re.findall(r"node (\S+) is down", log.read().decode(errors="replace")))


def restart(nodes: Sequence[Node]) -> bool:
    """Restarts the last node, and returns whether no node was fenced afterwards."""
    witness, restarted = nodes[0], nodes[-1]
    offset = os.path.getsize(witness.log)
    restarted.kill()
    until(lambda: restarted.name in fenced(witness, offset))
    offset, start = os.path.getsize(witness.log), time.monotonic()
    restarted.start()
    until(lambda: serves(restarted))
    seconds = time.monotonic() - start
    time.sleep(OBSERVE_SECONDS)
    names = sorted(fenced(witness, offset))
    print(f"restarted node serves after {seconds:.1f} s; fenced: {', '.join(names) or 'none'}")
    return not names


def main() -> None:
    is_passed = True
    for is_named in (True, False):
        with tempfile.TemporaryDirectory() as folder, standalone(folder) as node:
            subscribe([node], is_named)
        with tempfile.TemporaryDirectory() as folder, cluster(folder) as three:
            connections = subscribe(three, is_named)
            is_passed = restart(three) and is_passed
            for connection in connections:
                connection.socket.close()
    sys.exit(0 if is_passed else 1)


if __name__ == "__main__":
    main()
