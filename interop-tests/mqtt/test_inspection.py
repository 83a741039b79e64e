"""The routes, verbs and metrics with which operators see and delete sessions and retained messages."""
import base64
import json
import subprocess
import urllib.error
import urllib.request
from urllib.parse import quote, urlencode

import pytest
from clients import TIMEOUT_S, Client, MqttBroker
from nodes import Broker, curl, running, until

EXPIRY_S = 600
ROOT = "leveret/mqtt/%2F"
NO_SUBSCRIBERS = 0x10


def call(broker, resource, method="GET", user="guest", **query):
    """Returns the status and the JSON of a response. Each user's password is the name."""
    login = {"Authorization": "Basic " + base64.b64encode(f"{user}:{user}".encode()).decode()}
    url = f"http://127.0.0.1:{broker.http}/api/{ROOT}/{resource}?{urlencode(query)}"
    try:
        with urllib.request.urlopen(urllib.request.Request(url, method=method, headers=login), timeout=60) as response:
            return response.status, json.loads(response.read() or "null")
    except urllib.error.HTTPError as error:
        return error.code, json.loads(error.read())


def get(broker, resource, **query):
    status, body = call(broker, resource, **query)
    assert status == 200, body
    return body


def topics(broker, **query):
    return [message["topic"] for message in get(broker, "retained", **query)["items"]]


def delete_retained(broker, topic_filter, user="guest"):
    return call(broker, f"retained/{quote(topic_filter, safe='')}", "DELETE", user)


def metric(brokers, name):
    total = 0.0
    for broker in brokers:
        with urllib.request.urlopen(f"http://127.0.0.1:{broker.metrics}/metrics", timeout=10) as response:
            lines = response.read().decode().splitlines()
        total += sum(float(line.split()[-1]) for line in lines if line.startswith((f"{name} ", f"{name}{{")))
    return total


def verb(broker, *words):
    command = [broker.binary, "mqtt", "--data-dir", broker.data, *words]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def add_user(broker, name, permissions, topic_permissions=None):
    curl(broker.http, f"users/{name}", "PUT", {"password": name, "tags": "management"})
    if permissions:
        curl(broker.http, f"permissions/%2F/{name}", "PUT", permissions)
    if topic_permissions:
        curl(broker.http, f"topic-permissions/%2F/{name}", "PUT", {"exchange": "amq.topic", **topic_permissions})


def sleeper(broker, client_id, topic_filter):
    device = Client(broker, client_id, EXPIRY_S)
    device.subscribe(topic_filter)
    device.disconnect()
    until(lambda: get(broker, f"clients/{client_id}")["state"] == "offline")


@pytest.fixture
def fresh(tmp_path, folder):
    with running([MqttBroker(tmp_path, 1)]) as (broker,):
        yield broker


def test_a_broker_without_mqtt_says_so(folder):
    with running([Broker(folder, 31, None)]) as (broker,):
        assert curl(broker.http, "leveret/mqtt")["enabled"] is False
        assert [call(broker, resource)[0] for resource in ("clients", "retained", "topics", "tail")] == [404] * 4


def test_the_store_and_retained_messages_count_as_neither_waiting_nor_dropped(fresh):
    sleeper(fresh, "meter", "commands")
    sender, reasons = Client(fresh, "sender"), []
    sender.paho.on_publish = lambda _client, _data, _id, reason, _more: reasons.append(reason)
    sender.publish("state", "on", retain=True)
    sender.publish("nowhere", "lost")
    sender.publish("commands", "waits")
    until(lambda: len(reasons) == 3)
    assert reasons == [NO_SUBSCRIBERS, NO_SUBSCRIBERS, 0]
    until(lambda: curl(fresh.http, "overview")["message_stats"].get("publish") == 3)
    overview = curl(fresh.http, "overview")
    assert (overview["queue_totals"]["messages"], overview["object_totals"]["consumers"]) == (1, 0)
    assert overview["message_stats"]["drop_unroutable"] == 1
    assert "state" not in json.dumps(curl(fresh.http, "leveret/drops"))
    assert curl(fresh.http, "vhosts/%2F")["messages"] == metric([fresh], "rabbitmq_queue_messages_ready") == 1
    assert metric([fresh], "rabbitmq_global_messages_delivered_total") == 0
    assert [queue["name"] for queue in curl(fresh.http, "queues")] == ["amq.mqtt.store", "mqtt-subscription-meterqos1"]
    assert curl(fresh.http, "queues?leveret_without_mqtt=true") == []
    for name in ("connections", "sessions", "offline_sessions", "offline_messages", "retained_messages"):
        assert metric([fresh], f"leveret_mqtt_{name}") == 1, name


