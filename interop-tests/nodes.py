"""Brokers of a test's own that form a cluster by themselves, and waiting with a limit."""
import contextlib
import json
import os
import random
import signal
import socket
import subprocess
import time

BINARY = os.environ.get("LEVERET_BIN")
SECRET = "what all nodes know"

# Below those that the system gives to connections, which might take one before its broker does, or while that is down.
PORTS = iter(random.sample(range(16_000, 25_000), 9_000))


def free_port():
    for port in PORTS:
        with socket.socket() as opened, contextlib.suppress(OSError):
            opened.bind(("127.0.0.1", port))
            return port
    raise OSError("no port is free")


def until(condition, seconds=60):
    end = time.monotonic() + seconds
    while True:
        try:
            found = condition()
        except (OSError, KeyError):
            found = None
        if found:
            return found
        assert time.monotonic() < end, "it did not come about in time"
        time.sleep(0.2)


def curl(port, path, method="GET", body=None):
    host = os.environ.get("AMQP_HOST", "127.0.0.1")
    command = ["curl", "-fsS", "-m", "10", "-u", "guest:guest", "-X", method, f"http://{host}:{port}/api/{path}"]
    if body is not None:
        command += ["-H", "content-type: application/json", "-d", json.dumps(body)]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise OSError(done.stderr)
    return json.loads(done.stdout) if done.stdout else None


class Node:
    """One broker, which keeps its ports and its data when it is started again."""

    def __init__(self, folder, number, seeds, **environment):
        self.name = f"rabbit@n{number}"
        self.amqp, self.http = free_port(), free_port()
        self.data = folder / f"data-{number}"
        self.log = open(folder / f"log-{number}", "w+")
        self.command = [
            BINARY, "serve", "--data-dir", self.data, "--node-name", self.name,
            "--cluster-listen", seeds[number - 1],
            "--amqp-listen", f"127.0.0.1:{self.amqp}",
            "--management-listen", f"127.0.0.1:{self.http}",
            "--prometheus-listen", f"127.0.0.1:{free_port()}"]
        self.environment = dict(
            os.environ, LEVERET_CLUSTER_SECRET=SECRET, LEVERET_CLUSTER_SEEDS=",".join(seeds), **environment)
        self.start()

    def start(self):
        self.process = subprocess.Popen(
            self.command, env=self.environment, stdout=self.log, stderr=self.log)

    def can_be_missed(self):
        """Whether the others go on without it. A node that has just joined does not vote yet."""
        return curl(self.http, "health/checks/node-is-quorum-critical")["status"] == "ok"

    def ctl(self, *words):
        subprocess.run([BINARY, "ctl", "--data-dir", self.data, *words], check=True)

    def kill(self):
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()

    def tell(self):
        """Shown with a test that fails."""
        self.log.seek(0)
        print(f"--- {self.name}\n{self.log.read()}")
        self.log.close()


def three(folder, **environment):
    """Starts three, lets the test have them once any of them may die, and kills those that are left."""
    seeds = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = []
    try:
        for number in (1, 2, 3):
            nodes.append(Node(folder, number, seeds, **environment))
        until(lambda: all(node.can_be_missed() for node in nodes))
        yield nodes
    finally:
        for node in nodes:
            if node.process.poll() is None:
                node.kill()
            node.tell()
