#!/usr/bin/env python3
"""What `leveret perf` does not measure: routes among many bindings, short-lived queues, idle queues.

    shapes.py HOST PORT [PID]     PID is the broker's, for its memory

Frames are made before the clock starts and sent in large pieces, so that the broker is the bottleneck. A route is the
time of a message in an exchange with many bindings, less that of one in a fanout exchange with one, to the same queue;
no two messages in a row have the same key, since channels remember routes.
"""
import struct
import sys
import threading
import time

from frames import Connection, method, publish, short

HOST, PORT = sys.argv[1], int(sys.argv[2])
PID = sys.argv[3] if len(sys.argv) > 3 else None


def rate(connection, queue, messages, total=400_000):
    data = b"".join(messages)
    connection.send(data)
    connection.synced()
    start, n = time.monotonic(), 0
    while n < total:
        connection.send(data)
        connection.synced()
        n += len(messages)
    taken = time.monotonic() - start
    connection.send(method(1, 50, 30, b"\0\0" + short(queue) + b"\0"))
    connection.wait(50, 31)
    return taken / n * 1e6


def routes(name, kind, bindings, messages):
    connection = Connection(HOST, PORT)
    connection.declare_exchange(name, kind)
    connection.declare_exchange(name + "-one", "fanout")
    connection.send(connection.declare(name, 4))
    connection.wait(50, 11)
    connection.send(connection.bind(name, name + "-one", ""))
    connection.wait(50, 21)
    for at in range(0, len(bindings), 1000):
        connection.send(b"".join(connection.bind(name, name, *binding) for binding in bindings[at : at + 1000]))
        connection.wait(50, 21, len(bindings[at : at + 1000]))
    def best(exchange):
        return min(rate(connection, name, [publish(exchange, *message) for message in messages]) for _ in range(3))

    many, one = best(name), best(name + "-one")
    print(f"{name}: {len(bindings):,} bindings: {many:.2f} us a message, {one:.2f} in a fanout exchange: {many - one:.2f} us a route", flush=True)
    connection.send(method(1, 50, 40, b"\0\0" + short(name) + b"\0"))
    connection.wait(50, 41)
    for exchange in (name, name + "-one"):
        connection.send(method(1, 40, 20, b"\0\0" + short(exchange) + b"\0"))
        connection.wait(40, 21)


def churn(connections=64, seconds=5.0):
    counts = [0] * connections

    def run(index):
        connection = Connection(HOST, PORT)
        queue = f"short-{index}"
        one = connection.declare(queue, 4) + connection.bind(queue, "amq.topic", f"a.{index}.#") + method(1, 50, 40, b"\0\0" + short(queue) + b"\0")
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            connection.send(one * 20)
            connection.wait(50, 41, 20)
            counts[index] += 20

    threads = [threading.Thread(target=run, args=(index,)) for index in range(connections)]
    start = time.monotonic()
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    print(f"{connections} connections: {sum(counts) / (time.monotonic() - start):,.0f} rounds of declare, bind and delete a second", flush=True)


def resident():
    with open(f"/proc/{PID}/status") as status:
        return next(int(line.split()[1]) * 1024 for line in status if line.startswith("VmRSS"))


def idle(queues=100_000):
    connection = Connection(HOST, PORT)
    before = resident()
    for at in range(0, queues, 1000):
        connection.send(b"".join(connection.declare(f"idle-{n}", 4) for n in range(at, at + 1000)))
        connection.wait(50, 11, 1000)
    time.sleep(3)
    print(f"{queues} idle queues: {(resident() - before) / queues:.0f} bytes each", flush=True)


topics = [(f"region{n % 100}.device{n}.*",) for n in range(100_000)]
keys = [(f"region{n * 7919 % 100}.device{n * 7919 % 100_000}.up",) for n in range(5000)]
routes("shapes-topic", "topic", topics, keys)
criteria = [("", (("x-match", "all"), ("region", f"r{n % 10}"), ("device", f"d{n}"))) for n in range(1000)]
messages = [("", (("region", f"r{n * 37 % 10}"), ("device", f"d{n * 37 % 1000}"), ("kind", "up"))) for n in range(2000)]
routes("shapes-headers", "headers", criteria, messages)
churn()
if PID:
    idle()
