"""A cluster of the released version is upgraded and rolled back, node by node and under confirmed load.

If this build has a higher feature level, that is held at first, and the cluster is then upgraded for good.
LEVERET_RELEASED_BIN names the released broker, LEVERET_BIN this build."""
import os
import time

import pika
from brokers import Broker, supported_level
from messages import assert_queue_holds, confirming_channel, message, publish
from nodes import BINARY, curl, form_cluster, free_port, running, until
from operations import (
    MIRRORED,
    assert_release_refuses,
    await_level,
    channel_to,
    feature_level,
    fill_logs,
    start_as,
)
from probe import deliveries
from probes import Probes
from topology_probes import TransientFederationExchanges
from workload import (
    Flow,
    Workload,
    connect,
    leader_when_in_sync,
    queue_info,
    transfer_leader,
)

DEAD_LETTERS = "ha.rejected"
WORK_QUEUES = {"ha.work": {}, "quorum": {"x-queue-type": "quorum"}, "unmirrored": {}}

# Its quorum queue has two members, so neither of their nodes could be stopped.
OMITTED_PROBES = ("replica-targets",)


def declare(node, queue, arguments):
    with connect(node) as connection:
        connection.channel().queue_declare(queue, durable=True, arguments=arguments)


def mirror(node, name, pattern):
    curl(node.http, f"policies/%2F/{name}", "PUT", {"pattern": pattern, "apply-to": "queues", "definition": MIRRORED})


def await_replicas(nodes, workload):
    """Waits as docs/reference/upgrading.md asks before a node is stopped."""
    for queue in "ha.work", DEAD_LETTERS:
        leader_when_in_sync(nodes, queue)
    if all(node.binary == BINARY for node in nodes):
        until(lambda: all(node.can_be_missed() for node in nodes), 200)
        return
    try:
        until(lambda: all(node.can_be_missed() for node in nodes), 10)
    except AssertionError:
        # The release is built without optimisation, so on a busy machine it is a slow follower beside this build.
        # Such a follower rejoins only after it has kept up for as long as 80 s.
        with workload.suspended():
            until(lambda: all(node.can_be_missed() for node in nodes), 200)


def restart(nodes, node, workload, binary, level_max=None):
    await_replicas(nodes, workload)
    node.stop()
    start_as(node, binary, level_max)
    node.await_service()
    workload.await_progress()


def fill_backlog(node, queue):
    """Declares a queue on `node` with several priorities, large messages and gaps left by acks. Returns its contents."""
    declare(node, queue, {"x-max-priority": 2, "x-message-deduplication": True})
    backlog = [
        message(f"{queue}/{n}", "", queue, 50_000 if n % 10 == 0 else 40, {"x-deduplication-header": n}, priority=n % 3)
        for n in range(40)]
    with connect(node) as connection:
        channel = confirming_channel(connection)
        for described in backlog:
            publish(channel, described)
        tags = [channel.basic_get(queue)[0].delivery_tag for _ in range(3)]
        channel.basic_ack(tags[0])
        channel.basic_ack(tags[2])
    backlog.sort(key=lambda each: -each["properties"]["priority"])
    return [backlog[1], *backlog[3:]]


def check_sync(nodes, source, target, queue):
    """A queue on `source` gets mirrors. The replica on `target`, which runs the other version, then leads and is read."""
    backlog = fill_backlog(source, queue)
    assert queue_info(source, queue)["node"] == source.name
    mirror(source, queue, f"^{queue}$")
    assert leader_when_in_sync(nodes, queue) is source
    transfer_leader(nodes, queue, target)
    assert_queue_holds(target, queue, backlog)


