"""Data directories that a release wrote open with this build, with the same definitions and messages."""
import copy
import fcntl
import itertools
import json
import socket
import tempfile
from pathlib import Path

import pika
import pytest
from archive import FIXTURES, PEER_ADDRESSES, unpack
from brokers import Broker, supported_level
from messages import assert_queue_holds, confirming_channel, contains, message, publish
from nodes import BINARY, curl, running, until
from operations import NO_WAY_BACK, api, await_level, fill_logs, log_of
from probe import TIMER_WAIT_SECONDS, is_due_soon
from probes import Probes
from workload import connect, leader_when_in_sync, queue_info, transfer_leader

# The older forms of a link's owner, a federation exchange and an ASCII pattern, which no client may see.
STORED_FORMS = ("leveret-owner", "x-leveret-exchange-type", "(?#ascii")

# The feature level at which a standalone broker of each release runs.
STANDALONE_LEVELS = {"0.1.0": 0, "0.2.0": 0, "0.3.0": 2, "0.4.0": 3}

# The cases that are not long. Those of the earlier releases test the rise of the feature level.
SHORT_CASES = (
    "0.1.0/cluster-stopped", "0.2.0/standalone-stopped-restarted", "0.3.0/standalone-killed", "0.4.0/cluster-killed-restarted")

# The archives that are also checked without restarts, which is much shorter.
WITHOUT_RESTARTS = ("0.1.0/standalone-killed", "0.1.0/cluster-stopped", "0.2.0/cluster-killed", "0.3.0/standalone-killed")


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


def lasting(definitions):
    """Leaves out the internal exchanges of federation links, which a link replaces whenever it connects.

    Also leaves out the expiry of MQTT's queues, which follows the broker's limit on sessions."""
    purposes = {each["name"]: each.get("arguments") or {} for each in definitions["exchanges"]}

    def is_internal(name):
        return name.startswith("federation: ") or "x-internal-purpose" in purposes.get(name, {})

    exchanges = [each for each in definitions["exchanges"] if not is_internal(each["name"])]
    bindings = [each for each in definitions["bindings"] if not is_internal(each["destination"])]
    queues = copy.deepcopy(definitions["queues"])
    for queue in queues:
        if queue["name"].startswith("mqtt-subscription-"):
            queue["arguments"].pop("x-expires", None)
    return {**definitions, "exchanges": exchanges, "bindings": bindings, "queues": queues}


def check_definitions(broker, expected):
    actual, expected = curl(broker.http, "definitions"), lasting(expected)
    assert [form for form in STORED_FORMS if form in json.dumps(actual)] == []
    actual = lasting(actual)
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
    if is_due_soon(timed["due"]):
        until(lambda: queue_info(broker, timed["target"])["messages"], TIMER_WAIT_SECONDS)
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


def restart(brokers, killed):
    for broker in brokers:
        (broker.process.kill if killed else broker.process.terminate)()
    assert {broker.process.wait(120) for broker in brokers} == {-9 if killed else 0}
    for broker in brokers:
        broker.start()
    for broker in brokers:
        broker.await_service()


def rewrite_and_restart(brokers, killed):
    """Restarts at the new level with the release's bytes, and again once checkpoints and a Raft snapshot have replaced them.

    One restart is clean and the other follows a kill; `killed` says how the release's brokers ended."""
    # Without it, federation links depend on the cluster name that is stored with their upstreams.
    api(brokers[0], "DELETE", "global-parameters", "cluster_name")
    definitions = curl(brokers[0].http, "definitions")
    restart(brokers, not killed)
    fill_logs(brokers[0])
    restart(brokers, killed)
    for broker in brokers:
        check_definitions(broker, definitions)


def check_level(brokers, release):
    """The level rises to that of this build. A standalone broker says so, unless the release had the same."""
    level = supported_level(BINARY)
    await_level(brokers, level)
    if len(brokers) == 1:
        assert log_of(brokers[0]).count(NO_WAY_BACK) == (STANDALONE_LEVELS[release] < level)


def check_probes(brokers, manifest, prefix):
    if prefix in manifest.get("probes", {}):
        probes = Probes(prefix, manifest["probes"][prefix])
        # The release's leaders were on the last broker.
        if len(brokers) > 1:
            probes.move_leaders(brokers, brokers[1])
        probes.check(brokers[0])


def check_messages(brokers, manifest):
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


def cases():
    """Every archive with restarts, and some also without. One that is missing fails."""
    for version, shape, end in itertools.product(STANDALONE_LEVELS, ("cluster", "standalone"), ("killed", "stopped")):
        name = f"{version}/{shape}-{end}"
        archive = FIXTURES / f"{name}.tar.xz"
        for restarts in (True, False) if name in WITHOUT_RESTARTS else (True,):
            case = f"{name}-restarted" if restarts else name
            yield pytest.param(archive, restarts, id=case, marks=() if case in SHORT_CASES else pytest.mark.long)


@pytest.mark.parametrize(("archive", "restarts"), list(cases()))
def test_released_data_opens_with_its_definitions_and_messages(archive, restarts, request):
    # Not `tmp_path`, which pytest keeps: the commit logs take hundreds of megabytes.
    with tempfile.TemporaryDirectory() as name:
        manifest = unpack(archive, Path(name))
        addresses = request.getfixturevalue("peer_addresses") if manifest["brokers"] > 1 else [None]
        with running([Broker(Path(name), number, address) for number, address in enumerate(addresses, 1)]) as brokers:
            for broker in brokers:
                check_definitions(broker, manifest["definitions"])
            check_level(brokers, archive.parent.name)
            check_probes(brokers, manifest, "opened")
            if restarts:
                rewrite_and_restart(brokers, "killed" in archive.name)
                check_probes(brokers, manifest, "restarted")
            check_messages(brokers, manifest)
