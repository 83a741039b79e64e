"""The modules of `community.rabbitmq` reach the requested state, and then change nothing."""
from nodes import curl


def converge(host, playbook, already=()):
    """Runs a playbook twice. At first every task changes something, except those `already` in their state."""
    first, second = host.play(playbook, playbook)
    assert [task for task, changed in first.items() if not changed] == list(already)
    assert second == dict.fromkeys(first, False)


def rows(host, path, *columns):
    return [[item[column] for column in columns] for item in curl(host.broker.http, path)]


def test_objects_are_created_once(host):
    converge(host, "present.yml", already=["feature flag"])
    assert host.plugins.read_text() == "[rabbitmq_management,rabbitmq_shovel_management].\n"
    assert ["shop", True] in rows(host, "vhosts", "name", "tracing")
    assert rows(host, "vhost-limits/shop", "value") == [[{"max-connections": 50, "max-queues": 20}]]
    assert ["anna", ["management", "policymaker"]] in rows(host, "users", "name", "tags")
    assert rows(host, "users/anna/permissions", "vhost", "read") == [["shop", r"^(events|orders|amq\..*)$"]]
    assert rows(host, "users/anna/topic-permissions", "exchange", "write") == [["events", "^order"]]
    assert rows(host, "user-limits/anna", "value") == [[{"max-connections": 10, "max-channels": 100}]]
    assert rows(host, "policies/shop", "pattern", "apply-to", "priority", "definition") == [
        ["^orders$", "queues", 2, {"max-length": 1000, "overflow": "reject-publish"}]]
    assert rows(host, "parameters/federation-upstream", "value") == [[{"uri": "amqp:///shop", "max-hops": 2}]]
    assert ["owner", {"team": "checkout"}] in rows(host, "global-parameters", "name", "value")
    assert ["events", "topic"] in rows(host, "exchanges/shop", "name", "type")
    assert curl(host.broker.http, "queues/shop/orders")["arguments"]["x-message-ttl"] == 600000
    bindings = rows(host, "exchanges/shop/events/bindings/source", "destination", "routing_key")
    assert sorted(bindings) == [["amq.fanout", "audit"], ["orders", "order.#"]]


def test_objects_are_removed_once(host):
    host.play("present.yml")
    converge(host, "absent.yml")
    assert host.plugins.read_text() == "[rabbitmq_management].\n"
    for path in ("bindings/shop", "queues/shop", "policies", "parameters", "user-limits", "vhost-limits"):
        assert curl(host.broker.http, path) == [], path
    assert ["events"] not in rows(host, "exchanges/shop", "name")
    assert ["owner"] not in rows(host, "global-parameters", "name")

    converge(host, "delete.yml")
    assert (rows(host, "users", "name"), rows(host, "vhosts", "name")) == ([["guest"]], [["/"]])


def test_node_is_drained_and_revived_once(host):
    converge(host, "drain.yml")
    assert rows(host, "nodes", "being_drained") == [[True]]
    converge(host, "revive.yml")
    assert rows(host, "nodes", "being_drained") == [[False]]


def test_publish_and_upgrade_steps_succeed(host):
    host.play("actions.yml")
    request = {"count": 2, "ackmode": "ack_requeue_false", "encoding": "auto"}
    messages = curl(host.broker.http, "queues/%2F/greetings/get", "POST", request)
    assert [message["payload"] for message in messages] == ["hello"]
