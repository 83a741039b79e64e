"""Publishers with deduplication and groups with stored offsets, on brokers of the tests' own."""
import contextlib
import itertools
import json
import subprocess
import sys

import pika
from nodes import Broker, curl, free_port, running, running_cluster, until

SUPER_STREAM = "orders"
PARTITIONS = [f"{SUPER_STREAM}-{number}" for number in range(3)]

COMMANDS = {
    "rstream": [sys.executable, "program.py", "rstream"],
    "js": ["node", "program.js"],
    "pika": [sys.executable, "program.py", "pika"],
}

# Each client has a group of its own name.
GROUPS = list(COMMANDS)

# The number of confirmed messages that a restarted publisher sends again.
OVERLAP = 10


class StreamBroker(Broker):
    def __init__(self, folder, number, peer_address=None, **environment):
        self.stream = free_port()
        super().__init__(folder, number, peer_address, LEVERET_STREAM_LISTEN=f"127.0.0.1:{self.stream}", **environment)

    def create_super_stream(self):
        """Makes this node the leader of all partitions."""
        request = {"partitions": len(PARTITIONS), "arguments": {"queue-leader-locator": "client-local"}}
        curl(self.http, f"stream/super-streams/%2F/{SUPER_STREAM}", "PUT", request)

    def state(self, stream):
        return curl(self.http, f"leveret/streams/%2F/{stream}")

    def stored_offsets(self):
        """Returns the offsets by group and partition. They are durable."""
        return {(group["name"], stream): group["offset"] for stream in PARTITIONS for group in self.state(stream)["groups"]}

    def has_shared_out(self):
        """Whether each partition's own member is active in every group."""
        groups = [group for stream in PARTITIONS for group in self.state(stream)["groups"]]
        return all(group["members"][group["partition_index"] % len(group["members"])]["state"] == "active" for group in groups)

    def has_no_lag(self):
        return all(group["lag"] == 0 for stream in PARTITIONS for group in self.state(stream)["groups"])

    def read(self, stream):
        """Returns all bodies of a stream."""
        n_messages, bodies = self.state(stream)["next_offset"], []
        with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.amqp)) as connection:
            channel = connection.channel()
            channel.basic_qos(prefetch_count=1000)
            deliveries = channel.consume(stream, arguments={"x-stream-offset": "first"}, inactivity_timeout=60)
            for method, _, body in itertools.islice(deliveries, n_messages):
                bodies.append(body.decode())
                channel.basic_ack(method.delivery_tag)
        return bodies


class Programs(contextlib.ExitStack):
    """The clients' processes. All append to one file, which therefore orders their events."""

    def __init__(self, folder):
        super().__init__()
        self.journal = folder / "journal"
        self.processes = {}

    def start(self, client, role, broker, name, *arguments):
        port = broker.amqp if client == "pika" else broker.stream
        with self.journal.open("a") as journal:
            self.processes[name] = subprocess.Popen([*COMMANDS[client], role, str(port), name, *arguments], stdout=journal)
        self.callback(self.kill, name)

    def start_member(self, client, broker, name, group):
        self.start(client, "consume", broker, name, group, SUPER_STREAM, *PARTITIONS)

    def kill(self, name):
        self.processes[name].kill()
        self.processes[name].wait()

    def events(self, field, **values):
        """Returns the events that have a field, and these values in others."""
        complete_lines = self.journal.read_text().split("\n")[:-1]
        return [event for event in map(json.loads, complete_lines) if field in event and values.items() <= event.items()]

    def confirmed(self, name):
        return max((event["confirmed"] for event in self.events("confirmed", program=name)), default=0)

    def await_confirms(self, names, n_more):
        goals = {name: self.confirmed(name) + n_more for name in names}
        until(lambda: all(self.confirmed(name) >= goal for name, goal in goals.items()))


def test_a_group_continues_with_another_client(tmp_path):
    with running([StreamBroker(tmp_path, 1)]) as (broker,), Programs(tmp_path) as programs:
        broker.create_super_stream()
        for client in ("rstream", "pika", "js"):
            for key in range(len(PARTITIONS)):
                message = {"routing_key": str(key), "payload": client, "payload_encoding": "string", "properties": {}}
                curl(broker.http, f"exchanges/%2F/{SUPER_STREAM}/publish", "POST", message)
            programs.start_member(client, broker, client, "billing")
            until(lambda client=client: programs.events("subscribed", program=client) and broker.has_no_lag())
            programs.kill(client)
        for stream in PARTITIONS:
            received = [(event["program"], event["body"]) for event in programs.events("body", stream=stream)]
            assert received == [(client, client) for client in ("rstream", "pika", "js")]


