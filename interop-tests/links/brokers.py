"""leveret and RabbitMQ nodes on loopback ports that a test may start, kill, freeze and block."""

import contextlib
import http
import itertools
import os
import secrets
import shlex
import signal
import socket
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TypeVar
from urllib.parse import quote

import pika
from nodes import BINARY, Broker, HttpError, Server, free_port, until

T = TypeVar("T")

# The limit of every wait. It only ends a test that has failed, so it suits an overloaded machine.
PATIENCE_SECONDS = float(os.environ.get("LEVERET_PATIENCE_SECONDS", "120"))
CONNECT_TIMEOUT_SECONDS = 30
LOG_TAIL_LINES = 60
COOKIE = secrets.token_hex(16)
PLUGINS = "management", "shovel", "shovel_management", "federation", "federation_management"

# Federation tells brokers apart by cluster names, which default to node names.
NUMBERS = itertools.count(1)


class Unavailable(Exception):
    """The environment does not name a broker that is needed."""


def wait_for(what: str, condition: Callable[[], T | None], interval_seconds: float = 0.1) -> T:
    """Returns the first true result of `condition`. A broker that does not respond counts as false."""
    tolerated = (OSError, pika.exceptions.AMQPError)
    return until(condition, PATIENCE_SECONDS, what=what, interval_seconds=interval_seconds, tolerated=tolerated)


