"""Brokers with the listeners and the key that the probes need."""
import functools
import json
import subprocess
import tempfile
from pathlib import Path

import nodes
from nodes import free_port, running

# The MQTT session expiry that means "never". The default limit of one day would end the sessions of an archive.
NEVER = 0xFFFF_FFFF


class Broker(nodes.Broker):
    """A broker that is not started yet. Its settings are variables, which an older release ignores if it lacks them."""

    def __init__(self, folder: Path, number: int, peer_address: str | None) -> None:
        # Python's Service Bus SDK administers only over HTTPS.
        self.certificate, key = folder / f"certificate-{number}.pem", folder / f"key-{number}.pem"
        subprocess.run([
            "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=bus",
            "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", self.certificate,
        ], check=True, capture_output=True)
        self.mqtt, self.stream = free_port(), free_port()
        super().__init__(
            folder, number, peer_address, LEVERET_MQTT_LISTEN=f"127.0.0.1:{self.mqtt}",
            LEVERET_MQTT_MAX_SESSION_EXPIRY_INTERVAL_SECONDS=str(NEVER),
            LEVERET_STREAM_LISTEN=f"127.0.0.1:{self.stream}", LEVERET_STREAM_ADVERTISED_HOST="127.0.0.1",
            LEVERET_AMQP_TLS_LISTEN=f"127.0.0.1:{free_port()}", LEVERET_TLS_CERTFILE=str(self.certificate),
            LEVERET_TLS_KEYFILE=str(key), LEVERET_SERVICE_BUS_EMULATOR_KEY="true")


@functools.cache
def supported_level(binary: str) -> int:
    """The highest feature level of a binary from 0.3.0 on, which a broker without data reports."""
    with tempfile.TemporaryDirectory() as name:
        broker = nodes.Broker(Path(name), 1, None)
        broker.binary = binary
        with running([broker]):
            return json.loads(broker.cluster("status", "--json"))["feature_level_supported"]
