#!/usr/bin/env python3
"""Mirrored queues that are idle, whose lead is moved, and whose leader is killed: three brokers on this machine.

    cluster.py LEVERET [QUEUES]     LEVERET is the program

It says what the queues cost each node while nothing happens, how long confirms of one queue pause when its lead is moved
under load, how long deliveries do, and how long after a kill -9 a message is safe in every queue that the dead node led.
"""
import json
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

from brokers import cluster
from frames import Connection, method, publish, short, table

QUEUES = int(sys.argv[2]) if len(sys.argv) > 2 else 10_000
IDLE_SECONDS = 20
MOVES = 10


def each(figure):
    return ", ".join(f"{one:,.2f}" for one in figure)


def idle(nodes):
    empty = [node.resident() for node in nodes]
    queues = [{"name": f"q-{n}", "vhost": "/", "durable": True, "auto_delete": False, "arguments": {}} for n in range(QUEUES)]
    start = time.monotonic()
    for at in range(0, QUEUES, 1000):
        nodes[0].api("definitions", "POST", {"queues": queues[at : at + 1000]})
    print(f"{QUEUES:,} mirrored queues declared in {time.monotonic() - start:.1f} s", flush=True)
    time.sleep(10)
    before = [node.cpu_seconds() for node in nodes]
    time.sleep(IDLE_SECONDS)
    used = [(node.cpu_seconds() - was) / IDLE_SECONDS * 100 for node, was in zip(nodes, before)]
    print("idle, percent of a core on each node:", each(used))
    print("bytes a queue on each node:", each((node.resident() - was) / QUEUES for node, was in zip(nodes, empty)), flush=True)


def commit(connection, queues):
    """A message to each queue, until all are safe."""
    connection.send(b"".join(publish("", queue) for queue in queues) + method(1, 90, 20, b""))
    connection.wait(90, 21)


def ask_to_lead(nodes, to):
    return subprocess.Popen(
        ["curl", "-s", "-u", "guest:guest", "-X", "POST", "-H", "content-type: application/json", "-d",
         json.dumps({"node": to.name}), f"http://127.0.0.1:{nodes[0].http}/api/leveret/queues/%2F/q-0/leader"])


def move(nodes):
    """The longest time that one message took while the lead was moved, less the usual one."""
    connection = Connection("127.0.0.1", nodes[2].amqp)
    connection.send(method(1, 90, 10, b""))
    connection.wait(90, 11)
    pauses = []
    for n in range(MOVES):
        to = nodes[(n + 1) % 3]
        asked = ask_to_lead(nodes, to)
        longest, end = 0, time.monotonic() + 1
        while time.monotonic() < end:
            start = time.monotonic()
            commit(connection, ["q-0"])
            longest = max(longest, time.monotonic() - start)
        asked.wait()
        pauses.append(longest * 1000)
    print("longest wait for a message to be safe while the lead moves, ms:", each(sorted(pauses)), flush=True)


def deliver(nodes):
    """The longest time without a delivery while the lead moves, with a message every five milliseconds."""
    publisher, consumer = (Connection("127.0.0.1", node.amqp) for node in nodes[1:])
    ended = threading.Event()

    def publish_on():
        while not ended.wait(0.005):
            publisher.send(publish("", "q-0"))

    consumer.send(method(1, 60, 20, b"\0\0" + short("q-0") + short("") + b"\0" + table([])))
    publishing = threading.Thread(target=publish_on)
    publishing.start()
    pauses = []
    for n in range(MOVES):
        asked = ask_to_lead(nodes, nodes[(n + 1) % 3])
        longest, last, end = 0, time.monotonic(), time.monotonic() + 4
        while last < end:
            if consumer.next() == (60, 60):
                longest, last = max(longest, time.monotonic() - last), time.monotonic()
                # All that it has.
                consumer.send(method(1, 60, 80, bytes(8) + b"\1"))
        asked.wait()
        pauses.append(longest * 1000)
    ended.set()
    publishing.join()
    print("longest time without a delivery while the lead moves, ms:", each(sorted(pauses)), flush=True)


def kill(nodes):
    connection = Connection("127.0.0.1", nodes[1].amqp)
    connection.send(method(1, 90, 10, b""))
    connection.wait(90, 11)
    led = [queue["name"] for queue in nodes[0].api("queues?columns=name,node") if queue["node"] == nodes[0].name]
    commit(connection, led)
    nodes[0].process.send_signal(signal.SIGKILL)
    start = time.monotonic()
    commit(connection, led)
    print(f"killed the leader of {len(led):,} queues; a message was safe in each after {time.monotonic() - start:.1f} s")


with tempfile.TemporaryDirectory() as folder, cluster(folder) as nodes:
    definition = {"ha-mode": "all", "ha-sync-mode": "automatic"}
    nodes[0].api("policies/%2F/ha", "PUT", {"pattern": "^q-", "apply-to": "queues", "definition": definition})
    idle(nodes)
    move(nodes)
    deliver(nodes)
    kill(nodes)
