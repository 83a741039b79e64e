"""The headers, properties and routing of a message after each kind of link are those of RabbitMQ 4.3."""

import contextlib
import datetime
import decimal
import functools
import time

import pika
import pytest
from brokers import PATIENCE_SECONDS, Leveret, own_brokers, wait_for
from routes import EXCHANGE, LINK, QUEUE, ROUTING_KEY, Kind, Route

PROPERTIES = {
    "content_type": "application/json", "content_encoding": "identity", "delivery_mode": 2, "priority": 3,
    "correlation_id": "request 7", "reply_to": "replies", "expiration": "3600000", "message_id": "order 1",
    "timestamp": 1_700_000_000, "type": "order", "user_id": "guest", "app_id": "shop", "cluster_id": "east"}
HEADERS = {
    "text": "größer", "bytes": b"\x00\xff", "small": -1, "large": 2**40, "flag": True, "void": None,
    "decimal": decimal.Decimal("1.25"), "time": datetime.datetime(2024, 1, 2, 3, 4, 5, tzinfo=datetime.timezone.utc),
    "array": [1, "two", [3]], "table": {"inner": {"key": "value"}}, "x-custom": "kept"}
CC = ["order.copied"]
EARLIER_HOP = {"uri": "amqp://earlier", "exchange": "other", "cluster-name": "earlier", "vhost": "/"}


@pytest.fixture(scope="module")
def brokers():
    with own_brokers() as started:
        yield started


@pytest.fixture(scope="module")
def shared(brokers):
    """Returns the module's broker for a product and a role, which starts on first use."""
    return functools.cache(lambda product, _role: brokers.named(product))


@pytest.fixture
def link(shared, pair, kinds):
    """Returns a function that creates a route and waits until its link runs."""
    def create(kind, options=None):
        if kind not in kinds:
            pytest.skip("not selected by --kinds")
        source, destination = shared(pair[0], "source"), shared(pair[1], "destination")
        route = cleanup.enter_context(Route(kind, [source], [destination]))
        cleanup.callback(route.local[0].api, f"vhosts/{route.vhost}", "DELETE")
        route.create(options)
        route.await_node()
        return route

    with contextlib.ExitStack() as cleanup:
        yield create


def carry(route, **properties):
    """Sends a message over a route, and returns its exchange, routing key and properties on arrival."""
    route.publish(b"body", pika.BasicProperties(**properties))
    with route.destination[0].connect(route.vhost) as connection:
        method, arrived, body = next(connection.channel().consume(QUEUE, True, inactivity_timeout=PATIENCE_SECONDS))
    assert body == b"body"
    present = {name: value for name, value in vars(arrived).items() if value is not None}
    return {"exchange": method.exchange, "routing_key": method.routing_key} | present


def carry_everything(route):
    return carry(route, **PROPERTIES, headers=HEADERS | {"CC": CC, "BCC": ["order.hidden"]})


def moved_cc(route):
    """Returns the CC header after a shovel to a queue. leveret keeps RabbitMQ from routing by it."""
    is_renamed = route.run_by_leveret and not isinstance(route.destination[0], Leveret)
    return {"x-original-cc" if is_renamed else "CC": CC}


def without_credentials(uri):
    return uri.replace("guest:guest@", "")


def cluster_name(node):
    return node.api("cluster-name")["name"]


def shovelled(route, ends):
    definition = route.definition()
    return {
        "shovelled-by": cluster_name(route.local[0]), "shovel-type": "dynamic", "shovel-name": LINK,
        "shovel-vhost": route.vhost, "src-uri": without_credentials(definition["src-uri"]),
        "dest-uri": without_credentials(definition["dest-uri"])} | ends


def received_from_exchange(route):
    return {
        "uri": without_credentials(route.remote_uri), "exchange": EXCHANGE, "redelivered": False,
        "cluster-name": cluster_name(route.source[0]), "vhost": route.vhost}


def queue_federation_headers(route):
    hop = {"uri": without_credentials(route.remote_uri), "queue": QUEUE, "redelivered": False, "visit-count": 1}
    return {"x-original-exchange": EXCHANGE, "x-original-routing-key": ROUTING_KEY, "x-received-from": [hop]}


def federated_properties(trusted):
    return {name: value for name, value in PROPERTIES.items() if trusted or name != "user_id"}


TO_QUEUE = {"exchange": "", "routing_key": QUEUE}
AS_PUBLISHED = {"exchange": EXCHANGE, "routing_key": ROUTING_KEY}


@pytest.mark.parametrize("kind", [Kind.PULL, Kind.PUSH], ids=lambda kind: kind.value)
def test_a_shovel_changes_no_property_and_adds_no_header(link, kind):
    route = link(kind)
    assert carry_everything(route) == TO_QUEUE | PROPERTIES | {"headers": HEADERS | moved_cc(route)}
    assert carry(route) == TO_QUEUE


@pytest.mark.parametrize("kind", [Kind.PULL, Kind.PUSH], ids=lambda kind: kind.value)
def test_a_shovel_adds_forwarding_and_timestamp_headers_on_request(link, kind):
    route = link(kind, {"dest-add-forward-headers": True, "dest-add-timestamp-header": True})
    hop = shovelled(route, {"src-queue": QUEUE, "dest-queue": QUEUE})
    before = int(time.time())
    arrived = carry_everything(route)
    assert before <= arrived["headers"].pop("x-shovelled-timestamp") <= time.time()
    assert arrived == TO_QUEUE | PROPERTIES | {"headers": HEADERS | moved_cc(route) | {"x-shovelled": [hop]}}
    earlier = {"shovel-name": "earlier"}
    assert carry(route, headers={"x-shovelled": [earlier]})["headers"]["x-shovelled"] == [hop, earlier]


