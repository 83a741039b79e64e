#!/usr/bin/env python3
"""Measures the longest gaps that a client sees in a failover: three brokers on this machine.

    gaps.py LEVERET [ROUNDS]     LEVERET is the program; 3 rounds by default

A client on a surviving node publishes 100 messages a second to a quorum queue and consumes them.
Each round starts a new cluster for each event, and the script prints the range of the longest
intervals between two confirms and between two deliveries.
"""

import itertools
import signal
import sys
import tempfile
import threading
import time

from brokers import Node, cluster, request, until
from frames import Connection, method, publish, short, table

ROUNDS = int(sys.argv[2]) if len(sys.argv) > 2 else 3
PUBLISH_INTERVAL_SECONDS = 0.01
# Lets the probation of the new nodes end.
WARM_UP_SECONDS = 4
OBSERVE_SECONDS = 13
ACK, DELIVER = (60, 80), (60, 60)

# The name of each event, its signal, and whether it also hits the Raft leader.
EVENTS = [
    ("kill -9 of the queue's leader", signal.SIGKILL, False),
    ("kill -9 of the queue's and Raft's leader", signal.SIGKILL, True),
    ("SIGSTOP of the queue's and Raft's leader", signal.SIGSTOP, True),
]


def is_raft_leader(node: Node) -> bool:
    lines = request(node.metrics, "/metrics").decode().splitlines()
    return any(it.startswith("leveret_cluster_raft_leader") and it.endswith(" 1") for it in lines)


def record(connection: Connection, wanted: tuple[int, int], times: list[float]) -> None:
    """Notes the arrival of each wanted method, until the connection ends."""
    try:
        while True:
            if connection.next() == wanted:
                times.append(time.monotonic())
    except (OSError, SystemExit):
        pass


def publish_for(publisher: Connection, seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        publisher.send(publish("", "q"))
        time.sleep(PUBLISH_INTERVAL_SECONDS)


def longest_gap(times: list[float], since: float) -> float:
    pairs = itertools.pairwise([*times, time.monotonic()])
    return max(after - before for before, after in pairs if after >= since)


def measure(nodes: list[Node], sent: signal.Signals, hits_raft: bool) -> tuple[float, float]:
    """Returns the longest gaps of the confirms and of the deliveries, in seconds."""
    raft_leader = until(lambda: next(filter(is_raft_leader, nodes), None))
    others = [node for node in nodes if node is not raft_leader]
    victim, origin = raft_leader if hits_raft else others[0], others[1]
    arguments = {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}
    victim.api("queues/%2F/q", "PUT", {"durable": True, "arguments": arguments})

    publisher, consumer = (Connection("127.0.0.1", origin.amqp) for _ in range(2))
    publisher.send(method(1, 85, 10, b"\0"))
    publisher.wait(85, 11)
    consumer.send(method(1, 60, 20, b"\0\0" + short("q") + short("") + b"\x02" + table([])))
    consumer.wait(60, 21)
    confirms: list[float] = []
    deliveries: list[float] = []
    for watched in ((publisher, ACK, confirms), (consumer, DELIVER, deliveries)):
        threading.Thread(target=record, args=watched, daemon=True).start()

    publish_for(publisher, WARM_UP_SECONDS)
    if origin.api("queues/%2F/q")["node"] != victim.name:
        sys.exit(f"{victim.name} does not lead the queue")
    since = time.monotonic()
    victim.process.send_signal(sent)
    publish_for(publisher, OBSERVE_SECONDS)
    return longest_gap(confirms, since), longest_gap(deliveries, since)


for name, sent, hits_raft in EVENTS:
    gaps = []
    for _ in range(ROUNDS):
        with tempfile.TemporaryDirectory() as folder, cluster(folder) as three:
            gaps.append(measure(three, sent, hits_raft))
    ranges = (f"{min(it):.1f} to {max(it):.1f} s" for it in zip(*gaps))
    print("{}: confirms {}, deliveries {}".format(name, *ranges), flush=True)
