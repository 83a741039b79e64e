"""Logins, and the alarm that holds senders back."""
import base64
import contextlib
import hmac
import json
import subprocess
import time

import pytest
from clients import TIMEOUT_S, Amqp10Broker, Receiver, Sender, bodies, encode, flush
from nodes import curl, free_port, running, until
from proton import Delivery
from proton.utils import BlockingConnection, ConnectionClosed
from rabbitmq_amqp_python_client import Environment, Message, OAuth2Options

SIGNING_KEY = b"k" * 32


@contextlib.contextmanager
def login(port, claimed_address, *certificate_and_key):
    """Yields whether rhea is connected."""
    command = ["node", "login.js", str(port), claimed_address, *certificate_and_key]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            event = process.stdout.readline()
            assert event, "the program has failed"
            yield event == "connection_open\n"
        finally:
            process.kill()


def test_a_certificate_names_the_user_and_the_proxy_header_the_address(tmp_path):
    pem, key, port = str(tmp_path / "both.pem"), str(tmp_path / "both.key"), free_port()
    subprocess.run([
        "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=device",
        "-addext", "subjectAltName=DNS:localhost", "-addext", "basicConstraints=critical,CA:FALSE", "-keyout", key, "-out", pem,
    ], check=True, capture_output=True)
    config = tmp_path / "tls.conf"
    config.write_text(f"""listeners.ssl.default = 127.0.0.1:{port}\nproxy_protocol = true
        auth_mechanisms.1 = EXTERNAL\nauth_mechanisms.2 = ANONYMOUS\nssl_cert_login_from = common_name
        ssl_options.certfile = {pem}\nssl_options.keyfile = {key}\nssl_options.cacertfile = {pem}
        ssl_options.verify = verify_peer""")
    with running([Amqp10Broker(tmp_path, 1, LEVERET_CONFIG=str(config))]) as (broker,):
        with login(port, "192.0.2.1", pem, key) as is_connected:
            assert not is_connected, "the certificate's user does not exist yet"
        curl(broker.http, "users/device", "PUT", {"password_hash": "", "tags": ""})
        curl(broker.http, "permissions/%2F/device", "PUT", {"configure": ".*", "write": ".*", "read": ".*"})
        with login(port, "192.0.2.1", pem, key) as is_connected:
            assert is_connected
            (shown,) = until(lambda: [it for it in curl(broker.http, "connections") if it.get("user") == "device"])
            fields = [shown[name] for name in ("protocol", "auth_mechanism", "ssl", "peer_host")]
            assert fields == ["AMQP 1-0", "EXTERNAL", True, "192.0.2.1"]
        for address, is_local in ("127.0.0.1", True), ("192.0.2.1", False):
            with login(broker.amqp, address) as is_connected:
                assert is_connected == is_local, "the anonymous user is a loopback user"


def test_a_connection_outlasts_its_token_only_if_it_renews_it(tmp_path):
    config = tmp_path / "token.toml"
    key = json.dumps({"kty": "oct", "k": base64url(SIGNING_KEY)})
    config.write_text(f"[auth.oauth2]\nresource_server_id = 'mq'\ninline_keys.k = '{key}'")
    with running([Amqp10Broker(tmp_path, 1, LEVERET_CONFIG=str(config))]) as (broker,):
        broker.channel().queue_declare("orders", durable=True)
        url, first = f"amqp://127.0.0.1:{broker.amqp}", token(lifetime_s=5)
        renewing = Environment(url, oauth2_options=OAuth2Options(first)).connection()
        renewing.dial()
        publisher = renewing.publisher("/queues/orders")
        renewing.refresh_token(token(lifetime_s=600))
        expiring = BlockingConnection(url, TIMEOUT_S, allowed_mechs="PLAIN", user="anna", password=first)
        with pytest.raises(ConnectionClosed, match="amqp:unauthorized-access"):
            expiring.wait(lambda: False)
        assert publisher.publish(Message(b"order")).remote_state == Delivery.ACCEPTED
        renewing.close()


def token(lifetime_s):
    claims = {"sub": "anna", "aud": "mq", "exp": int(time.time()) + lifetime_s, "scope": "mq.write:*/*"}
    signed = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": "HS256", "kid": "k"}, claims))
    return f"{signed}.{base64url(hmac.digest(SIGNING_KEY, signed.encode(), 'sha256'))}"


def base64url(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def test_an_alarm_stops_a_sender_but_not_the_receiver_on_its_connection(broker):
    broker.channel().queue_declare("backlog", durable=True)
    with broker.connect() as connection:
        sender, receiver = Sender(connection, "/queues/backlog"), Receiver(connection, "/queues/backlog")
        sender.publish(encode(b"1"), encode(b"2"))
        broker.ctl("set_vm_memory_high_watermark", "0")
        until(lambda: curl(broker.http, "nodes")[0]["mem_alarm"])
        flush(connection)
        held = sender.send(encode(b"3"))
        assert bodies(receiver.take(1) + receiver.drain(5)) == [b"1", b"2"]
        receiver.settle()
        until(lambda: broker.queue("backlog")["messages"] == 0)
        assert not held.settled
        broker.ctl("set_vm_memory_high_watermark", "0.9")
        assert sender.outcomes([held]) == [Delivery.ACCEPTED]
        assert bodies(receiver.take(1)) == [b"3"]