def test_clients_are_searched_sorted_and_paged(fresh):
    for number in range(3):
        sleeper(fresh, f"Meter-{number}", f"v1.0/+/{number}")
    pump = Client(fresh, "pump/1", will=("status/pump", 0))
    pump.subscribe("commands/#")
    pump.subscribe("$share/g/jobs")
    pump.publish("v1.0/a/2", "waits")
    until(lambda: get(fresh, "clients")["messages_ready"] == 1)

    def ids(**query):
        return [client["client_id"] for client in get(fresh, "clients", **query)["items"]]

    assert ids(search="meter", page_size=2, page=2) == ids(sort="messages_ready", page_size=1) == ["Meter-2"]
    assert ids(state="connected") == ["pump/1"]
    for query in ({"page": 2}, {"page": 0}, {"page_size": 501}, {"state": "asleep"}, {"sort": "will"}):
        assert call(fresh, "clients", **query)[0] == 400, query
    meter = get(fresh, "clients/Meter-2")
    assert [(it["filter"], it["qos"]) for it in meter["subscriptions"]] == [("v1.0/+/2", 1)]
    assert meter["expires_at"] - meter["disconnected_at"] == EXPIRY_S * 1000
    shown = get(fresh, "clients/pump%2F1")
    assert [it["filter"] for it in shown["subscriptions"]] == ["commands/#", "$share/g/jobs"]
    assert (shown["persistent"], shown["will"]["message"]["payload"]) == (False, "gone")
    for number in range(10):
        pump.subscribe(f"more/{number}")
    (listed,) = get(fresh, "clients", search="pump")["items"]
    assert (listed["subscription_count"], len(listed["subscriptions"]), listed["will"]["message"]) == (12, 10, None)
    assert verb(fresh, "-s", "clients", "--by-backlog", "--count", "1").startswith("Meter-2\toffline")
    assert "commands/#" in verb(fresh, "client", "pump/1")


def test_retained_messages_form_a_tree_and_are_deleted_by_filter(fresh):
    sender = Client(fresh, "sender")
    for topic in ("a", "a-b", "a/1.5", "a/2/x", "/lead", "$private/x"):
        sender.publish(topic, f"<b>{topic}</b>", retain=True)
    sender.publish("large", "x" + "é" * 600_000, retain=True)
    # More than the store copies, and than a deletion takes, in one step.
    for number in range(5000):
        sender.paho.publish(f"many/{number}", "x", retain=True)
    sender.publish("many/last", "x", retain=True)

    def level(**query):
        page = get(fresh, "topics", **query)
        return [(node["name"], node["topics_below"], bool(node["message"])) for node in page["items"]], page["next"]

    assert level(page_size=3) == ([("", 1, False), ("a", 2, True), ("a-b", 0, True)], "large")
    assert level(**{"from": "large"}) == ([("large", 0, True), ("many", 5001, False)], None)
    assert level(prefix="a/") == ([("1.5", 0, True), ("2", 1, False)], None)
    assert topics(fresh, filter="a/+") == ["a/1.5"]
    assert topics(fresh, search="A/2") == ["a/2/x"]
    assert topics(fresh, filter="$private/#") == ["$private/x"]
    cut, whole = (get(fresh, "retained", **query)["items"][0] for query in ({"search": "large"}, {"filter": "large"}))
    assert [len(it["payload"].encode()) for it in (cut, whole)] == [1023, 1024 * 1024 - 1]
    for query in ({"filter": "a/#/b"}, {"filter": "$share/g/a"}, {"filter": ""}, {"prefix": "a"}):
        assert call(fresh, "topics", **query)[0] == 400, query
    assert len(verb(fresh, "-s", "retained", "many/#").splitlines()) == 5001
    assert verb(fresh, "delete-retained", "many/+") == "Retained messages deleted: 5001\n"
    assert delete_retained(fresh, "a/#") == (200, {"deleted": 3, "refused": 0})
    fresh.kill()
    fresh.start()
    fresh.await_service()
    assert topics(fresh) == ["/lead", "a-b", "large"]


