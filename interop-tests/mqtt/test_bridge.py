"""A Mosquitto that bridges a site to the broker, with the default settings of a bridge."""
import subprocess
from types import SimpleNamespace

import pytest
from clients import MOSQUITTO, TIMEOUT_S, Client
from nodes import free_port, until

pytestmark = pytest.mark.skipif(not MOSQUITTO, reason="Mosquitto is not installed")


@pytest.fixture(scope="module")
def site(broker, folder):
    """Returns the Mosquitto once its bridge has subscribed, which the broker's retained message shows."""
    Client(broker, "planner").publish("site/plan", "retained before", retain=True)
    site = SimpleNamespace(mqtt=free_port())
    settings = folder / "mosquitto.conf"
    settings.write_text(
        f"listener {site.mqtt} 127.0.0.1\nallow_anonymous true\n"
        f"connection centre\naddress 127.0.0.1:{broker.mqtt}\nremote_clientid site\ntopic site/# both 2\n")
    process = subprocess.Popen([MOSQUITTO, "-c", settings])
    try:
        probe = until(lambda: Client(site, "probe"))
        probe.subscribe("site/plan")
        assert probe.receive() == ("site/plan", b"retained before")
        yield site
    finally:
        process.kill()
        process.wait()


@pytest.mark.parametrize("qos", [0, 1, 2])
def test_message_crosses_the_bridge_once_and_does_not_come_back(broker, site, qos):
    topic = f"site/lamp/{qos}"
    lamp, office = Client(site, "lamp"), Client(broker, "office")
    for client in (lamp, office):
        client.subscribe(topic, qos)
    commands = [(topic, b"%d" % n) for n in range(20)]
    for _, payload in commands:
        lamp.publish(topic, payload.decode(), qos)
    assert [office.receive() for _ in commands] == commands
    # An echo would precede this message.
    office.publish(topic, "end", qos)
    expected = [*commands, (topic, b"end")]
    assert [lamp.receive() for _ in expected] == expected


@pytest.mark.parametrize("direction", ["in", "out"])
def test_retain_flag_crosses_the_bridge(broker, site, direction):
    source, target = (broker, site) if direction == "in" else (site, broker)
    topic = f"site/state/{direction}"
    watcher = Client(target, "watcher")
    watcher.subscribe(topic)
    Client(source, "sensor").publish(topic, "on", retain=True)
    assert watcher.receive() == (topic, b"on")
    latecomer = Client(target, "latecomer")
    latecomer.subscribe(topic)
    message = latecomer.messages.get(timeout=TIMEOUT_S)
    assert (message.payload, message.retain) == (b"on", True)