def neutral_environment() -> dict[str, str]:
    """Returns the environment without the variables that configure either broker."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("LEVERET_", "RABBITMQ_", "ERL_"))}


class Node(Server):
    """What these tests do to a broker of either product, which runs in a folder of its own."""

    start_seconds = stop_seconds = PATIENCE_SECONDS
    frozen = False

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name})"

    def inherited_environment(self) -> dict[str, str]:
        return neutral_environment() | {"HOME": str(self.folder)}

    def working_directory(self) -> Path:
        return self.folder

    @property
    def up(self) -> bool:
        """Whether the process exists and is not frozen."""
        return self.process is not None and self.process.poll() is None and not self.frozen

    def start_again(self) -> None:
        self.start()
        self.await_service()

    def kill(self) -> None:
        super().kill()
        self.frozen = False

    def freeze(self) -> None:
        assert self.process and self.up, f"{self} is not running"
        self.process.send_signal(signal.SIGSTOP)
        self.frozen = True

    def thaw(self) -> None:
        assert self.process and self.frozen, f"{self} is not frozen"
        self.process.send_signal(signal.SIGCONT)
        self.frozen = False

    def block(self) -> None:
        """Raises the disk alarm, until `unblock` or a restart."""
        self.ctl("set_disk_free_limit", str(10**18))
        wait_for(f"the disk alarm of {self}", self.has_alarm)

    def unblock(self) -> None:
        self.ctl("set_disk_free_limit", "50000000")
        wait_for(f"the disk alarm of {self} to clear", lambda: not self.has_alarm())

    def has_alarm(self) -> bool:
        try:
            self.api("health/checks/local-alarms")
        except HttpError as error:
            return error.status == http.HTTPStatus.SERVICE_UNAVAILABLE
        return False

    def ctl(self, *words: str) -> str:
        return self.run(*self.ctl_command(), *words)

    def run(self, *command: str) -> str:
        """Runs a command in the node's environment, and returns its output."""
        done = subprocess.run(
            command, env=self.environment, cwd=self.folder, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
        assert done.returncode == 0, f"{shlex.join(command)} exited with {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout

    def add_vhost(self, vhost: str) -> None:
        """Creates a vhost in which guest may do everything."""
        name = quote(vhost, safe="")
        self.api(f"vhosts/{name}", "PUT", {})
        self.api(f"permissions/{name}/guest", "PUT", {"configure": ".*", "write": ".*", "read": ".*"})

    def parameters(self, vhost: str = "/") -> pika.ConnectionParameters:
        return pika.ConnectionParameters(
            "127.0.0.1", self.amqp, vhost, heartbeat=0,
            socket_timeout=CONNECT_TIMEOUT_SECONDS, stack_timeout=CONNECT_TIMEOUT_SECONDS)

    def connect(self, vhost: str = "/") -> pika.BlockingConnection:
        return pika.BlockingConnection(self.parameters(vhost))

    def log_tail(self) -> str:
        lines = self.log.read_text(errors="replace").splitlines()
        return "\n".join(line[:500] for line in lines[-LOG_TAIL_LINES:])


class Leveret(Node, Broker):
    """A leveret node. Entries of `environment` set its configuration at the next start."""

    def __init__(self, parent: Path, peer_address: str | None = None, **environment: str) -> None:
        if not BINARY:
            raise Unavailable("LEVERET_BIN names no broker to start")
        number = next(NUMBERS)
        self.folder = parent / f"leveret{number}"
        self.folder.mkdir()
        super().__init__(self.folder, number, peer_address, **environment)


class Installation:
    """The programs of one major version of RabbitMQ.

    `LEVERET_RABBITMQ_<major>` is their sbin directory, or a command prefix that executes its
    arguments with them and epmd in `PATH`."""

    def __init__(self, major: int) -> None:
        variable = f"LEVERET_RABBITMQ_{major}"
        self.major, self.value = major, os.environ.get(variable, "")
        if not self.value:
            raise Unavailable(f"{variable} names no installation of RabbitMQ {major}")

    def command(self, program: str) -> list[str]:
        if not Path(self.value).is_dir():
            return [*shlex.split(self.value), program]
        path = Path(self.value, program)
        return [str(path) if path.exists() else program]


class RabbitMQ(Node):
    """A RabbitMQ node with the management, shovel and federation plugins."""

    def __init__(self, parent: Path, installation: Installation, epmd_port: int, seed: Node | None) -> None:
        number = next(NUMBERS)
        self.folder = parent / f"rabbitmq{number}"
        self.folder.mkdir()
        super().__init__(f"rabbit{number}@localhost", self.folder / "output.log")
        self.installation = installation
        settings = {
            "listeners.tcp.1": f"127.0.0.1:{self.amqp}",
            "management.tcp.ip": "127.0.0.1",
            "management.tcp.port": self.http,
            "collect_statistics_interval": 1000,
            "log.console": "true",
            "log.console.use_colors": "off",
            "log.file": "false"}
        if seed:
            settings["cluster_formation.peer_discovery_backend"] = "classic_config"
            settings["cluster_formation.classic_config.nodes.1"] = seed.name
        files = {
            "rabbitmq.conf": "".join(f"{key} = {value}\n" for key, value in settings.items()),
            "advanced.config": "[].\n",
            "enabled_plugins": f"[{','.join(f'rabbitmq_{name}' for name in PLUGINS)}].\n",
            "env.conf": "",
            ".erlang.cookie": COOKIE}
        for name, text in files.items():
            (self.folder / name).write_text(text)
        (self.folder / ".erlang.cookie").chmod(0o400)
        loopback = "-kernel inet_dist_use_interface {127,0,0,1}"
        self.environment |= {
            "RABBITMQ_NODENAME": self.name,
            "RABBITMQ_DIST_PORT": str(free_port()),
            "RABBITMQ_MNESIA_BASE": str(self.folder / "data"),
            "RABBITMQ_LOG_BASE": str(self.folder / "log"),
            "RABBITMQ_CONFIG_FILE": str(self.folder / "rabbitmq.conf"),
            "RABBITMQ_ADVANCED_CONFIG_FILE": str(self.folder / "advanced.config"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.folder / "enabled_plugins"),
            "RABBITMQ_CONF_ENV_FILE": str(self.folder / "env.conf"),
            # Busy waiting would take the cores from the other brokers.
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": f"+sbwt none +sbwtdcpu none +sbwtdio none {loopback}",
            "RABBITMQ_CTL_ERL_ARGS": loopback,
            # Makes the start script replace itself with the VM, so that signals reach the broker.
            "RUNNING_UNDER_SYSTEMD": "true",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(epmd_port),
            "LC_ALL": "C.UTF-8"}

    def serve_command(self) -> list[str]:
        return self.installation.command("rabbitmq-server")

    def ctl_command(self) -> list[str]:
        return self.installation.command("rabbitmqctl")

    def in_service(self) -> bool:
        # The AMQP listener opens last, after the plugins have started.
        try:
            self.connect().close()
        except pika.exceptions.AMQPError:
            return False
        version = self.api("overview")["rabbitmq_version"]
        assert version.startswith(f"{self.installation.major}."), f"{self.installation.value} is RabbitMQ {version}"
        return True


class Brokers:
    """Starts brokers, and owns their processes and files. Each method returns once they serve clients."""

    def __init__(self, folder: Path, cleanup: contextlib.ExitStack) -> None:
        self.folder, self.cleanup = folder, cleanup
        self.nodes: list[Node] = []

    def named(self, product: str) -> Node:
        """Starts `leveret`, `rabbitmq3` or `rabbitmq4`."""
        return self.leveret() if product == "leveret" else self.rabbitmq(int(product.removeprefix("rabbitmq")))

    def leveret(self) -> Leveret:
        node = Leveret(self.folder)
        self.start([node])
        return node

    def leveret_cluster(self, size: int = 3) -> list[Leveret]:
        """Forms a cluster; one of three or more nodes may fail at once."""
        seeds = [f"127.0.0.1:{free_port()}" for _ in range(size)]
        nodes = [Leveret(self.folder, seed, LEVERET_CLUSTER_SEEDS=",".join(seeds)) for seed in seeds]
        self.start(nodes)
        wait_for("all nodes to join", lambda: len(nodes[0].api("nodes")) == size)
        if size >= 3:
            wait_for("all nodes to vote", lambda: all(node.can_be_missed() for node in nodes))
        return nodes

    def rabbitmq(self, major: int) -> RabbitMQ:
        return self.rabbitmq_cluster(major, 1)[0]

    def rabbitmq_cluster(self, major: int, size: int) -> list[RabbitMQ]:
        installation = Installation(major)
        epmd_port = self.start_epmd(installation)
        nodes: list[RabbitMQ] = []
        for _ in range(size):
            nodes.append(RabbitMQ(self.folder, installation, epmd_port, nodes[0] if nodes else None))
            self.start(nodes[-1:])
        wait_for("all nodes to join", lambda: len(nodes[0].api("nodes")) == size)
        return nodes

    def start(self, nodes: Sequence[Node]) -> None:
        for node in nodes:
            self.nodes.append(node)
            self.cleanup.callback(node.kill)
            node.start()
        for node in nodes:
            node.await_service()

    def start_epmd(self, installation: Installation) -> int:
        """Runs epmd as a child process. Otherwise the first node would start it as a daemon."""
        port = free_port()
        command = [*installation.command("epmd"), "-address", "127.0.0.1", "-port", str(port)]
        epmd = subprocess.Popen(command, env=neutral_environment(), stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.cleanup.callback(epmd.wait)
        self.cleanup.callback(epmd.kill)

        def listening() -> bool:
            assert epmd.poll() is None, f"{shlex.join(command)} exited with {epmd.returncode}"
            socket.create_connection(("127.0.0.1", port)).close()
            return True

        wait_for("epmd", listening)
        return port


@contextlib.contextmanager
def own_brokers() -> Iterator[Brokers]:
    """Kills all brokers that the block has started and deletes their files, however it ends."""
    with contextlib.ExitStack() as cleanup:
        folder = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="leveret-links-"))
        yield Brokers(Path(folder), cleanup)


def exit_on_sigterm() -> None:
    """Turns SIGTERM and SIGHUP into `KeyboardInterrupt`, so that `own_brokers` cleans up."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
