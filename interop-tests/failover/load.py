"""Two programs that publish and consume, what has to hold of that, and leaders that are killed under them."""
import collections
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable

from ledger import Ledger
from nodes import curl, until

KILLS = int(os.environ.get("LEVERET_KILLS", "2"))
QUEUE = "failover"

# As the scripts that people have set it.
POLICY = {"pattern": "^failover", "apply-to": "queues", "definition": {
    "ha-mode": "all", "ha-sync-mode": "automatic", "ha-promote-on-failure": True}}


class Program:
    """One of the two, and what it says."""

    def __init__(self, name, command, brokers, queue=QUEUE, environment=None):
        self.said = collections.defaultdict(list)
        self.process = subprocess.Popen(
            [*command, name, queue, *brokers], env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self):
        for line in self.process.stdout:
            what, _, message = line.strip().partition(" ")
            self.said[what].append(message)

    def ask(self, what):
        self.process.stdin.write(what + "\n")
        self.process.stdin.flush()


def reported(programs: list[Program], *events: str) -> list[str]:
    return [message for program in programs for event in events for message in program.said[event]]


def drain(programs: list[Program], is_empty: Callable[[], bool]) -> None:
    """Stops the publishers, and the consumers once their queues are empty."""
    for program in programs:
        program.ask("publish no more")
    until(lambda: all(program.said["quiet"] for program in programs))
    until(is_empty)
    for program in programs:
        program.ask("end")
        assert program.process.wait(60) == 0
        program.reader.join()


class Programs:
    def __init__(self, brokers):
        self.all = [
            Program("pika", [sys.executable, "program.py"], brokers),
            Program("amqplib", ["node", "program.js"], brokers)]

    def go_on(self):
        """Waits until each has had more confirmed."""
        before = [len(program.said["confirmed"]) for program in self.all]
        until(lambda: all(len(program.said["confirmed"]) > n + 20 for program, n in zip(self.all, before)))

    def end(self, port):
        """Everything that was confirmed has come, and at most once as new."""
        drain(self.all, lambda: curl(port, f"queues/%2F/{QUEUE}?columns=messages")["messages"] == 0)
        confirmed, arrived = reported(self.all, "confirmed"), reported(self.all, "new", "again")
        Ledger(QUEUE, confirmed, arrived, new=reported(self.all, "new")).check()

    def kill(self):
        for program in self.all:
            program.process.kill()


def kill_leaders(nodes, programs):
    def seen(by):
        return curl(by.http, f"queues/%2F/{QUEUE}?columns=node,synchronised_slave_nodes")

    def led():
        """The leader, once both mirrors are in sync."""
        queue = seen(nodes[0])
        return len(queue["synchronised_slave_nodes"]) == 2 and queue["node"]

    until(lambda: len(curl(nodes[0].http, "nodes")) == 3)
    curl(nodes[0].http, "policies/%2F/ha", "PUT", POLICY)
    curl(nodes[0].http, f"queues/%2F/{QUEUE}", "PUT", {"durable": True})
    running = programs([f"127.0.0.1:{node.amqp}" for node in nodes])
    for kill in range(KILLS):
        running.go_on()
        name = until(led)
        leader = next(node for node in nodes if node.name == name)
        other = next(node for node in nodes if node is not leader)
        leader.kill()
        begun = time.monotonic()
        until(lambda: seen(other)["node"] != name)
        running.go_on()
        print(f"kill {kill + 1}: {name}; both programs had more confirmed after {time.monotonic() - begun:.1f} s")
        leader.start()
    until(led)
    running.end(nodes[0].http)
