"""Slow and stuck subscribers, as an operator sees them."""

from clients import Client, MqttBroker
from nodes import curl, request, running, until
from test_access import ACCEPTED, dial, field, log_in, packet


def subscribe(link, client_id, topic_filter, qos):
    assert log_in(link, client_id) == ACCEPTED
    link.sendall(packet(0x82, b"\0\1" + field(topic_filter) + bytes([qos])))
    assert link.recv(5)[4] == qos


def metric(broker, name, protocol):
    lines = request(broker.metrics, "/metrics").decode().splitlines()
    start = f'rabbitmq_global_{name}{{protocol="{protocol}"'
    return sum(float(line.split()[-1]) for line in lines if line.startswith(start))


def test_a_stuck_member_is_listed_counted_and_released(broker):
    queue = "leveret/queues/%2F/mqtt-subscription-$share%2Fg%2Fjobs-shared"
    with dial(broker.mqtt) as link:
        subscribe(link, "stuck", "$share/g/jobs", 1)
        sender = Client(broker, "sender")
        sender.publish("jobs", "one")
        (held,) = until(lambda: curl(broker.http, f"{queue}/unacked")["messages"])
        assert (held["user_provided_name"], held["payload_start"]) == ("stuck", "one")
        until(lambda: "sender" in str(curl(broker.http, f"{queue}/publishers")), 5)
        until(lambda: curl(broker.http, "leveret/mqtt/%2F/clients/stuck")["messages_unacknowledged"] == 1)
        assert curl(broker.http, "channels") == []
        other = Client(broker, "other")
        other.subscribe("$share/g/jobs")
        assert curl(broker.http, f"{queue}/consumers/{held['holder']}/release", "POST") == {"released": 1}
        assert other.receive() == ("jobs", b"one")
        until(lambda: metric(broker, "messages_acknowledged_total", "mqtt50") == 1, 5)
        for name in ("messages_delivered_total", "consumers"):
            assert [metric(broker, name, protocol) for protocol in ("mqtt311", "mqtt50")] == [1, 1]
        assert metric(broker, "publishers", "mqtt50") == 1


def test_a_qos_0_subscriber_that_does_not_read_has_a_bounded_queue(folder):
    with running([MqttBroker(folder, 21, LEVERET_MQTT_MAX_QOS0_BACKLOG="10")]) as (broker,), dial(broker.mqtt) as link:
        subscribe(link, "slow", "flood", 0)
        sender = Client(broker, "sender")
        for _ in range(300):
            sender.publish("flood", "x" * 100_000)
        until(lambda: "max_qos0_backlog is reached" in (folder / "log-21").read_text(), 10)
        until(lambda: curl(broker.http, "queues/%2F/mqtt-subscription-slowqos1")["messages_ready"] <= 10, 10)
