"""The check that no confirmed message is lost. D1 and D2 are invariants of docs/internals/testing.md."""
from collections import Counter
from collections.abc import Collection, Container, Hashable, Iterable
from dataclasses import dataclass, field

EXAMPLES_MAX = 20


@dataclass
class Ledger:
    """Compares the messages that a broker has confirmed with those that have arrived. A failover may repeat one.

    A message is any value that identifies it. A test fills the optional fields if its clients can tell."""

    name: str
    confirmed: Collection[Hashable]
    # One entry for each delivery.
    arrived: list[Hashable] = field(default_factory=list)
    # The deliveries without the `redelivered` flag.
    new: Collection[Hashable] = ()
    # The deliveries that differ from what was published.
    damaged: Collection[Hashable] = ()
    # All that may arrive, confirmed or not.
    published: Container[Hashable] | None = None

    def missing(self) -> set[Hashable]:
        return set(self.confirmed).difference(self.arrived)

    def receive_and_check(self, deliveries: Iterable[Hashable]) -> None:
        """Reads until every confirmed message has arrived. `deliveries` must end or raise if nothing more comes."""
        missing = self.missing()
        for message in deliveries:
            self.arrived.append(message)
            missing.discard(message)
            if not missing:
                break
        self.check()

    def check(self) -> None:
        """Asserts D1 and D2, except that duplicates are allowed, and prints the counts."""
        assert self.confirmed, f"{self.name}: no message was confirmed"
        self.assert_none(self.missing(), f"of {len(self.confirmed)} confirmed messages are lost (D1)")
        self.assert_none(self.damaged, "messages are damaged (D2)")
        if self.published is not None:
            strangers = [message for message in self.arrived if message not in self.published]
            self.assert_none(strangers, "messages were never sent there (D2)")
        repeated = [message for message, count in Counter(self.new).items() if count > 1]
        self.assert_none(repeated, "messages came again without the `redelivered` flag")
        n_duplicates = len(self.arrived) - len(set(self.arrived))
        print(f"{self.name}: {len(self.confirmed)} confirmed, 0 lost, {n_duplicates} duplicates")

    def assert_none(self, messages: Collection[Hashable], fault: str) -> None:
        assert not messages, f"{self.name}: {len(messages)} {fault}: {sorted(map(str, messages))[:EXAMPLES_MAX]}"
