#!/usr/bin/env python3
"""What watching and managing a broker costs: start, memory at rest, scrapes, imports, long lists.

    management.py LEVERET            all of it, on a broker that it starts and ends
    management.py LEVERET watched    `leveret perf` with and without a scrape each second and the web page open

Medians of several tries, as a client on the same machine sees them.
"""
import json
import os
import pathlib
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time

from brokers import PROGRAM, Node, request


class Broker(Node):
    """A started broker, timed until it answers an AMQP header. Its log is discarded."""

    def __init__(self, folder, number):
        super().__init__(pathlib.Path(folder), number)
        self.log = pathlib.Path(os.devnull)
        began = time.monotonic()
        self.start()
        while True:
            try:
                with socket.create_connection(("127.0.0.1", self.amqp)) as client:
                    client.sendall(b"AMQP\0\0\x09\x01")
                    if client.recv(1):
                        break
            except ConnectionRefusedError:
                time.sleep(0.001)
        self.ready = time.monotonic() - began

    def ask(self, path, method="GET", body=None, port=None):
        """Returns how long a request takes."""
        began = time.monotonic()
        request(port or self.http, path, method, body)
        return time.monotonic() - began

    def times(self, path, port=None, tries=9):
        return statistics.median(self.ask(path, port=port) for _ in range(tries))


def definitions(vhost, queues):
    names = [f"{vhost}-{n}" for n in range(queues)]
    return json.dumps({
        "vhosts": [{"name": vhost}],
        "permissions": [{"user": "guest", "vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"}],
        "queues": [{"name": name, "vhost": vhost, "durable": True, "arguments": {}} for name in names],
        "bindings": [{"source": "amq.topic", "vhost": vhost, "destination": name, "destination_type": "queue",
                      "routing_key": f"{name}.#", "arguments": {}} for name in names],
    })


def tell(what, value, unit):
    print(f"{what}: {value:.0f} {unit}", flush=True)


def figures(folder):
    starts = []
    for n in range(5):
        broker = Broker(folder, n)
        starts.append(broker.ready)
        time.sleep(3 if n == 4 else 0)
        if n < 4:
            broker.stop()
    tell("a new broker is ready after", statistics.median(starts) * 1000, "ms")
    tell("resident memory at rest", broker.resident() / 2**20, "MiB")
    tell("of it the program's file, which all brokers of a machine share", broker.resident("RssFile") / 2**20, "MiB")
    taken = broker.ask("/api/definitions", "POST", definitions("small", 10_000))
    tell("import of 10,000 queues, each with a binding", taken * 1000, "ms")
    tell("scrape with 10,000 queues, aggregated", broker.times("/metrics", broker.metrics) * 1000, "ms")
    tell("the same per object", broker.times("/metrics/per-object", broker.metrics) * 1000, "ms")
    for part in range(9):
        broker.ask("/api/definitions", "POST", definitions(f"large{part}", 10_000))
    for what, query in [("a page of 100,000 queues", "page=500&page_size=100"),
                        ("the same by length", "page=1&page_size=100&sort=messages&sort_reverse=true"),
                        ("the same of some names", "page=1&page_size=100&name=99&use_regex=false")]:
        tell(what, broker.times(f"/api/queues?{query}") * 1000, "ms")
    broker.stop()
    tell("the same broker is ready again after", start_again(folder) * 1000, "ms")


def start_again(folder):
    broker = Broker(folder, 4)
    broker.stop()
    return broker.ready


def watch(broker, watched, over):
    """What a scrape each second and the open page of a queue ask."""
    while not over.is_set():
        if watched.is_set():
            broker.ask("/metrics", port=broker.metrics)
            for path in ("overview", "health/checks/alarms", "queues?page=1&page_size=100"):
                broker.ask(f"/api/{path}")
        over.wait(1)


def watched(folder, pairs=10, milliseconds=1500):
    broker, on, over = Broker(folder, 0), threading.Event(), threading.Event()
    watcher = threading.Thread(target=watch, args=(broker, on, over))
    watcher.start()
    shares = []
    for pair in range(pairs):
        rates = {}
        for state in (pair % 2 == 0, pair % 2 == 1):
            on.set() if state else on.clear()
            command = [PROGRAM, "perf", "--json", "--uri", broker.uri(),
                       "--duration", f"{milliseconds}ms", "--warmup", "500ms"]
            done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, check=True)
            rates[state] = json.loads(done.stdout)["received_per_second"]
        shares.append(rates[True] / rates[False])
    over.set()
    watcher.join()
    broker.stop()
    print(f"watched, of not watched: {statistics.median(shares):.3f} ({min(shares):.3f} to {max(shares):.3f})")


with tempfile.TemporaryDirectory() as scratch:
    (watched if "watched" in sys.argv else figures)(scratch)
