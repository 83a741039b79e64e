"""Brokers of a test's own that form a cluster by themselves, and waiting with a limit."""
import contextlib
import json
import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

BINARY = os.environ.get("LEVERET_BIN")
SECRET = "what all nodes know"

# Below those that the system gives to connections, which might take one before its broker does, or while that is down.
FIRST_PORT, LAST_PORT = map(int, os.environ.get("LEVERET_TEST_PORTS", "16000-24999").split("-"))
PORTS = iter(random.sample(range(FIRST_PORT, LAST_PORT + 1), LAST_PORT + 1 - FIRST_PORT))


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


class Broker:
    """One broker, not started yet, which keeps its ports and its data when it is started again.

    With `peer_address` it can be a node of a cluster. `binary` and `environment` may change between starts."""

    def __init__(self, folder: Path, number: int, peer_address: str | None, **environment: str) -> None:
        self.name = f"rabbit@n{number}"
        self.binary, self.peer_address = BINARY, peer_address
        self.amqp, self.http, self.metrics = free_port(), free_port(), free_port()
        self.data = folder / f"data-{number}"
        self.log = open(folder / f"log-{number}", "a+")  # noqa: SIM115 - open across restarts
        self.process = None
        self.arguments = [
            "serve", "--data-dir", self.data, "--node-name", self.name,
            "--amqp-listen", f"127.0.0.1:{self.amqp}",
            "--management-listen", f"127.0.0.1:{self.http}",
            "--prometheus-listen", f"127.0.0.1:{self.metrics}"]
        self.environment = dict(os.environ, **environment)
        if peer_address:
            self.arguments += ["--cluster-listen", peer_address]
            self.environment["LEVERET_CLUSTER_SECRET"] = SECRET

    def start(self):
        self.process = subprocess.Popen(
            [self.binary, *self.arguments], env=self.environment, stdout=self.log, stderr=self.log)

    def can_be_missed(self):
        """Whether the others go on without it. A node that has just joined does not vote yet."""
        return curl(self.http, "health/checks/node-is-quorum-critical")["status"] == "ok"

    def ctl(self, *words):
        subprocess.run([self.binary, "ctl", "--data-dir", self.data, *words], check=True)

    def cluster(self, *words: str) -> str:
        """The output of `leveret cluster`."""
        command = [self.binary, "cluster", "--data-dir", self.data, *words]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout

    def await_service(self) -> None:
        def in_service() -> object:
            assert self.process.poll() is None, f"{self.name} exited with status {self.process.returncode}"
            return curl(self.http, "health/checks/is-in-service")

        until(in_service)

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(120) == 0, f"{self.name} did not stop cleanly"

    def kill(self):
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()

    def tell(self):
        """Shown with a test that fails."""
        self.log.seek(0)
        print(f"--- {self.name}\n{self.log.read()}")
        self.log.close()


class Node(Broker):
    """A started broker that finds its cluster by seeds."""

    def __init__(self, folder, number, seeds, **environment):
        super().__init__(folder, number, seeds[number - 1], LEVERET_CLUSTER_SEEDS=",".join(seeds), **environment)
        self.start()


@contextlib.contextmanager
def running(brokers: list[Broker]) -> Iterator[list[Broker]]:
    """Starts the brokers and waits until they serve clients; at the end kills those that are left.

    A failure prints their logs."""
    try:
        for broker in brokers:
            broker.start()
        for broker in brokers:
            broker.await_service()
        yield brokers
    except BaseException:
        for broker in brokers:
            broker.tell()
        raise
    finally:
        for broker in brokers:
            if broker.process and broker.process.poll() is None:
                broker.kill()
            broker.log.close()


def form_cluster(brokers: list[Broker]) -> None:
    """Forms a cluster of running brokers with the commands of the README, and waits until any of them may fail."""
    first, *others = brokers
    first.cluster("init")
    for broker in others:
        broker.cluster("join", first.peer_address)
    until(lambda: all(broker.can_be_missed() for broker in brokers))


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
