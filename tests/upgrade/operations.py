"""What the upgrade tests do to running brokers: HTTP requests, leader moves, feature levels and filler."""
import contextlib
import json
import re
import subprocess
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote, urlencode

from messages import confirming_channel, message, publish
from nodes import Broker, call_api, until
from pika.adapters.blocking_connection import BlockingChannel
from workload import connect

# The variable that holds a broker below its highest feature level.
LEVEL_MAX = "LEVERET_CLUSTER_FEATURE_LEVEL_MAX"

# A standalone broker logs this when it raises its level.
NO_WAY_BACK = "there is no way back"

# More than the 64 MiB window of the commit log, and more than the 4 MiB of Raft log that trigger a snapshot.
FILLER_MIB, RAFT_FILLER_MIB = 80, 5

MIRRORED = {"ha-mode": "all", "ha-sync-mode": "automatic"}


def api(broker: Broker, method: str, *path: str, body: object = None, query: dict | None = None,
        login: str = "guest:guest") -> Any:
    """Calls the HTTP API with the unescaped segments of a path. Raises OSError for any failure, so that `until` retries."""
    target = "/".join(quote(segment, safe="") for segment in path) + (f"?{urlencode(query)}" if query else "")
    return call_api(broker.http, target, method, body, login)


@contextlib.contextmanager
def channel_to(broker: Broker) -> Iterator[BlockingChannel]:
    """A channel with confirms, on a connection of its own."""
    with connect(broker) as connection:
        yield confirming_channel(connection)


def is_member(broker: Broker) -> bool:
    return broker.peer_address is not None


def feature_level(broker: Broker) -> int:
    """The level at which a broker runs. 0.1.0 reports none."""
    return json.loads(broker.cluster("status", "--json")).get("feature_level", 0)


def await_level(brokers: list[Broker], level: int) -> None:
    until(lambda: all(feature_level(broker) == level for broker in brokers))


def start_as(broker: Broker, binary: str | None, level_max: int | None = None) -> None:
    """Starts a stopped broker with another binary, and with or without a hold on its feature level."""
    broker.binary = binary
    broker.environment.pop(LEVEL_MAX, None)
    if level_max is not None:
        broker.environment[LEVEL_MAX] = str(level_max)
    broker.start()


def move_leader(brokers: list[Broker], queue: str, target: Broker) -> None:
    """Makes `target` the leader of a replicated queue of any type, as soon as its replica is in sync."""
    def is_leader() -> bool:
        leaders = {api(broker, "GET", "queues", "/", queue)["node"] for broker in brokers}
        if target.name not in leaders:
            with contextlib.suppress(subprocess.CalledProcessError):
                target.ctl("-q", "transfer_queue_leader", queue, target.name)
        return leaders == {target.name}

    until(is_leader)


def fill_logs(broker: Broker, queue: str = "ha.filler") -> None:
    """Pushes everything so far out of the commit logs into chunks and checkpoints, and into a Raft snapshot.

    In a cluster a policy must mirror `queue` to all nodes."""
    with channel_to(broker) as channel:
        channel.queue_declare(queue, durable=True)
        filler = message("filler", "", queue, 1 << 20)
        for _ in range(FILLER_MIB):
            publish(channel, filler)
            channel.queue_purge(queue)
        channel.queue_delete(queue)
    for _ in range(RAFT_FILLER_MIB * 10):
        api(broker, "PUT", "global-parameters", "filler", body={"value": "f" * 110_000})
    api(broker, "DELETE", "global-parameters", "filler")


def assert_release_refuses(broker: Broker, released: str) -> None:
    """The released binary exits on the data of a stopped broker at a higher level. The broker then starts as before."""
    binary, logged = broker.binary, len(log_of(broker))
    start_as(broker, released)
    assert broker.process.wait(60) > 0, "the released broker must exit with an error"
    assert re.search("of the format is not known|supports levels up to", log_of(broker)[logged:])
    start_as(broker, binary)
    broker.await_service()


def log_of(broker: Broker) -> str:
    return broker.log.read_text()
