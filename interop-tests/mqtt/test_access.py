"""Logins, and the states in which a broker holds clients back."""
import base64
import hmac
import http.server
import json
import socket
import ssl
import subprocess
import threading
import time
from urllib.parse import parse_qsl, urlsplit

import pytest
from clients import TIMEOUT_S, Client, MqttBroker
from nodes import curl, free_port, running, until

ACCEPTED, BAD_CLIENT_ID, UNAVAILABLE, BAD_CREDENTIALS, NOT_AUTHORIZED = 0, 2, 3, 4, 5


def field(text):
    return len(text).to_bytes(2, "big") + text.encode()


def packet(first, body):
    return bytes([first, len(body)] if len(body) < 128 else [first, len(body) % 128 + 128, len(body) // 128]) + body


def dial(port):
    return socket.create_connection(("127.0.0.1", port), TIMEOUT_S)


def log_in(link, client_id, *credentials):
    """Sends a CONNECT of MQTT 3.1.1, and returns the code of the CONNACK."""
    header = field("MQTT") + bytes([4, 0xC2 if credentials else 2, 0, 0])
    link.sendall(packet(0x10, header + b"".join(map(field, [client_id, *credentials]))))
    return link.recv(4)[3]


def is_published(link, topic):
    link.sendall(packet(0x32, field(topic) + b"\0\1"))
    return link.recv(4) == b"\x40\2\0\1"


def test_anonymous_clients_must_be_local(folder):
    with running([MqttBroker(folder, 11, LEVERET_MQTT_PROXY_PROTOCOL="true")]) as (broker,):
        for source, codes in ("127.0.0.1", {ACCEPTED}), ("192.0.2.1", {BAD_CREDENTIALS, NOT_AUTHORIZED}):
            with dial(broker.mqtt) as link:
                link.sendall(f"PROXY TCP4 {source} 127.0.0.1 1 1883\r\n".encode())
                assert log_in(link, "a") in codes


def test_a_certificate_selects_the_user_the_vhost_and_the_client_id(folder):
    pem, key, port = str(folder / "both.pem"), str(folder / "both.key"), free_port()
    subprocess.run([
        "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=device:guest",
        "-addext", "subjectAltName=DNS:localhost", "-addext", "basicConstraints=critical,CA:FALSE", "-keyout", key, "-out", pem,
    ], check=True, capture_output=True)
    config = folder / "tls.conf"
    config.write_text(f"""mqtt.listeners.ssl.default = 127.0.0.1:{port}\nmqtt.ssl_cert_login = true
        ssl_options.certfile = {pem}\nssl_options.keyfile = {key}\nssl_options.cacertfile = {pem}
        ssl_options.verify = verify_peer\nssl_cert_login_from = common_name
        mqtt.ssl_cert_client_id_from = subject_alternative_name""")
    with running([MqttBroker(folder, 12, LEVERET_CONFIG=str(config))]) as (broker,):
        curl(broker.http, "vhosts/plant", "PUT")
        curl(broker.http, "users/device:guest", "PUT", {"password_hash": "", "tags": ""})
        curl(broker.http, "permissions/plant/device:guest", "PUT", {"configure": ".*", "write": ".*", "read": ".*"})
        curl(broker.http, "global-parameters/mqtt_default_vhosts", "PUT", {"value": {"device:guest": "plant"}})
        context = ssl.create_default_context(cafile=pem)
        context.load_cert_chain(pem, key)
        with context.wrap_socket(dial(port), server_hostname="localhost") as link:
            assert log_in(link, "localhost") == ACCEPTED
            (shown,) = until(lambda: curl(broker.http, "connections"))
            assert (shown["user"], shown["vhost"], shown["ssl"]) == ("device:guest", "plant", True)
        with context.wrap_socket(dial(port), server_hostname="localhost") as link:
            assert log_in(link, "a") == BAD_CLIENT_ID


def test_a_token_ends_its_connection_when_it_expires(folder):
    def encoded(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=").decode()

    secret, config = b"k" * 32, folder / "token.toml"
    key = json.dumps({"kty": "oct", "k": encoded(secret)})
    config.write_text(f"[auth.oauth2]\nresource_server_id = 'mq'\ninline_keys.k = '{key}'")
    with running([MqttBroker(folder, 13, LEVERET_CONFIG=str(config))]) as (broker,), dial(broker.mqtt) as link:
        claims = {"sub": "anna", "aud": "mq", "exp": int(time.time()) + 3, "scope": "mq.write:*/*/*"}
        signed = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "HS256", "kid": "k"}, claims))
        token = f"{signed}.{encoded(hmac.digest(secret, signed.encode(), 'sha256'))}"
        assert log_in(link, "a", "anna", token) == ACCEPTED
        assert is_published(link, "t")
        assert link.recv(1) == b""


def test_the_http_backend_decides_by_client_id_also_behind_the_cache(folder):
    class Backend(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            url = urlsplit(self.path)
            asked = dict(parse_qsl(url.query))
            if url.path == "/topic":
                is_allowed = asked["routing_key"] == asked["variable_map.client_id"]
            else:
                is_allowed = asked["vhost"] == "/" and asked["client_id"] in ("a", "b")
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"allow" if is_allowed else b"deny")

    with http.server.ThreadingHTTPServer(("127.0.0.1", free_port()), Backend) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        config = folder / "http.conf"
        paths = "".join(f"auth_http.{kind}_path = http://127.0.0.1:{server.server_port}/{kind}\n"
                        for kind in ("user", "vhost", "resource", "topic"))
        config.write_text(f"auth_backends.1 = internal\nauth_backends.2 = cache\nauth_cache.cached_backend = http\n{paths}")
        with running([MqttBroker(folder, 14, LEVERET_CONFIG=str(config))]) as (broker,):
            for client_id in "ab":
                with dial(broker.mqtt) as link:
                    assert log_in(link, client_id, "fleet", "secret") == ACCEPTED
                    assert is_published(link, "a") == (client_id == "a")
            with dial(broker.mqtt) as link:
                assert log_in(link, "c", "fleet", "secret") == BAD_CREDENTIALS
        server.shutdown()


def test_feature_level_1_refuses_clients(folder):
    with running([MqttBroker(folder, 15, LEVERET_CLUSTER_FEATURE_LEVEL_MAX="1")]) as (broker,):
        with dial(broker.mqtt) as link:
            assert log_in(link, "a") == UNAVAILABLE
        until(lambda: "needs feature level 2" in (folder / "log-15").read_text(), 5)


def test_an_alarm_holds_publishes_and_maintenance_closes_the_listener(folder):
    with running([MqttBroker(folder, 16)]) as (broker,):
        client = Client(broker, "a")
        broker.ctl("set_vm_memory_high_watermark", "0")
        until(lambda: curl(broker.http, "nodes")[0]["mem_alarm"])
        sent = client.paho.publish("t", "m", 1, retain=True)
        until(lambda: curl(broker.http, "connections")[0]["state"] == "blocked")
        assert not sent.is_published()
        broker.ctl("set_vm_memory_high_watermark", "0.9")
        until(sent.is_published)
        broker.ctl("drain")
        client.ends.get(timeout=TIMEOUT_S)
        with pytest.raises(ConnectionRefusedError):
            dial(broker.mqtt)