def test_leader_kill_loses_and_duplicates_nothing_and_groups_go_on(tmp_path):
    # A publisher's name is the key of its messages. That ending in 0 starts on the leader.
    partition_of = dict(zip(["rstream-key-0", "js-key-0", "rstream-key-1", "js-key-1"], itertools.cycle(PARTITIONS)))
    with running_cluster(tmp_path, StreamBroker) as nodes, Programs(tmp_path) as programs:
        leader, survivor, _ = nodes

        def start_publisher(name, broker, first_id):
            programs.start(name.split("-")[0], "publish", broker, name, partition_of[name], str(first_id))

        leader.create_super_stream()
        for stream in PARTITIONS:
            assert curl(leader.http, f"queues/%2F/{stream}")["leader"] == leader.name
        for number, node in enumerate(nodes):
            for group in GROUPS:
                programs.start_member(group, node, f"{group}-member-{number}", group)
            until(lambda: len(programs.events("subscribed")) == len(programs.processes))
        until(leader.has_shared_out)
        for name in partition_of:
            start_publisher(name, nodes[int(name[-1])], 1)
        programs.await_confirms(partition_of, 2 * OVERLAP)
        until(lambda: leader.can_be_missed() and None not in leader.stored_offsets().values())
        stored = leader.stored_offsets()
        assert len(stored) == len(GROUPS) * len(PARTITIONS)

        leader.kill()
        for name in ("rstream-key-0", "js-key-0"):
            programs.processes[name].wait(60)
            confirmed = programs.confirmed(name)
            start_publisher(name, survivor, confirmed - OVERLAP + 1)
            until(lambda name=name: len(programs.events("sequence", program=name)) == 2)
            assert programs.events("sequence", program=name)[1]["sequence"] >= confirmed
        programs.await_confirms(partition_of, 2 * OVERLAP)
        recovered = until(survivor.stored_offsets)
        assert all(recovered[key] >= offset for key, offset in stored.items())
        # The publishers go on until the partitions have moved.
        until(lambda: all(is_taken_over(programs.events("body", group=group, stream=stream)) for group, stream in stored), 90)

        ended = {name for name, process in programs.processes.items() if process.poll() is not None}
        assert ended == {f"{group}-member-0" for group in GROUPS}
        for name in partition_of:
            programs.kill(name)
        until(lambda: not curl(survivor.http, "stream/publishers") and survivor.has_no_lag())
        contents = {stream: survivor.read(stream) for stream in PARTITIONS}
        until(survivor.has_no_lag)
        for name, stream in partition_of.items():
            ids = [int(body.split()[1]) for body in contents[stream] if body.split()[0] == name]
            assert ids == list(range(1, len(ids) + 1)) and len(ids) >= programs.confirmed(name), name
        for (group, stream), offset in stored.items():
            check_turns(programs.events("body", group=group, stream=stream), contents[stream], offset)


def is_taken_over(events):
    """With three partitions, each has another member once the first of three has left."""
    return events[-1]["program"] != events[0]["program"]


def check_turns(events, bodies, stored_offset):
    """Checks one group on one partition, whose offset was stored before the kill."""
    turns = [list(turn) for _, turn in itertools.groupby(events, lambda event: event["program"])]
    assert len(turns) == 2, f"the members alternate: {[turn[0] for turn in turns]}"
    first, second = ([event["offset"] for event in turn] for turn in turns)
    assert first == list(range(len(first))), turns[0][0]
    assert second[:len(bodies) - second[0]] == list(range(second[0], len(bodies))), turns[1][0]
    if turns[0][0]["program"].endswith("-member-0"):
        assert stored_offset < second[0] <= len(first), turns[1][0]
    else:
        assert second[0] == len(first), turns[1][0]
    assert all(event["body"] == bodies[event["offset"]] for event in events if event["offset"] < len(bodies))
