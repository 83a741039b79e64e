"""STOMP clients beside pika, on brokers of the tests' own."""
import contextlib
import http.server
import socket
import ssl
import subprocess
import sys
import threading
import urllib.request

import pika
import pytest
import websocket
from ledger import Ledger
from nodes import BINARY, Broker, curl, free_port, running, running_cluster, until

pytestmark = pytest.mark.skipif(not BINARY, reason="LEVERET_BIN does not name a binary")

CONNECT = "CONNECT\naccept-version:1.2\n\n\0"


class StompBroker(Broker):
    def __init__(self, folder, number, peer_address=None, **environment):
        self.stomp, self.web = free_port(), free_port()
        super().__init__(
            folder, number, peer_address,
            LEVERET_STOMP_LISTEN=f"127.0.0.1:{self.stomp}", LEVERET_WEB_STOMP_LISTEN=f"127.0.0.1:{self.web}",
            **environment)

    def channel(self):
        channel = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.amqp)).channel()
        channel.confirm_delivery()
        return channel


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with running([StompBroker(tmp_path_factory.mktemp("broker"), 1)]) as (broker,):
        yield broker


@contextlib.contextmanager
def relay(client, source, target, brokers):
    is_python = client == "stomp.py"
    program = [sys.executable, "relay.py"] if is_python else ["node", "relay.js", client]
    ports = [str(broker.stomp if is_python else broker.web) for broker in brokers]
    with subprocess.Popen([*program, source, target, *ports], stdin=subprocess.PIPE) as process:
        try:
            yield
        finally:
            if is_python:
                process.kill()


def take(channel, queue):
    """Yields the properties and bodies that arrive, until none does for a minute."""
    for method, properties, body in channel.consume(queue, auto_ack=True, inactivity_timeout=60):
        assert method, f"nothing more arrives in {queue}"
        yield properties, body


@pytest.mark.parametrize("client", ["stomp.py", "node", "page"])
def test_text_binary_and_large_messages_come_back_unchanged(broker, client):
    bodies = ["gr\u00fc\u00dfe".encode(), b"\xff\0\n\n\0", b"", b"x" * 300_000]
    channel, source, target = broker.channel(), f"{client}-in", f"{client}-out"
    for queue in (source, target):
        channel.queue_declare(queue, durable=True)
    for body in bodies:
        channel.basic_publish("", source, body, pika.BasicProperties(headers={"note": "a:b\nc"}))
    with relay(client, source, target, [broker]):
        for body, (properties, returned) in zip(bodies, take(channel, target), strict=False):
            assert (returned, properties.headers["note"], properties.delivery_mode) == (body, "a:b\nc", 2)
        until(lambda: curl(broker.http, f"queues/%2F/{source}")["messages"] == 0)
    channel.connection.close()


def test_leader_kill_loses_nothing_that_has_a_receipt(tmp_path):
    with running_cluster(tmp_path, StompBroker) as nodes, contextlib.ExitStack() as stack:
        # For each client, one relay starts on the leader and one on another node.
        relays = [(client, f"{client}-{at}", nodes[at:]) for client in ("stomp.py", "node") for at in (0, 1)]
        leader, channel, sent = nodes[0].channel(), nodes[2].channel(), set()
        channel.exchange_declare("all", "fanout", durable=True)
        for client, name, brokers in relays:
            for queue in (f"{name}-in", f"{name}-out"):
                leader.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
                assert curl(nodes[0].http, f"queues/%2F/{queue}")["leader"] == nodes[0].name
            leader.queue_bind(f"{name}-in", "all")
            stack.enter_context(relay(client, f"{name}-in", f"{name}-out", brokers))
        until(lambda: len(curl(nodes[2].http, "consumers")) == len(relays) and nodes[0].can_be_missed())
        for number in range(100):
            if number == 50:
                nodes[0].kill()
            channel.basic_publish("all", "", b"%d" % number, pika.BasicProperties(delivery_mode=2))
            sent.add(b"%d" % number)
        for _, name, _ in relays:
            returned = take(channel.connection.channel(), f"{name}-out")
            Ledger(name, sent).receive_and_check(body for _, body in returned)


