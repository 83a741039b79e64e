"""Brokers of one cluster on this machine, of the program that the command line names first."""
import contextlib
import json
import os
import random
import subprocess
import sys
import time
import urllib.request

PROGRAM = sys.argv[1]

# Below those that the system gives to connections, which might take one before its broker does.
PORTS = iter(random.sample(range(16_000, 25_000), 9_000))


class Node:
    def __init__(self, folder, number, ports):
        """`ports` are the cluster ports of all nodes; without any, the node is standalone."""
        self.name, self.amqp, self.http = f"rabbit@n{number}", next(PORTS), next(PORTS)
        self.uri = f"amqp://guest:guest@127.0.0.1:{self.amqp}/%2f"
        seeds = ",".join(f"127.0.0.1:{port}" for port in ports)
        settings = {"SECRET": "what all nodes know", "SEEDS": seeds, "LISTEN": f"127.0.0.1:{ports[number - 1]}"} if ports else {}
        self.prometheus, self.log = next(PORTS), f"{folder}/{number}.log"
        self.command = [
            PROGRAM, "serve", "--data-dir", f"{folder}/{number}", "--node-name", self.name,
            "--amqp-listen", f"127.0.0.1:{self.amqp}", "--management-listen", f"127.0.0.1:{self.http}",
            "--prometheus-listen", f"127.0.0.1:{self.prometheus}"]
        self.environment = dict(os.environ, **{f"LEVERET_CLUSTER_{key}": value for key, value in settings.items()})
        self.start()

    def start(self):
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(self.command, env=self.environment, stdout=log, stderr=log)

    def ask(self, method, path, body=None):
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.http}/api/{path}", method=method, data=body and json.dumps(body).encode(),
            headers={"authorization": "Basic Z3Vlc3Q6Z3Vlc3Q=", "content-type": "application/json"})
        with urllib.request.urlopen(request, timeout=60) as answer:
            return json.loads(answer.read() or "null")

    def resident(self):
        with open(f"/proc/{self.process.pid}/status") as status:
            return next(int(line.split()[1]) * 1024 for line in status if line.startswith("VmRSS"))

    def processor(self):
        with open(f"/proc/{self.process.pid}/stat") as stat:
            fields = stat.read().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def until(condition):
    while True:
        try:
            found = condition()
        except OSError:
            found = None
        if found:
            return found
        time.sleep(0.1)


def spares(node):
    return node.ask("GET", "health/checks/node-is-quorum-critical")["status"] == "ok"


@contextlib.contextmanager
def standalone(folder):
    """One node that is not part of a cluster."""
    node = Node(folder, 0, [])
    try:
        until(lambda: node.ask("GET", "overview"))
        yield node
    finally:
        node.process.kill()
        node.process.wait()


@contextlib.contextmanager
def cluster(folder):
    """Three nodes, of which any one may fail."""
    ports = [next(PORTS) for _ in range(3)]
    nodes = [Node(folder, number, ports) for number in (1, 2, 3)]
    try:
        until(lambda: all(map(spares, nodes)))
        yield nodes
    finally:
        for node in nodes:
            node.process.kill()
            node.process.wait()