def test_a_shovel_overrides_the_routing_and_the_configured_properties(link):
    ends = {"dest-exchange": EXCHANGE, "dest-exchange-key": "order.moved"}
    overrides = {"app_id": "mover", "delivery_mode": 1}
    route = link(Kind.PULL, ends | {
        "dest-queue": None, "dest-publish-properties": overrides, "dest-add-forward-headers": True})
    routing = {"exchange": EXCHANGE, "routing_key": "order.moved"}
    added = {"x-shovelled": [shovelled(route, {"src-queue": QUEUE} | ends)]}
    assert carry_everything(route) == routing | PROPERTIES | overrides | {"headers": HEADERS | {"CC": CC} | added}
    assert carry(route) == routing | overrides | {"headers": added}


def test_a_shovel_without_a_destination_keeps_the_exchange_and_routing_key(link):
    ends = {"src-exchange": EXCHANGE, "src-exchange-key": "order.#"}
    route = link(Kind.PULL, ends | {"src-queue": None, "dest-queue": None, "dest-add-forward-headers": True})
    assert carry(route) == AS_PUBLISHED | {"headers": {"x-shovelled": [shovelled(route, ends)]}}


@pytest.mark.parametrize("trusted", [False, True], ids=["default", "trust-user-id"])
def test_a_federated_exchange_records_the_hop_and_keeps_the_routing(link, trusted):
    route = link(Kind.EXCHANGE, {"trust-user-id": trusted or None})
    added = {"x-received-from": [received_from_exchange(route)]}
    headers = HEADERS | {"CC": CC} | added
    assert carry_everything(route) == AS_PUBLISHED | federated_properties(trusted) | {"headers": headers}
    assert carry(route) == AS_PUBLISHED | {"headers": added}


def test_a_federated_exchange_puts_its_hop_before_earlier_ones(link):
    route = link(Kind.EXCHANGE, {"max-hops": 2})
    arrived = carry(route, headers={"x-received-from": [EARLIER_HOP]})
    assert arrived["headers"] == {"x-received-from": [received_from_exchange(route), EARLIER_HOP]}


def test_exchanges_that_federate_each_other_return_no_message_to_its_origin(link):
    route = link(Kind.EXCHANGE, {"max-hops": 3})
    east, west = route.source[0], route.destination[0]
    upstream = {"uri": west.uri(route.vhost), "max-hops": 3}
    east.api(f"parameters/federation-upstream/{route.vhost}/back", "PUT", {"value": upstream})
    policy = {"pattern": f"^{EXCHANGE}$", "apply-to": "exchanges", "definition": {"federation-upstream": "back"}}
    east.api(f"policies/{route.vhost}/back", "PUT", policy)
    with east.connect(route.vhost) as at_east, west.connect(route.vhost) as at_west:
        channels = {"east": at_east.channel(), "west": at_west.channel()}
        for name, channel in channels.items():
            channel.confirm_delivery()
            channel.queue_declare(name, durable=True)
            channel.queue_bind(name, EXCHANGE, "both")
            channel.queue_bind(name, EXCHANGE, f"only.{name}")
        # Bindings propagate in order, so `both` is bound remotely once the later key is.
        for name, other in (("east", "west"), ("west", "east")):
            probe = functools.partial(channels[other].basic_publish, EXCHANGE, f"only.{name}", b"probe", mandatory=True)
            wait_for(f"the bindings of {name}", lambda probe=probe: probe() is None)
        arrivals = {
            name: channel.consume(name, True, inactivity_timeout=PATIENCE_SECONDS) for name, channel in channels.items()}
        assert [next(each)[2] for each in arrivals.values()] == [b"probe", b"probe"]
        # A message that came back would precede the next one from the other side.
        for origin in ("east", "west", "east"):
            channels[origin].basic_publish(EXCHANGE, "both", origin.encode())
            assert [next(each)[2] for each in arrivals.values()] == [origin.encode()] * 2


@pytest.mark.parametrize("trusted", [False, True], ids=["default", "trust-user-id"])
def test_a_federated_queue_records_the_hop_and_the_original_routing(link, trusted):
    route = link(Kind.QUEUE, {"trust-user-id": trusted or None})
    added = queue_federation_headers(route)
    headers = HEADERS | {"x-original-cc": CC} | added
    assert carry_everything(route) == TO_QUEUE | federated_properties(trusted) | {"headers": headers}
    assert carry(route) == TO_QUEUE | {"headers": added}


def test_a_federated_queue_counts_visits_and_keeps_the_first_routing(link):
    route = link(Kind.QUEUE)
    [hop] = queue_federation_headers(route)["x-received-from"]
    first = {"x-original-exchange": "first", "x-original-routing-key": "key"}
    arrived = carry(route, headers=first | {"x-received-from": [EARLIER_HOP, hop]})
    assert arrived["headers"] == first | {"x-received-from": [hop | {"visit-count": 2}, EARLIER_HOP]}
