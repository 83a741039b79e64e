"""One probe of each kind, for all the data that the feature levels from 1 on added or store in an older form."""
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from amqp10_probes import Amqp10Messages
from brokers import Broker
from change_probes import QueueChanges
from mqtt_probes import (
    MqttQos2,
    MqttRetained,
    MqttRetainedProgress,
    MqttSendIds,
    MqttSessions,
    MqttWills,
)
from operations import api, feature_level, move_leader
from operator_probes import (
    DeduplicationKeys,
    Pauses,
    ReplicaTargets,
    ShovelProgress,
    Timeline,
)
from probe import Probe
from queue_probes import Groups, Reasons, Streams
from service_bus_probes import (
    ServiceBusAccess,
    ServiceBusQueues,
    ServiceBusSchedules,
    ServiceBusSessions,
    ServiceBusTopics,
)
from stream_probes import PublisherSequences, StreamEntries, StreamOffsets, SuperStreams
from topology_probes import FederationExchanges, Links, Patterns

# A fixture's manifest names the probes by these keys.
KINDS: dict[str, type[Probe]] = {
    "reasons": Reasons,
    "streams": Streams,
    "groups": Groups,
    "federation-exchanges": FederationExchanges,
    "links": Links,
    "patterns": Patterns,
    "mqtt-sessions": MqttSessions,
    "mqtt-qos2": MqttQos2,
    "mqtt-retained": MqttRetained,
    "mqtt-wills": MqttWills,
    "amqp10-messages": Amqp10Messages,
    "service-bus-queues": ServiceBusQueues,
    "service-bus-sessions": ServiceBusSessions,
    "service-bus-topics": ServiceBusTopics,
    "pauses": Pauses,
    "timeline": Timeline,
    "deduplication-keys": DeduplicationKeys,
    "shovel-progress": ShovelProgress,
    "replica-targets": ReplicaTargets,
    "queue-changes": QueueChanges,
    "stream-entries": StreamEntries,
    "publisher-sequences": PublisherSequences,
    "stream-offsets": StreamOffsets,
    "super-streams": SuperStreams,
    "mqtt-send-ids": MqttSendIds,
    "mqtt-retained-progress": MqttRetainedProgress,
    "service-bus-schedules": ServiceBusSchedules,
    "service-bus-access": ServiceBusAccess,
}

RESYNC_VERBS = {"quorum": ("delete_member", "add_member"), "stream": ("delete_replica", "add_replica")}


class Probes:
    """A set of probes whose names begin with `prefix`. `rounds` is its part of a manifest."""

    def __init__(self, prefix: str, rounds: dict[str, list[dict]]) -> None:
        self.rounds = rounds
        self.probes = [KINDS[kind](prefix, of_kind) for kind, of_kind in rounds.items()]

    @classmethod
    def define(cls, prefix: str, broker: Broker, omitted: tuple[str, ...] = (), least_level: int = 0) -> "Probes":
        """A new set of the kinds that the feature level of `broker` allows. That broker leads their queues."""
        level = max(feature_level(broker), least_level)
        probes = cls(prefix, {kind: [] for kind, probe in KINDS.items() if probe.level <= level and kind not in omitted})
        probes.run(lambda probe: probe.define(broker))
        return probes

    def add(self, broker: Broker, name: str, delay_ms: int = 1000) -> None:
        self.run(lambda probe: probe.rounds.append(probe.add(broker, name, delay_ms)))

    def resync(self, target: Broker) -> None:
        """Replaces the replicas of quorum queues and streams on `target`, which then gets their state in snapshots."""
        def replace(probe: Probe) -> None:
            for queue in probe.replicated_queues():
                info = api(target, "GET", "queues", "/", queue)
                # A round's own queue is led by the broker that has declared it.
                if info["node"] != target.name:
                    for verb in RESYNC_VERBS.get(info["type"], ()):
                        target.ctl("-q", verb, queue, target.name)

        self.run(replace)

    def move_leaders(self, brokers: list[Broker], target: Broker) -> None:
        """Lets the replicas on `target` lead, so that the checks read their state."""
        def move(probe: Probe) -> None:
            for queue in probe.replicated_queues():
                move_leader(brokers, queue, target)

        self.run(move)

    def check(self, broker: Broker) -> None:
        self.run(lambda probe: probe.check(broker))

    def run(self, step: Callable[[Probe], None]) -> None:
        """Runs a step of all probes side by side, because they mostly wait. Raises the first failure."""
        with ThreadPoolExecutor(len(KINDS)) as pool:
            list(pool.map(step, self.probes))
