"""Calls the API through generated clients."""

import re

import pytest
from clients import PythonClient, RefusedError

# These respond with a redirect, or with lines of JSON that neither generator parses.
NOT_JSON = {"get", "get_leveret_queues_vhost_name_export"}

# Each resource has one of these. As in RabbitMQ, an object without any field is an empty list.
COLUMNS = {"columns": "name,vhost,node,user,queue,protocol,ok"}

SAMPLES = {"msg_rates_age": 10, "msg_rates_incr": 5, "lengths_age": 10, "lengths_incr": 5}


def test_generator_leaves_out_nothing_but_the_export(client):
    if not isinstance(client, PythonClient):
        pytest.skip("this does not apply to openapi-generator, which leaves no parts out")
    warnings = re.findall(r"WARNING parsing (\w+ \S+)", client.output)
    assert warnings == ["GET /api/leveret/queues/{vhost}/{name}/export"], client.output
    assert "Unable to" not in client.output


def test_queues_are_listed_whole_by_page_and_by_column(client, vhost):
    queues = {queue.name: queue for queue in client.call("get_queues") if queue.vhost == vhost}
    assert sorted(queues) == ["orders", "plain", "stream"]
    assert queues["orders"].delivery_limit == 20
    page = client.call("get_queues_vhost", vhost=vhost, page=2, page_size=2)
    assert (page.total_count, [queue.name for queue in page.items]) == (3, ["stream"])
    names = client.call("get_queues_vhost", vhost=vhost, columns="name")
    assert [queue.name for queue in names] == ["orders", "plain", "stream"]


def test_nodes_and_users_have_their_fields(client):
    overview = client.call("get_overview")
    assert overview.node in [node.name for node in client.call("get_nodes") if node.running]
    assert client.call("get_nodes_name", name=overview.node, memory="true").memory.total["rss"] > 0
    assert [user.tags for user in client.call("get_users") if user.name == "guest"] == [["administrator"]]


def test_message_is_published_and_fetched(client, vhost):
    message = {"routing_key": "own", "properties": {"priority": 1}, "payload": "hello", "payload_encoding": "string"}
    client.call("put_queues_vhost_name", body={"durable": True}, vhost=vhost, name="own")
    assert client.call("post_exchanges_vhost_name_publish", body=message, vhost=vhost, name="amq.default").routed
    get = {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}
    fetched = client.call("post_queues_vhost_name_get", body=get, vhost=vhost, name="own")
    assert [(message.payload, message.properties) for message in fetched] == [("hello", {"priority": 1})]
    client.call("delete_queues_vhost_name", vhost=vhost, name="own")
    with pytest.raises(RefusedError) as refusal:
        client.call("get_queues_vhost_name", vhost=vhost, name="own")
    assert refusal.value.status == 404


def path_values(client, vhost, path):
    """Returns the parameters that make a path name an existing object, where the vhost has one."""
    node = client.call("get_overview").node
    values = {"vhost": vhost, "user": "guest", "node": node, "kind": "q", "properties": "~", "component": "shovel"}
    values |= {"port": "1", "protocol": "amqp", "within": "1", "unit": "days"}
    if path.startswith("/api/nodes/"):
        values["name"] = node
    elif path.endswith("/redrives/{id}"):
        values["id"] = 1
    elif path.startswith("/api/connections/"):
        values["name"] = client.call("get_vhosts_vhost_connections", vhost=vhost)[0].name
    elif path.startswith("/api/channels/"):
        values["name"] = client.call("get_vhosts_vhost_channels", vhost=vhost)[0].name
    return [values.get(name, "orders") for name in re.findall(r"\{(\w+)\}", path)]


def queries(operation):
    """Returns the queries that change the form of an operation's response."""
    names = {parameter.get("$ref", "").rpartition(".")[2] for parameter in operation.get("parameters", [])}
    forms = [{}, {"page": 1}, COLUMNS, {"disable_stats": True}, SAMPLES]
    return [query for query in forms if names.issuperset(query)]


def test_every_get_is_read(client, document, vhost):
    failures, n_read = [], 0
    for path, item in document["paths"].items():
        operation = item.get("get")
        # Health checks are apart, and a tail would leave a live view behind.
        if not operation or operation["operationId"] in NOT_JSON or "/health/" in path or "/tail" in path:
            continue
        values = path_values(client, vhost, path)
        for query in queries(operation):
            try:
                response = client.call(operation["operationId"], *values, **query)
            except RefusedError:
                continue
            except Exception as error:  # noqa: BLE001 - each generator has its own errors
                failures.append(f"{path} {query}: {error!r:.300}")
                continue
            n_read += 1
            if response is None:
                failures.append(f"{path} {query}: no response")
    assert not failures, "\n".join(failures)
    assert n_read > 200


def test_health_check_is_read(client):
    assert client.call("get_health_checks_virtual_hosts").status == "ok"
