"""The launcher of brokers for the Python tests and benchmarks, their HTTP API, and waiting with a limit.

The benchmarks run without packages, so this module uses only the standard library."""
import abc
import base64
import contextlib
import http.client
import json
import os
import random
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

BINARY = os.environ.get("LEVERET_BIN")
SECRET = "what all nodes know"
HTTP_TIMEOUT_SECONDS = 60

# Below those that the system gives to connections, which might take one before its broker does, or while that is down.
FIRST_PORT, LAST_PORT = map(int, os.environ.get("LEVERET_TEST_PORTS", "16000-24999").split("-"))
PORTS = iter(random.sample(range(FIRST_PORT, LAST_PORT + 1), LAST_PORT + 1 - FIRST_PORT))


def free_port():
    for port in PORTS:
        with socket.socket() as opened, contextlib.suppress(OSError):
            opened.bind(("127.0.0.1", port))
            return port
    raise OSError("no port is free")


def until(
    condition: Callable[[], Any], seconds: float = 60, *, what: str = "a condition", interval_seconds: float = 0.2,
    tolerated: tuple[type[Exception], ...] = (OSError, KeyError),
) -> Any:
    """Returns the first true result of `condition`. A tolerated exception counts as false."""
    end = time.monotonic() + seconds
    while True:
        error = None
        try:
            if found := condition():
                return found
        except tolerated as raised:
            error = raised
        if time.monotonic() >= end:
            raise AssertionError(f"timed out after {seconds:.0f} s waiting for {what}") from error
        time.sleep(interval_seconds)


def curl(port, path, method="GET", body=None):
    host = os.environ.get("AMQP_HOST", "127.0.0.1")
    command = ["curl", "-fsS", "-m", "10", "-u", "guest:guest", "-X", method, f"http://{host}:{port}/api/{path}"]
    if body is not None:
        command += ["-H", "content-type: application/json", "-d", json.dumps(body)]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise OSError(done.stderr)
    return json.loads(done.stdout) if done.stdout else None


