#!/usr/bin/env python3
"""Records the output and exit code of RabbitMQ's CLI tools for each command in commands.txt.

Starts a new node of the given installation on free loopback ports, and removes it afterwards.
"""

import argparse
import contextlib
import json
import secrets
import shlex
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pika

HERE = Path(__file__).resolve().parent
NODE = "recorded@localhost"
TOOLS = ["rabbitmqctl", "rabbitmq-diagnostics", "rabbitmq-queues", "rabbitmq-upgrade", "rabbitmq-streams"]
FORMATS = {"table": [], "quiet": ["-q"], "json": ["--formatter", "json"]}
PLUGINS = "[rabbitmq_management,rabbitmq_shovel,rabbitmq_federation,rabbitmq_stream]."
# RabbitMQ imports definitions, starts links and updates its counters in the background.
SETTLE_SECONDS = 8


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Node:
    """A RabbitMQ node in a temporary directory, with one running VM for each CLI tool."""

    def __init__(self, home: str, prefix: list[str], cleanup: contextlib.ExitStack) -> None:
        self.home, self.prefix, self.cleanup = home, prefix, cleanup
        self.directory = subprocess.check_output([*prefix, "mktemp", "-d"], text=True).strip()
        cleanup.callback(subprocess.run, [*prefix, "rm", "-r", self.directory])
        self.ports = {name: free_port() for name in ["amqp", "http", "stream", "dist", "epmd"]}
        self.configure()
        self.spawn("epmd", "-port", str(self.ports["epmd"]))
        server = self.spawn(f"{home}/sbin/rabbitmq-server")
        unpack = (
            f'{{ok, Parts}} = escript:extract("{home}/escript/rabbitmqctl", []),'
            f'{{ok, _}} = zip:extract(proplists:get_value(archive, Parts), [{{cwd, "{self.directory}/cli"}}]), halt().'
        )
        subprocess.run(self.command("erl", "-noinput", "-eval", unpack), check=True)
        self.tools = {
            tool: self.spawn("escript", f"{self.directory}/{tool}", f"{self.directory}/cli") for tool in TOOLS
        }
        while not is_listening(self.ports["amqp"]) or self.run("rabbitmqctl", ["await_startup"])[0]:
            if server.poll() is not None:
                sys.exit("RabbitMQ did not start")
            time.sleep(1)
        cleanup.callback(self.stop)

    def configure(self) -> None:
        settings = {
            "listeners.tcp.1": f"127.0.0.1:{self.ports['amqp']}",
            "stream.listeners.tcp.1": f"127.0.0.1:{self.ports['stream']}",
            "management.tcp.ip": "127.0.0.1",
            "management.tcp.port": self.ports["http"],
            "distribution.listener.interface": "127.0.0.1",
            "collect_statistics_interval": 1000,
        }
        files = {
            "rabbitmq.conf": "".join(f"{key} = {value}\n" for key, value in settings.items()),
            "enabled_plugins": PLUGINS,
            ".erlang.cookie": secrets.token_hex(),
            "definitions.json": (HERE / "definitions.json").read_text(),
        }
        for name, text in (files | dict.fromkeys(TOOLS, (HERE / "runner.escript").read_text())).items():
            write = [*self.prefix, "tee", f"{self.directory}/{name}"]
            subprocess.run(write, input=text, text=True, stdout=subprocess.DEVNULL, check=True)
        subprocess.run([*self.prefix, "chmod", "400", f"{self.directory}/.erlang.cookie"], check=True)

    def command(self, *words: str) -> list[str]:
        variables = {
            "HOME": self.directory,
            "LC_ALL": "C.UTF-8",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": self.ports["epmd"],
            "ERL_LIBS": f"{self.home}/plugins",
            "RABBITMQ_HOME": self.home,
            "RABBITMQ_NODENAME": NODE,
            "RABBITMQ_DIST_PORT": self.ports["dist"],
            "RABBITMQ_PLUGINS_DIR": f"{self.home}/plugins",
            "RABBITMQ_CONFIG_FILE": f"{self.directory}/rabbitmq.conf",
            "RABBITMQ_CONF_ENV_FILE": f"{self.directory}/env.conf",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{self.directory}/enabled_plugins",
            "RABBITMQ_MNESIA_BASE": f"{self.directory}/data",
            "RABBITMQ_LOG_BASE": f"{self.directory}/log",
            "RABBITMQ_PID_FILE": f"{self.directory}/pid",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 1:1 +sbwt none +sbwtdcpu none +sbwtdio none",
        }
        return [*self.prefix, "env", *(f"{name}={value}" for name, value in variables.items()), *words]

    def spawn(self, *words: str) -> "subprocess.Popen[str]":
        process = subprocess.Popen(self.command(*words), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.terminate)
        return process

    def ask(self, tool: str, request: list[str] | None) -> str:
        process = self.tools[tool]
        assert process.stdin and process.stdout
        print(json.dumps(request), file=process.stdin, flush=True)
        # The VM also logs to standard output.
        return next(line for line in process.stdout if line.startswith("["))

    def run(self, tool: str, arguments: list[str]) -> tuple[int, str]:
        code, output = json.loads(self.ask(tool, arguments))
        return code, output

    def stop(self) -> None:
        self.run("rabbitmqctl", ["stop"])


