"""One probe of each kind, for all the data that feature level 1 added or stores in an older form."""
from nodes import Broker
from operations import api, move_leader
from probe import Probe
from queue_probes import Groups, Reasons, Streams
from topology_probes import FederationExchanges, Links, Patterns

# A fixture's manifest names the probes by these keys.
KINDS: dict[str, type[Probe]] = {
    "reasons": Reasons,
    "streams": Streams,
    "groups": Groups,
    "federation-exchanges": FederationExchanges,
    "links": Links,
    "patterns": Patterns,
}

RESYNC_VERBS = {"quorum": ("delete_member", "add_member"), "stream": ("delete_replica", "add_replica")}


class Probes:
    """A set of probes whose names begin with `prefix`. `rounds` is its part of a manifest."""

    def __init__(self, prefix: str, rounds: dict[str, list[dict]]) -> None:
        self.rounds = rounds
        self.probes = [KINDS[kind](prefix, of_kind) for kind, of_kind in rounds.items()]

    @classmethod
    def define(cls, prefix: str, broker: Broker) -> "Probes":
        """A new set, whose queues `broker` leads."""
        probes = cls(prefix, {kind: [] for kind in KINDS})
        for probe in probes.probes:
            probe.define(broker)
        return probes

    def add(self, broker: Broker, name: str, delay_ms: int = 1000) -> None:
        for probe in self.probes:
            probe.rounds.append(probe.add(broker, name, delay_ms))

    def resync(self, target: Broker) -> None:
        """Replaces the replicas of quorum queues and streams on `target`, which then gets their state in snapshots."""
        for queue in (queue for probe in self.probes for queue in probe.replicated_queues()):
            verbs = RESYNC_VERBS.get(api(target, "GET", "queues", "/", queue)["type"], ())
            for verb in verbs:
                target.ctl("-q", verb, queue, target.name)

    def move_leaders(self, brokers: list[Broker], target: Broker) -> None:
        """Lets the replicas on `target` lead, so that the checks read their state."""
        for probe in self.probes:
            for queue in probe.replicated_queues():
                move_leader(brokers, queue, target)

    def check(self, broker: Broker) -> None:
        for probe in self.probes:
            probe.check(broker)