class HttpError(OSError):
    """A response that is not a success."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


def request(port: int, path: str, method: str = "GET", body: str | None = None, login: str = "guest:guest") -> bytes:
    """Returns the body of a response from loopback. Any failure raises `OSError`, so that `until` retries."""
    headers = {"authorization": "Basic " + base64.b64encode(login.encode()).decode(), "content-type": "application/json"}
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=HTTP_TIMEOUT_SECONDS)) as connection:
        try:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            content = response.read()
        except http.client.HTTPException as error:
            raise OSError(f"{method} {path} on port {port} was cut off") from error
    if response.status >= 300:
        raise HttpError(response.status, f"{method} {path} on port {port}: {response.status} {content.decode()}")
    return content


def call_api(port: int, path: str, method: str = "GET", body: object = None, login: str = "guest:guest") -> Any:
    """Requests `/api/PATH`, with JSON in both directions."""
    content = request(port, f"/api/{path}", method, None if body is None else json.dumps(body), login)
    return json.loads(content) if content else None


class Server(abc.ABC):
    """The process of leveret or RabbitMQ, not started yet. It keeps its ports and its data when it is started again."""

    start_seconds: float = 60
    stop_seconds: float = 120

    def __init__(self, name: str, log: Path) -> None:
        self.name, self.log = name, log
        self.amqp, self.http = free_port(), free_port()
        self.environment = self.inherited_environment()
        self.process: subprocess.Popen[bytes] | None = None
        log.touch()

    @abc.abstractmethod
    def serve_command(self) -> list[str]:
        """Returns the command that runs the broker."""

    @abc.abstractmethod
    def ctl_command(self) -> list[str]:
        """Returns `rabbitmqctl` or its equivalent."""

    @abc.abstractmethod
    def in_service(self) -> bool:
        """Returns whether the broker has finished starting, or raises `OSError`."""

    def inherited_environment(self) -> dict[str, str]:
        return dict(os.environ)

    def working_directory(self) -> Path:
        return Path.cwd()

    def start(self) -> None:
        """Starts the process without waiting for it."""
        assert self.process is None or self.process.poll() is not None, f"{self.name} is running"
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                self.serve_command(), env=self.environment, cwd=self.working_directory(),
                stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def await_service(self) -> None:
        def serving() -> bool:
            assert self.process.poll() is None, f"{self.name} exited with status {self.process.returncode}"
            return self.in_service()

        until(serving, self.start_seconds, what=f"{self.name} to start")

    def stop(self) -> None:
        assert self.process.poll() is None, f"{self.name} is not running"
        self.process.terminate()
        assert self.process.wait(self.stop_seconds) == 0, f"{self.name} did not stop cleanly"

    def kill(self) -> None:
        """Sends SIGKILL, unless the process has ended already."""
        if self.process:
            self.process.kill()
            self.process.wait()

    def api(self, path: str, method: str = "GET", body: object = None) -> Any:
        return call_api(self.http, path, method, body)

    def uri(self, vhost: str = "/") -> str:
        return f"amqp://guest:guest@127.0.0.1:{self.amqp}/{quote(vhost, safe='')}"

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        user_ticks, system_ticks = fields[11:13]
        return (int(user_ticks) + int(system_ticks)) / os.sysconf("SC_CLK_TCK")

    def tell(self):
        """Shown with a test that fails."""
        print(f"--- {self.name}\n{self.log.read_text()}")


class Broker(Server):
    """One leveret broker, not started yet.

    With `peer_address` it can be a node of a cluster. `binary` and `environment` may change between starts."""

    def __init__(self, folder: Path, number: int, peer_address: str | None, **environment: str) -> None:
        super().__init__(f"rabbit@n{number}", folder / f"log-{number}")
        self.binary, self.peer_address = BINARY, peer_address
        self.metrics = free_port()
        self.data = folder / f"data-{number}"
        self.environment |= environment
        if peer_address:
            self.environment["LEVERET_CLUSTER_SECRET"] = SECRET

    def serve_command(self) -> list[str]:
        return [
            self.binary, "serve", "--data-dir", str(self.data), "--node-name", self.name,
            "--amqp-listen", f"127.0.0.1:{self.amqp}",
            "--management-listen", f"127.0.0.1:{self.http}",
            "--prometheus-listen", f"127.0.0.1:{self.metrics}",
            *(["--cluster-listen", self.peer_address] if self.peer_address else [])]

    def ctl_command(self) -> list[str]:
        return [self.binary, "ctl", "--data-dir", str(self.data)]

    def in_service(self) -> bool:
        return bool(self.api("health/checks/is-in-service"))

    def can_be_missed(self):
        """Whether the others go on without it. A node that has just joined does not vote yet."""
        return self.api("health/checks/node-is-quorum-critical")["status"] == "ok"

    def ctl(self, *words):
        subprocess.run([*self.ctl_command(), *words], check=True)

    def cluster(self, *words: str) -> str:
        """The output of `leveret cluster`."""
        command = [self.binary, "cluster", "--data-dir", self.data, *words]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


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
            broker.kill()


@contextlib.contextmanager
def running_cluster(folder: Path, kind: type[Broker] = Broker, **environment: str) -> Iterator[list[Broker]]:
    """Runs three brokers that find each other by seeds, and waits until any of them may fail."""
    seeds = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    environment["LEVERET_CLUSTER_SEEDS"] = ",".join(seeds)
    with running([kind(folder, number, seed, **environment) for number, seed in enumerate(seeds, 1)]) as nodes:
        until(lambda: all(node.can_be_missed() for node in nodes))
        yield nodes


def form_cluster(brokers: list[Broker]) -> None:
    """Forms a cluster of running brokers with the commands of the README, and waits until any of them may fail."""
    first, *others = brokers
    first.cluster("init")
    for broker in others:
        broker.cluster("join", first.peer_address)
    until(lambda: all(broker.can_be_missed() for broker in brokers))


def three(folder, **environment):
    """A cluster for a fixture, which does not learn of its test's failure and so always prints the logs."""
    with running_cluster(folder, **environment) as nodes:
        yield nodes
    for node in nodes:
        node.tell()