def check_direct_reply(requester, responder):
    with channel_to(requester) as asking, channel_to(responder) as answering:
        queue = answering.queue_declare("", exclusive=True).method.queue
        replies = []
        asking.basic_consume("amq.rabbitmq.reply-to", lambda *delivery: replies.append(delivery[3]), auto_ack=True)
        asking.basic_publish("", queue, b"", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"), mandatory=True)
        address = next(deliveries(answering, queue))[1].reply_to
        answering.queue_declare(address, passive=True)
        answering.basic_publish("", address, b"reply")
        until(lambda: asking.connection.process_data_events() or replies)
        assert replies == [b"reply"]


def check_mixed_versions(nodes, source, target, prefix):
    """Data is written through both versions to queues on `source`, and read from `target`, which runs the other."""
    probes, transient = Probes.define(prefix, source, OMITTED_PROBES), TransientFederationExchanges(prefix, [])
    probes.add(target, "through-follower")
    # The first round reaches some replicas in a snapshot, and the second in log entries.
    probes.resync(target)
    probes.add(source, "through-leader")
    probes.move_leaders(nodes, target)
    probes.check(target)
    transient.rounds.append(transient.add(source, "only", 0))
    transient.check(target)
    check_direct_reply(source, target)


class Backlog:
    """Data that is written before the nodes change their version, and read afterwards."""

    def __init__(self, nodes, prefix, checkpoints):
        self.nodes = nodes
        self.probes = Probes.define(prefix, nodes[0], OMITTED_PROBES)
        if checkpoints:
            self.probes.add(nodes[1], "checkpoint")
            fill_logs(nodes[0])
        self.probes.add(nodes[1], "window")
        self.queues = {queue: fill_backlog(nodes[0], queue) for queue in (f"ha.{prefix}", prefix)}

    def check(self):
        for queue, backlog in self.queues.items():
            assert_queue_holds(self.nodes[0], queue, backlog)
        self.probes.check(self.nodes[0])


def upgrade_for_good(nodes, workload, released, level):
    """Upgrades a cluster of the release without a hold. Its level rises with the last node, and then locks the release out."""
    # The fixtures have the release's checkpoints.
    backlog = Backlog(nodes, "upgraded", checkpoints=False)
    for node in nodes[:2]:
        restart(nodes, node, workload, BINARY)
    assert [feature_level(node) for node in nodes[:2]] == [level] * 2, "the level rose beside a node of the release"
    restart(nodes, nodes[2], workload, BINARY)
    await_level(nodes, supported_level(BINARY))
    workload.await_progress()
    check_direct_reply(nodes[0], nodes[1])

    kept = fill_backlog(nodes[0], "kept")
    await_replicas(nodes, workload)
    nodes[0].stop()
    assert_release_refuses(nodes[0], released)
    assert_queue_holds(nodes[0], "kept", kept)
    backlog.check()
    workload.await_progress()


def test_rolling_upgrade_and_rollback_lose_nothing(tmp_path):
    released, began = os.environ["LEVERET_RELEASED_BIN"], time.monotonic()

    def passed(phase):
        print(f"{time.monotonic() - began:5.1f} s: {phase}")

    nodes = [Broker(tmp_path, number, f"127.0.0.1:{free_port()}") for number in (1, 2, 3)]
    for node in nodes:
        node.binary = released
    with running(nodes):
        form_cluster(nodes)
        level = feature_level(nodes[0])
        # A build with the same level needs no hold.
        hold = level if level < supported_level(BINARY) else None
        mirror(nodes[0], "ha", r"^ha\.")
        declare(nodes[1], DEAD_LETTERS, {})
        for node, (queue, arguments) in zip(nodes, WORK_QUEUES.items()):
            declare(node, queue, {**arguments, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": DEAD_LETTERS})
        with Workload(nodes, [Flow(queue, DEAD_LETTERS, ("pika",)) for queue in WORK_QUEUES]).running() as workload:
            workload.await_progress()
            passed(f"a cluster of the release carries the load at feature level {level}")

            restart(nodes, nodes[0], workload, BINARY, level_max=hold)
            for source, target, name in (nodes[0], nodes[1], "new-to-old"), (nodes[2], nodes[0], "old-to-new"):
                check_sync(nodes, source, target, name)
                if level > 0:
                    check_mixed_versions(nodes, source, target, name)
            passed("mixed versions exchange data in both directions")
            for node in nodes[1:]:
                restart(nodes, node, workload, BINARY, level_max=hold)
            backlog = Backlog(nodes, "rolled-back", checkpoints=True)
            assert [feature_level(node) for node in nodes] == [level] * 3
            passed(f"rolling upgrade; the feature level stays at {level}")

            for node in nodes:
                restart(nodes, node, workload, released)
            backlog.check()
            passed("rolling rollback")

            if hold is not None:
                upgrade_for_good(nodes, workload, released, level)
                passed(f"rolling upgrade to level {supported_level(BINARY)}; the release refuses the data, which stays whole")
            workload.finish()
            passed("nothing confirmed or rejected is lost")
