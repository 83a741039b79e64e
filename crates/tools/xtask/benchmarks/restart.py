#!/usr/bin/env python3
"""Restarts the leader of many mirrored queues: three brokers on this machine.

    restart.py LEVERET [QUEUES]     LEVERET is the program; 100,000 queues by default

Every queue is mirrored to all nodes and gets one message. The node that leads them all is killed,
every queue gets a second message, and the node is started again. The script prints the time until
all mirrors are in sync, which nodes were fenced, and each node's idle CPU use and RSS.
It exits with 1 if the mirrors do not get in sync or a healthy node is fenced.
"""

import re
import sys
import tempfile
import time
from collections.abc import Iterable

from brokers import Node, cluster, request
from frames import Connection, method, publish

QUEUES = int(sys.argv[2]) if len(sys.argv) > 2 else 100_000
QUEUES_PER_STEP = 2_000
SYNC_SECONDS_MAX = 300
# A scrape visits every queue, so frequent ones would add to the measured work.
POLL_SECONDS = 2
# Covers the timeouts that follow a failover, such as the wait for a fenced node's consumers.
SETTLE_SECONDS = 15
IDLE_SECONDS = 20


def steps() -> Iterable[list[str]]:
    """Yields the queue names in groups."""
    for first in range(0, QUEUES, QUEUES_PER_STEP):
        yield [f"q-{n}" for n in range(first, min(first + QUEUES_PER_STEP, QUEUES))]


def declare(node: Node) -> None:
    definition = {"ha-mode": "all", "ha-sync-mode": "automatic"}
    node.api("policies/%2F/ha", "PUT", {"pattern": "^q-", "definition": definition})
    for names in steps():
        queues = [{"name": name, "vhost": "/", "durable": True} for name in names]
        node.api("definitions", "POST", {"queues": queues})


def publish_to_all(node: Node) -> None:
    """Publishes one message to each queue, and waits until all are replicated."""
    connection = Connection("127.0.0.1", node.amqp)
    connection.send(method(1, 90, 10, b""))
    connection.wait(90, 11)
    for names in steps():
        messages = b"".join(publish("", name) for name in names)
        connection.send(messages + method(1, 90, 20, b""))
        connection.wait(90, 21)
    connection.socket.close()


def mirrors_in_sync(node: Node) -> int:
    """Returns the in-sync followers of the queues that the node leads; 0 if it does not answer."""
    try:
        text = request(node.metrics, "/metrics").decode()
    except OSError:
        return 0
    found = re.search(r"^leveret_cluster_mirrors_in_sync\S* (\d+)", text, re.MULTILINE)
    return int(found[1]) if found else 0


def wait_for_sync(nodes: list[Node]) -> bool:
    deadline = time.monotonic() + SYNC_SECONDS_MAX
    while sum(map(mirrors_in_sync, nodes)) < (len(nodes) - 1) * QUEUES:
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_SECONDS)
    return True


def fenced(witness: Node) -> set[str]:
    """Returns the nodes that the witness has logged as down. Queue events repeat them as reasons."""
    with open(witness.log, errors="replace") as log:
        return set(re.findall(r"node (\S+) is down", log.read()))


def report(step: str, start: float, nodes: list[Node], cpu_before: list[float]) -> None:
    used = ", ".join(f"{n.cpu_seconds() - was:.1f}" for n, was in zip(nodes, cpu_before))
    print(f"{step}: {time.monotonic() - start:.1f} s; CPU seconds: {used}", flush=True)


def measure_idle(nodes: list[Node]) -> None:
    time.sleep(SETTLE_SECONDS)
    before = [node.cpu_seconds() for node in nodes]
    time.sleep(IDLE_SECONDS)
    shares = [(n.cpu_seconds() - was) / IDLE_SECONDS for n, was in zip(nodes, before)]
    print("idle, percent of a core:", ", ".join(f"{100 * it:.1f}" for it in shares))
    print("RSS, MiB:", ", ".join(f"{node.resident() >> 20:,}" for node in nodes))


def run(nodes: list[Node]) -> bool:
    restarted, *healthy = nodes
    start, cpu = time.monotonic(), [node.cpu_seconds() for node in nodes]
    declare(restarted)
    publish_to_all(healthy[0])
    is_synced = wait_for_sync(nodes)
    report(f"{QUEUES:,} mirrored queues declared and filled", start, nodes, cpu)

    restarted.kill()
    start, cpu = time.monotonic(), [node.cpu_seconds() for node in healthy]
    publish_to_all(healthy[0])
    report("leader killed, a message replicated in each queue", start, healthy, cpu)

    start, cpu = time.monotonic(), [0.0, *(node.cpu_seconds() for node in healthy)]
    restarted.start()
    is_synced = wait_for_sync(nodes) and is_synced
    report("restarted, " + ("in sync" if is_synced else "NOT in sync"), start, nodes, cpu)

    measure_idle(nodes)
    names = {name for node in nodes for name in fenced(node)}
    print(f"killed: {restarted.name}; fenced: {', '.join(sorted(names))}")
    return is_synced and names == {restarted.name}


with tempfile.TemporaryDirectory() as folder, cluster(folder) as three:
    is_passed = run(three)
sys.exit(0 if is_passed else 1)
