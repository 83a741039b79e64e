"""Runs the commands of the guide to a migration without downtime, under confirmed load."""

import contextlib
import re
import shlex
from pathlib import Path

import pytest
from brokers import RabbitMQ, wait_for
from clients import Consumer, Publisher, ledger_of

GUIDE = Path(__file__).parents[2] / "docs" / "guide" / "switch-live.md"
EXCHANGE, ROUTING_KEY = "shop", "order.placed"
MIRRORING = {"ha-mode": "all", "ha-sync-mode": "automatic"}
NUMBERS_PER_PUBLISHER = 1_000_000
MESSAGES_PER_PHASE = 100


class Guide:
    """The guide's shell blocks, with the addresses of the test's brokers."""

    def __init__(self, old, new):
        self.old, self.new = old, new
        sections = (section.split("\n", 1) for section in GUIDE.read_text().split("\n## ")[1:])
        self.blocks = {title: re.findall(r"```sh no-run\n(.*?)```", text, re.DOTALL) for title, text in sections}

    def run(self, block):
        """Runs a block and returns its output."""
        for port, actual in ((15672, self.old.http), (5672, self.old.amqp)):
            block = block.replace(f"@old:{port}", f"@127.0.0.1:{actual}")
        assert "@old" not in block
        variables = [f"{name}={value}" for name, value in self.old.environment.items()]
        rabbitmqctl = shlex.join(["env", "-i", *variables, *self.old.ctl_command()])
        leveret = f"LEVERET_DATA_DIR={shlex.quote(str(self.new.data))} {shlex.quote(self.new.binary)}"
        functions = f'rabbitmqctl() {{ {rabbitmqctl} "$@"; }}\nleveret() {{ {leveret} "$@"; }}\n'
        script = self.new.folder / "block.sh"
        script.write_text(functions + block)
        return self.new.run("bash", "-e", str(script))

    def rows(self, block):
        """Runs a listing, and returns its rows without the header."""
        return [line.split("\t") for line in self.run(block).splitlines() if "\t" in line][1:]


class Applications:
    """The publishers and consumers of the queue `orders`. The queue `audit` gets a copy of each message."""

    def __init__(self, cleanup):
        self.cleanup = cleanup
        self.publishers, self.active, self.consumers = [], [], []

    def start(self, client):
        self.cleanup.callback(client.stop)
        client.start()
        return client

    def publish_to(self, nodes):
        publisher = Publisher(nodes, "/", EXCHANGE, ROUTING_KEY)
        publisher.n_published = len(self.publishers) * NUMBERS_PER_PUBLISHER
        self.publishers.append(publisher)
        self.active.append(publisher)
        return self.start(publisher)

    def consume_from(self, nodes):
        self.consumers.append(Consumer(nodes, "/", "orders"))
        consumer = self.start(self.consumers[-1])
        wait_for("the consumer to subscribe", lambda: consumer.channel)
        return consumer

    def stop_publisher(self, publisher):
        self.active.remove(publisher)
        publisher.finish()

    def wait_for(self, what, condition):
        """Waits while the publishers keep publishing."""
        def reached():
            for publisher in self.active:
                publisher.keep_publishing()
            return condition()

        return wait_for(what, reached)

    def await_traffic(self, publisher, consumer):
        """Waits until further messages of the publisher have reached the consumer."""
        first = len(publisher.confirmed)
        self.wait_for("messages to arrive", lambda: MESSAGES_PER_PHASE <= sum(
            number in consumer.arrivals for number in publisher.confirmed[first:]))

    def check(self, consumers):
        """Asserts that these consumers together receive every confirmed message intact."""
        queue = consumers[0].queue
        wait_for("every confirmed message", lambda: not ledger_of(queue, self.publishers, consumers).missing())
        ledger_of(queue, self.publishers, consumers).check()