def test_a_caller_needs_the_permissions_of_a_client(fresh):
    sleeper(fresh, "meter", "commands")
    sender = Client(fresh, "sender", will=("secret/will", 0))
    sender.subscribe("commands")
    for topic in ("own/mine", "own/theirs", "secret/a"):
        sender.publish(topic, "value", retain=True)
    add_user(fresh, "outsider", None)
    add_user(fresh, "blind", {"configure": "", "write": "", "read": ""})
    everything = {"configure": "-meterqos1$", "write": ".*", "read": ".*"}
    add_user(fresh, "tenant", everything, {"read": "^own\\.", "write": "^own\\.mine$"})
    for resource in ("clients", "clients/meter", "retained", "topics", "tail"):
        assert call(fresh, resource, user="outsider")[0] == 404, resource
    for resource in ("retained", "topics", "tail"):
        statuses = [call(fresh, resource, user=user, filter=topic_filter)[0] for user, topic_filter in (
            ("blind", "own/#"), ("tenant", "#"), ("tenant", "+/a"), ("tenant", "own/#"))]
        assert statuses == [401, 401, 401, 200], resource
    assert topics(fresh, user="tenant", filter="own/#", prefix="secret/") == []
    shown = get(fresh, "clients/sender", user="tenant")
    assert (shown["state"], shown["connection"], shown["will"]["message"]) == ("connected", None, None)
    for user, topic_filter in (("blind", "own/mine"), ("tenant", "own/theirs"), ("tenant", "#")):
        assert delete_retained(fresh, topic_filter, user)[0] == 401
    assert delete_retained(fresh, "own/+", "tenant") == (200, {"deleted": 1, "refused": 1})
    url = f"http://tenant:tenant@127.0.0.1:{fresh.http}"
    command = [fresh.binary, "mqtt", "--url", url, "delete-retained", "own/+"]
    kept = subprocess.run(command, check=False, capture_output=True, text=True)
    assert kept.returncode != 0 and "lack of the write permission: 1" in kept.stderr, kept
    assert topics(fresh) == ["own/theirs", "secret/a"]
    statuses = [call(fresh, f"clients/{name}", "DELETE", user)[0] for user, name in (
        ("blind", "meter"), ("tenant", "sender"), ("tenant", "meter"), ("tenant", "meter"))]
    assert statuses == [401, 401, 204, 404]
    assert not Client(fresh, "meter", EXPIRY_S).is_session_present


def test_a_connected_client_is_closed_with_its_session(fresh):
    bare = Client(fresh, "bare")
    until(lambda: call(fresh, "clients/bare")[0] == 200)
    verb(fresh, "delete-session", "bare")
    bare.ends.get(timeout=TIMEOUT_S)
    watcher, pump = Client(fresh, "watcher"), Client(fresh, "pump", EXPIRY_S, will=("status/pump", 0))
    watcher.subscribe("status/+")
    pump.subscribe("commands")
    verb(fresh, "delete-session", "pump")
    pump.ends.get(timeout=TIMEOUT_S)
    assert watcher.receive() == ("status/pump", b"gone")
    until(lambda: call(fresh, "clients/pump")[0] == 404)


def test_any_node_shows_and_deletes_the_clients_of_all(nodes):
    sleeper(nodes[0], "meter", "commands")
    pump, bare = Client(nodes[1], "pump", EXPIRY_S), Client(nodes[1], "bare")
    pump.subscribe("pumps/+")
    bare.subscribe("news")
    cursor = get(nodes[2], "tail", filter="plant/+")["cursor"]
    # More than a tail copies in a second.
    for _ in range(1000):
        pump.paho.publish("noise", "x")
    pump.publish("plant/v1.5", "on", retain=True)
    pump.publish("commands", "waits")
    curl(nodes[0].http, "exchanges/%2F/amq.topic/publish", "POST", {
        "routing_key": "plant.b", "payload": "amqp", "payload_encoding": "string", "properties": {}})
    page = get(nodes[2], "tail", filter="plant/+", cursor=cursor)
    assert (sorted(it["routing_key"] for it in page["messages"]), page["skipped"]) == (["plant/b", "plant/v1.5"], 0)

    def summary(client):
        node = client["connection"] and client["connection"]["node"]
        return client["client_id"], node, client["messages_ready"], client["subscription_count"]

    expected = [("bare", nodes[1].name, 0, 1), ("meter", None, 1, 1), ("pump", nodes[1].name, 0, 1)]
    until(lambda: [summary(client) for client in get(nodes[2], "clients")["items"]] == expected)
    names = ("connections", "sessions", "offline_messages", "retained_messages")
    until(lambda: [metric(nodes, f"leveret_mqtt_{name}") for name in names] == [2, 2, 1, 1])
    for name in ("meter", "pump", "bare"):
        assert call(nodes[2], f"clients/{name}", "DELETE")[0] == 204
    pump.ends.get(timeout=TIMEOUT_S)
    bare.ends.get(timeout=TIMEOUT_S)
    assert delete_retained(nodes[2], "plant/v1.5") == (200, {"deleted": 1, "refused": 0})
    until(lambda: get(nodes[0], "clients")["items"] == [] and topics(nodes[0]) == [])
    assert not pump.connect(nodes[0])
