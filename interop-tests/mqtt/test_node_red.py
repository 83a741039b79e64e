"""A flow of Node-RED on MQTT 5, whose two inputs have overlapping filters."""
import contextlib
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from clients import Client, MqttBroker
from nodes import free_port, until

FILTERS = {"all": "plant/#", "heat": "plant/+/heat"}
N_MESSAGES = 20
START_SECONDS = 180

# Without its two HTTP roots, Node-RED has no editor and opens no port.
SETTINGS = {
    "uiHost": "127.0.0.1",
    "httpAdminRoot": False,
    "httpNodeRoot": False,
    "credentialSecret": False,
    "telemetry": {"enabled": False, "updateNotification": False},
    "editorTheme": {"palette": {"catalogues": []}},
    "externalModules": {"autoInstall": False, "palette": {"allowInstall": False}, "modules": {"allowInstall": False}},
}


def flow(broker: MqttBroker) -> list[dict[str, object]]:
    """Each input republishes to `seen/NAME`. Node-RED chooses its client id."""
    nodes: list[dict[str, object]] = [
        {"id": "tab", "type": "tab"},
        {"id": "leveret", "type": "mqtt-broker", "broker": "127.0.0.1", "port": broker.mqtt, "protocolVersion": "5"},
    ]
    common = {"z": "tab", "x": 0, "y": 0, "broker": "leveret", "qos": "1"}
    for name, topic_filter in FILTERS.items():
        nodes += [
            {**common, "id": f"in-{name}", "type": "mqtt in", "topic": topic_filter, "wires": [[f"out-{name}"]]},
            {**common, "id": f"out-{name}", "type": "mqtt out", "topic": f"seen/{name}", "wires": []},
        ]
    return nodes


@contextlib.contextmanager
def node_red(folder: Path, broker: MqttBroker) -> Iterator[None]:
    """Runs the flow, and waits for its subscriptions."""
    settings, flows = folder / "settings.json", folder / "flows.json"
    settings.write_text(json.dumps({**SETTINGS, "uiPort": free_port()}))
    flows.write_text(json.dumps(flow(broker)))
    program = Path(os.environ["NODE_PATH"], "node-red", "red.js")
    command = ["node", str(program), "--no-telemetry", "--userDir", str(folder), "--settings", str(settings), str(flows)]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as process:
        def has_subscribed() -> bool:
            assert process.poll() is None, f"Node-RED exited with status {process.returncode}"
            return sum(it["routing_key"].startswith("plant.") for it in broker.api("bindings")) >= len(FILTERS)

        try:
            until(has_subscribed, START_SECONDS, what="Node-RED to subscribe")
            yield
        finally:
            process.kill()


def test_inputs_with_overlapping_filters_each_get_every_message_once(broker: MqttBroker, tmp_path: Path) -> None:
    payloads = [str(number) for number in range(N_MESSAGES)]
    seen: dict[str, list[str]] = {f"seen/{name}": [] for name in FILTERS}
    with node_red(tmp_path, broker):
        client = Client(broker, "sensor")
        client.subscribe("seen/+")
        client.publish("plant/1/door", "open")
        for payload in payloads:
            client.publish("plant/1/heat", payload)
        for _ in range(1 + len(FILTERS) * N_MESSAGES):
            topic, body = client.receive()
            seen[topic].append(body.decode())
        client.disconnect()
    assert seen == {"seen/all": ["open", *payloads], "seen/heat": payloads}