def set_up(old):
    """Creates the deployment that the guide's examples assume."""
    node = old[0]
    node.api("users/admin", "PUT", {"password": "PASSWORD", "tags": "administrator"})
    node.api("permissions/%2F/admin", "PUT", {"configure": ".*", "write": ".*", "read": ".*"})
    node.api("policies/%2F/ha", "PUT", {"pattern": "^orders", "definition": MIRRORING})
    with node.connect() as connection:
        channel = connection.channel()
        channel.exchange_declare(EXCHANGE, "topic", durable=True)
        for queue in ("orders", "audit"):
            channel.queue_declare(queue, durable=True)
            channel.queue_bind(queue, EXCHANGE, "order.*")
    if isinstance(node, RabbitMQ):
        wait_for("the mirror to be in sync", lambda: node.api("queues/%2F/orders").get("synchronised_slave_nodes"))


def n_ready(node, queue):
    with node.connect() as connection:
        return connection.channel().queue_declare(queue, passive=True).method.message_count


def federate(guide, applications):
    upstream, policies, status = guide.blocks["1. Federate the queues"]
    for block in (upstream, policies):
        applications.wait_for("the commands", lambda block=block: guide.run(block) is not None)
    applications.wait_for("both links to run", lambda: guide.run(status).count(",status => running") == 2)
    assert guide.new.api("queues/%2F/orders")["effective_policy_definition"].items() >= MIRRORING.items()
    assert n_ready(guide.new, "orders") == n_ready(guide.new, "audit") == 0


def move_consumer(guide, applications, publisher, old_consumer):
    consumer = applications.consume_from([guide.new])
    old_consumer.stop()
    applications.await_traffic(publisher, consumer)
    [listing] = guide.blocks["2. Move the consumers"]
    applications.wait_for("only the link to consume", lambda: guide.rows(listing) == [["orders", "federation-link-old"]])
    return consumer


@pytest.fixture
def applications(brokers):
    return Applications(brokers.cleanup.enter_context(contextlib.ExitStack()))


def start_old(brokers, product):
    old = brokers.rabbitmq_cluster(3, 2) if product == "rabbitmq-3" else [brokers.leveret()]
    set_up(old)
    return old


@pytest.mark.parametrize("product", ["leveret", "rabbitmq-3"])
def test_migration_loses_no_confirmed_message(brokers, applications, product):
    old = start_old(brokers, product)
    new = brokers.leveret()
    guide = Guide(old[0], new)
    old_publisher, old_consumer = applications.publish_to(old), applications.consume_from(old)
    applications.await_traffic(old_publisher, old_consumer)
    federate(guide, applications)
    consumer = move_consumer(guide, applications, old_publisher, old_consumer)

    publisher = applications.publish_to([new])
    applications.await_traffic(publisher, consumer)
    applications.stop_publisher(old_publisher)
    [listing] = guide.blocks["3. Move the publishers"]
    applications.wait_for("only the link to be connected", lambda: {row[0] for row in guide.rows(listing)} == {"migration"})

    drain, listing, removal = guide.blocks["4. Remove the link"]
    guide.run(drain)
    applications.wait_for("the old queues to empty", lambda: dict(guide.rows(listing)) == {"orders": "0", "audit": "0"})
    guide.run(removal)
    applications.wait_for("the links to end", lambda: not new.api("federation-links") and not new.api("shovels"))
    assert new.api("queues/%2F/orders")["policy"] == "ha"
    for node in old:
        node.kill()

    applications.await_traffic(publisher, consumer)
    applications.stop_publisher(publisher)
    applications.check(applications.consumers)
    applications.check([applications.start(Consumer([new], "/", "audit"))])


def test_going_back_returns_the_messages_of_the_new_broker(brokers, applications):
    old = start_old(brokers, "leveret")
    new = brokers.leveret()
    guide = Guide(old[0], new)
    publisher, old_consumer = applications.publish_to(old), applications.consume_from(old)
    federate(guide, applications)
    move_consumer(guide, applications, publisher, old_consumer).stop()
    moved_publisher = applications.publish_to([new])
    applications.wait_for("a backlog", lambda: len(moved_publisher.confirmed) >= MESSAGES_PER_PHASE)
    applications.stop_publisher(moved_publisher)

    consumer = applications.consume_from(old)
    guide.run(guide.blocks["4. Remove the link"][-1])
    guide.run(*guide.blocks["Going back"])
    applications.await_traffic(publisher, consumer)
    applications.stop_publisher(publisher)
    applications.check(applications.consumers)
