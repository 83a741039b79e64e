"""The brokers of the table, and an administrator's access to them."""
import enum
import json
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import tokens
from client import WINDOW
from columns import SECTIONS
from nodes import Broker, call_api, free_port, request
from relays import LOOPBACK

# Every user's password, and the Service Bus key of that name.
SECRET = "the secret of every user"

MESSAGE_BYTES_MAX = 4096
CONSUMERS_MAX = 2
LOGIN_FAILURES_MAX = 2
CONNECTIONS_MAX = 1


class Setup(enum.Enum):
    """The brokers that a rule needs. Except on the shared one, only one cell runs at a time."""

    SHARED = enum.auto()
    # For alarms.
    ALARMED = enum.auto()
    # For maintenance mode.
    DRAINED = enum.auto()
    # Its clients send a PROXY header, because loopback is exempt from the limit on failed logins.
    PROXIED = enum.auto()
    # It admits `CONNECTIONS_MAX` clients.
    FULL = enum.auto()
    # Two nodes. Queues are on the first, and clients on the second.
    CLUSTER = enum.auto()


@dataclass(frozen=True)
class Node:
    """A broker as the process of a cell sees it."""

    binary: str
    data: Path
    log_file: str
    certificate: str
    http_port: int
    metrics_port: int
    # By section of the configuration.
    ports: dict[str, int]
    tls_ports: dict[str, int]

    def api(self, method: str, path: str, body: object = None) -> Any:
        return call_api(self.http_port, path, method, body)

    def metric(self, name: str, protocol: str) -> float:
        """Returns the sum of the samples with this `protocol` label."""
        pattern = rf'^{name}{{[^}}]*protocol="{protocol}"[^}}]*}} (\S+)$'
        return sum(map(float, re.findall(pattern, request(self.metrics_port, "/metrics").decode(), re.MULTILINE)))

    def ctl(self, *words: str) -> None:
        subprocess.run([self.binary, "ctl", "--data-dir", self.data, *words], check=True, capture_output=True)

    def log_lines(self, *words: str) -> list[str]:
        """Returns the lines that contain all words."""
        return [line for line in Path(self.log_file).read_text().splitlines() if all(word in line for word in words)]


class TableBroker(Broker):
    """A broker that is not started yet, with every listener and a Service Bus key for each user."""

    def __init__(self, folder: Path, number: int, setup: Setup, users: list[str], seeds: list[str]) -> None:
        config = folder / f"config-{number}.toml"
        super().__init__(folder, number, seeds[number - 1] if seeds else None, LEVERET_CONFIG=str(config))
        certificate, private_key = create_certificate(folder, number)
        ports = {section: self.amqp if section == "amqp" else free_port() for section in SECTIONS}
        tls_ports = {section: free_port() for section in SECTIONS}
        settings: dict[str, object] = {
            "tls.certfile": certificate,
            "tls.keyfile": private_key,
            "amqp.max_message_size": MESSAGE_BYTES_MAX,
            "amqp.consumer_max_per_channel": CONSUMERS_MAX,
            "amqp.connection_max": CONNECTIONS_MAX if setup is Setup.FULL else 0,
            "amqp10.permit_address_v1": True,
            "mqtt.prefetch": WINDOW,
            "auth.login_failures_max": LOGIN_FAILURES_MAX,
            "auth.oauth2.resource_server_id": tokens.AUDIENCE,
            "auth.oauth2.inline_keys.only": tokens.json_web_key(),
            "resources.monitor_interval": 50,
        }
        if seeds:
            settings["cluster.seeds"] = seeds
        for section in SECTIONS:
            settings[f"{section}.listen"] = [f"{LOOPBACK}:{ports[section]}"]
            settings[f"{section}.tls_listen"] = [f"{LOOPBACK}:{tls_ports[section]}"]
            settings[f"{section}.proxy_protocol"] = setup is Setup.PROXIED
        for user in users:
            for key, value in {"key": SECRET, "user": user, "vhost": user}.items():
                settings[f"service_bus.keys.{user}.{key}"] = value
        config.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
        self.node = Node(str(self.binary), self.data, str(self.log), certificate, self.http, self.metrics, ports, tls_ports)


def create_brokers(folder: Path, setup: Setup, users: list[str]) -> list[TableBroker]:
    if setup is not Setup.CLUSTER:
        return [TableBroker(folder, 1, setup, users, [])]
    seeds = [f"{LOOPBACK}:{free_port()}" for _ in range(2)]
    return [TableBroker(folder, number, setup, users, seeds) for number in (1, 2)]


def create_certificate(folder: Path, number: int) -> tuple[str, str]:
    certificate, private_key = str(folder / f"certificate-{number}.pem"), str(folder / f"key-{number}.pem")
    subprocess.run([
        "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=rules",
        "-addext", f"subjectAltName=IP:{LOOPBACK}", "-keyout", private_key, "-out", certificate,
    ], check=True, capture_output=True)
    return certificate, private_key
