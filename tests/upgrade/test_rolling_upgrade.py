"""A cluster of the released version is upgraded, rolled back and upgraded again, node by node and under confirmed load.

LEVERET_RELEASED_BIN names the released broker, LEVERET_BIN this build."""
import json
import os
import time
from pathlib import Path

from messages import assert_queue_holds, confirming_channel, message, publish
from nodes import BINARY, Broker, curl, form_cluster, free_port, running, until
from workload import (
    Flow,
    Workload,
    connect,
    leader_when_in_sync,
    queue_info,
    transfer_leader,
)

LEVEL_MAX = "LEVERET_CLUSTER_FEATURE_LEVEL_MAX"
MIRRORED = {"ha-mode": "all", "ha-sync-mode": "automatic"}
DEAD_LETTERS = "ha.rejected"
WORK_QUEUES = {"ha.work": {}, "quorum": {"x-queue-type": "quorum"}, "unmirrored": {}}


def declare(node, queue, arguments):
    with connect(node) as connection:
        connection.channel().queue_declare(queue, durable=True, arguments=arguments)


def mirror(node, name, pattern):
    curl(node.http, f"policies/%2F/{name}", "PUT", {"pattern": pattern, "apply-to": "queues", "definition": MIRRORED})


def feature_level(node):
    return json.loads(node.cluster("status", "--json"))["feature_level"]


def await_replicas(nodes):
    """Waits as docs/cluster.md asks before a node is stopped."""
    for queue in "ha.work", DEAD_LETTERS:
        leader_when_in_sync(nodes, queue)
    until(lambda: all(node.can_be_missed() for node in nodes))


def restart(nodes, node, workload, binary, level_max=None):
    await_replicas(nodes)
    node.stop()
    node.binary = binary
    node.environment.pop(LEVEL_MAX, None)
    if level_max is not None:
        node.environment[LEVEL_MAX] = str(level_max)
    node.start()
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


def check_release_refuses_data(nodes, node, released):
    """The released broker exits on data of a higher level, and leaves it intact for this build."""
    backlog = fill_backlog(node, "kept")
    await_replicas(nodes)
    node.stop()
    node.binary = released
    node.start()
    assert node.process.wait(60) > 0, "the released broker must exit with an error"
    assert "of the format is not known" in Path(node.log.name).read_text()
    node.binary = BINARY
    node.start()
    node.await_service()
    assert_queue_holds(node, "kept", backlog)


def test_rolling_upgrade_and_rollback_lose_nothing(tmp_path):
    released, began = os.environ["LEVERET_RELEASED_BIN"], time.monotonic()

    def passed(phase):
        print(f"{time.monotonic() - began:5.1f} s: {phase}")

    nodes = [Broker(tmp_path, number, f"127.0.0.1:{free_port()}") for number in (1, 2, 3)]
    for node in nodes:
        node.binary = released
    with running(nodes):
        form_cluster(nodes)
        mirror(nodes[0], "ha", r"^ha\.")
        declare(nodes[1], DEAD_LETTERS, {})
        for node, (queue, arguments) in zip(nodes, WORK_QUEUES.items()):
            declare(node, queue, {**arguments, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": DEAD_LETTERS})
        with Workload(nodes, [Flow(queue, DEAD_LETTERS, ("pika",)) for queue in WORK_QUEUES]).running() as workload:
            workload.await_progress()
            passed("a cluster of the release carries the load")

            restart(nodes, nodes[0], workload, BINARY, level_max=0)
            check_sync(nodes, nodes[0], nodes[1], "new-to-old")
            check_sync(nodes, nodes[2], nodes[0], "old-to-new")
            passed("replica sync in both directions")
            for node in nodes[1:]:
                restart(nodes, node, workload, BINARY, level_max=0)
            # Written while every node runs this build, and read after the rollback.
            backlogs = {queue: fill_backlog(nodes[0], queue) for queue in ("ha.backlog", "backlog")}
            assert [feature_level(node) for node in nodes] == [0, 0, 0]
            passed("rolling upgrade with the feature level held at 0")

            for node in nodes:
                restart(nodes, node, workload, released)
            for queue, backlog in backlogs.items():
                assert_queue_holds(nodes[0], queue, backlog)
            passed("rolling rollback")

            for node in nodes[:2]:
                restart(nodes, node, workload, BINARY)
            assert [feature_level(node) for node in nodes[:2]] == [0, 0], "the level rose beside a node of the release"
            restart(nodes, nodes[2], workload, BINARY)
            until(lambda: all(feature_level(node) > 0 for node in nodes))
            workload.await_progress()
            passed("rolling upgrade; the feature level has risen")

            check_release_refuses_data(nodes, nodes[0], released)
            workload.await_progress()
            passed("the release refuses the upgraded data")
            workload.finish()
            passed("nothing confirmed or rejected is lost")