def connect(port: int) -> pika.BlockingConnection:
    """Publishes two messages to `jobs` and holds one of them unacknowledged."""
    connection = pika.BlockingConnection(pika.URLParameters(f"amqp://guest:guest@127.0.0.1:{port}/shop?heartbeat=0"))
    channel = connection.channel()
    channel.confirm_delivery()
    channel.basic_qos(prefetch_count=1)
    for _ in range(2):
        channel.basic_publish("", "jobs", b"body")
    channel.basic_consume("jobs", lambda *_: None, consumer_tag="worker")
    return connection


def record_command(node: Node, line: str) -> Iterator[str]:
    is_once = line.startswith("once ")
    values = {"{node}": NODE, "{directory}": node.directory, "{amqp}": str(node.ports["amqp"])}
    for n, (name, flags) in enumerate(list(FORMATS.items())[: 1 if is_once else None], 1):
        command = line.removeprefix("once ").replace("{n}", str(n))
        if "{connection}" in command:
            values["{connection}"] = node.run("rabbitmqctl", ["list_connections", "-s", "pid"])[1].strip()
        for placeholder, value in values.items():
            command = command.replace(placeholder, value)
        print("$", command, *flags, file=sys.stderr, flush=True)
        tool, *arguments = shlex.split(command)
        code, output = node.run(tool, flags + arguments)
        print(f"{output}exit {code}", file=sys.stderr)
        for placeholder, value in values.items():
            output = output.replace(value, placeholder)
        yield f"  {name}: exit {code}"
        yield from (f"  |{text}" for text in output.splitlines())


def record(node: Node, lines: list[str]) -> Iterator[str]:
    clients = []
    for line in lines:
        yield line
        if line == "client opens":
            clients.append(connect(node.ports["amqp"]))
        elif line == "settle":
            time.sleep(SETTLE_SECONDS)
        elif line and not line.startswith("#"):
            yield from record_command(node, line)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("home", help="directory with RabbitMQ's sbin, escript and plugins")
    parser.add_argument("--prefix", default="", help="command that runs a program where RabbitMQ is installed")
    arguments = parser.parse_args()
    commands = HERE / "commands.txt"
    lines = [line for line in commands.read_text().splitlines() if not line.startswith("  ")]
    with contextlib.ExitStack() as cleanup:
        node = Node(arguments.home, shlex.split(arguments.prefix), cleanup)
        commands.write_text("\n".join(record(node, lines)) + "\n")
        verbs = sorted({verb for tool in TOOLS for verb in json.loads(node.ask(tool, None))})
        (HERE / "verbs.txt").write_text("\n".join(verbs) + "\n")


if __name__ == "__main__":
    main()
