"""Data directories that a release wrote open with this build, with the same definitions and messages."""
import fcntl
import socket
import tempfile
import time
from pathlib import Path

import pika
import pytest
from archive import FIXTURES, PEER_ADDRESSES, unpack
from messages import assert_queue_holds, confirming_channel, contains, message, publish
from nodes import Broker, curl, running, until
from workload import connect, leader_when_in_sync, queue_info, transfer_leader

# A timer that runs out this soon may do so during the test, so the test waits for it.
TIMER_MARGIN_SECONDS = 120


@pytest.fixture
def peer_addresses():
    """The fixed addresses of the cluster fixtures, for one test run on this machine at a time."""
    with open(Path(tempfile.gettempdir()) / "leveret-upgrade-fixtures.lock", "a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for address in PEER_ADDRESSES:
            # Fails if another program listens there, which the nodes would otherwise dial.
            host, port = address.split(":")
            socket.create_server((host, int(port))).close()
        yield PEER_ADDRESSES


def check_definitions(broker, expected):
    actual = curl(broker.http, "definitions")
    for section, entries in expected.items():
        if isinstance(entries, list):
            missing = [entry for entry in entries if not any(contains(each, entry) for each in actual[section])]
            assert (missing, len(actual[section])) == ([], len(entries)), section
    login = pika.ConnectionParameters("127.0.0.1", broker.amqp, "shop", pika.PlainCredentials("alice", "wonderland"))
    with pika.BlockingConnection(login) as connection:
        connection.channel().queue_declare("alice.orders", passive=True)
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="ACCESS_REFUSED"):
            connection.channel().queue_declare("not-hers", durable=True)


def check_timed_message(broker, timed):
    if time.time() + TIMER_MARGIN_SECONDS > timed["due"]:
        until(lambda: queue_info(broker, timed["target"])["messages"], 2 * TIMER_MARGIN_SECONDS)
        in_source, in_target = [], [timed["after"]]
    else:
        in_source, in_target = [timed["before"]], []
    assert_queue_holds(broker, timed["target"], in_target)
    if timed["source"]:
        assert_queue_holds(broker, timed["source"], in_source)


def check_recent_history(broker, history):
    with connect(broker) as connection:
        channel = connection.channel()
        channel.queue_declare("latecomer", durable=True)
        channel.queue_bind("latecomer", "x-recent-history", "")
    assert_queue_holds(broker, "latecomer", history)


def publish_again(broker, manifest):
    """Each exchange gets one more message, and each deduplicating queue a duplicate, which it must drop."""
    queues = manifest["queues"]
    with connect(broker) as connection:
        channel = confirming_channel(connection)
        for exchange, targets in manifest["routes"].items():
            described = message(f"{exchange}/upgraded", exchange, manifest["routing_key"])
            publish(channel, described)
            for queue in targets:
                queues[queue].append(described)
        for queue in "deduplicating", "ha.deduplicating":
            for described in queues[queue][0], queues[queue][-1]:
                publish(channel, described)


def move_leaders(brokers):
    """Lets followers lead, so that the contents are read from their stored replicas as well."""
    for queue in "ha.classic", "ha.deduplicating":
        leader = leader_when_in_sync(brokers, queue)
        transfer_leader(brokers, queue, next(broker for broker in brokers if broker is not leader))


@pytest.mark.parametrize("archive", sorted(FIXTURES.glob("*/*.tar.xz")), ids=lambda path: f"{path.parent.name}/{path.name}")
def test_released_data_opens_with_its_definitions_and_messages(archive, request):
    # Not `tmp_path`, which pytest keeps: the commit logs take hundreds of megabytes.
    with tempfile.TemporaryDirectory() as name:
        manifest = unpack(archive, Path(name))
        addresses = request.getfixturevalue("peer_addresses") if manifest["brokers"] > 1 else [None]
        with running([Broker(Path(name), number, address) for number, address in enumerate(addresses, 1)]) as brokers:
            for broker in brokers:
                check_definitions(broker, manifest["definitions"])
            if len(brokers) > 1:
                move_leaders(brokers)
            else:
                # In a cluster the history does not survive a restart.
                check_recent_history(brokers[0], manifest["queues"]["via.x-recent-history"])
            publish_again(brokers[0], manifest)
            for queue, messages in manifest["queues"].items():
                assert_queue_holds(brokers[0], queue, messages)
            for timed in manifest["timed"]:
                check_timed_message(brokers[0], timed)