def test_connections_have_rabbitmqs_names_and_an_operator_can_close_them(broker):
    client = websocket.create_connection(f"ws://127.0.0.1:{broker.web}/ws", subprotocols=["v11.stomp"], timeout=10)
    client.send("CONNECT\naccept-version:1.1\n\n\0SEND\ndestination:/topic/t\nreceipt:r\n\n\0")
    assert [client.recv().split("\n")[0] for _ in range(2)] == ["CONNECTED", "RECEIPT"]
    until(lambda: any(it["protocol"] == "Web STOMP 1.1" for it in curl(broker.http, "connections")))
    assert curl(broker.http, "health/checks/protocol-listener/web-stomp")["status"] == "ok"
    listing = [BINARY, "ctl", "--data-dir", broker.data, "list_stomp_connections"]
    assert "session-" in subprocess.run(listing, check=True, capture_output=True, text=True).stdout
    port = next(it["port"] for it in curl(broker.http, "overview")["listeners"] if it["protocol"] == "http/prometheus")
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
        metrics = response.read().decode()
    assert 'messages_received_total{protocol="stomp11"} 1' in metrics
    assert 'auth_attempts_succeeded_total{protocol="stomp"}' in metrics
    broker.ctl("close_all_connections", "enough")
    assert client.recv().startswith("ERROR\nmessage:connection_forced\n")


def test_listeners_have_their_own_tls_proxy_origins_and_limit(tmp_path):
    certificate, secure, secure_web = str(tmp_path / "server.pem"), free_port(), free_port()
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=mq",
         "-addext", "subjectAltName=DNS:mq", "-keyout", tmp_path / "key.pem", "-out", certificate],
        check=True, capture_output=True)
    trust = ssl.create_default_context(cafile=certificate)
    files = {f"LEVERET_{section}TLS_{key}": str(tmp_path / name)
             for section in ("", "WEB_STOMP_") for key, name in (("CERTFILE", "server.pem"), ("KEYFILE", "key.pem"))}
    broker = StompBroker(
        tmp_path, 1, LEVERET_STOMP_TLS_LISTEN=f"127.0.0.1:{secure}", LEVERET_STOMP_PROXY_PROTOCOL="true",
        LEVERET_STOMP_MAX_CONNECTIONS="2", LEVERET_WEB_STOMP_TLS_LISTEN=f"127.0.0.1:{secure_web}",
        LEVERET_WEB_STOMP_ALLOW_ORIGINS="https://shop.example", **files)

    def dial(port, header=b""):
        plain = socket.create_connection(("127.0.0.1", port), 10)
        plain.sendall(header)
        return trust.wrap_socket(plain, server_hostname="mq")

    def log_in(address):
        stream = dial(secure, f"PROXY TCP4 {address} 127.0.0.1 1 2\r\n".encode())
        stream.sendall(CONNECT.encode())
        return stream, stream.recv(1000).split(b"\n")[0]

    with running([broker]):
        page = websocket.create_connection("wss://mq/ws", socket=dial(secure_web), origin="https://shop.example")
        page.send(CONNECT)
        assert page.recv().startswith("CONNECTED")
        with pytest.raises(websocket.WebSocketBadStatusException, match="403"):
            websocket.create_connection("wss://mq/ws", socket=dial(secure_web), origin="https://other.example")
        assert log_in("192.0.2.1")[1] == b"ERROR", "the anonymous user is a loopback user"
        held = [until(lambda: log_in("127.0.0.1")) for _ in range(2)]
        assert [command for _, command in held] == [b"CONNECTED"] * 2
        with socket.create_connection(("127.0.0.1", broker.stomp), 2) as third:
            assert third.recv(1) == b""


class Backend(http.server.BaseHTTPRequestHandler):
    """An HTTP authentication backend that allows everything but the routing key `secret`."""

    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"deny" if "routing_key=secret" in self.path else b"allow")


def test_http_backend_decides_logins_and_topic_permissions(tmp_path):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Backend) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        paths = {f"LEVERET_AUTH_HTTP_{kind}_PATH": f"http://127.0.0.1:{server.server_port}/{kind}"
                 for kind in ("USER", "VHOST", "RESOURCE", "TOPIC")}
        with running([StompBroker(tmp_path, 1, LEVERET_AUTH_BACKENDS="internal,http", **paths)]) as (broker,):
            for refused in ("SEND", "SUBSCRIBE"):
                client = websocket.create_connection(f"ws://127.0.0.1:{broker.web}/ws", timeout=10)
                client.send(
                    "CONNECT\nlogin:anna\npasscode:a\n\n\0SUBSCRIBE\ndestination:/topic/news\n\n\0"
                    "BEGIN\ntransaction:t\n\n\0SEND\ndestination:/topic/news\ntransaction:t\n\n\0"
                    "COMMIT\ntransaction:t\n\n\0SEND\ndestination:/topic/news\nreply-to:/temp-queue/t\n\n\0")
                assert [client.recv().split("\n")[0] for _ in range(3)] == ["CONNECTED", "MESSAGE", "MESSAGE"]
                client.send(f"{refused}\ndestination:/topic/secret\n\n\0")
                assert client.recv().startswith("ERROR\nmessage:access_refused\n")
        server.shutdown()
