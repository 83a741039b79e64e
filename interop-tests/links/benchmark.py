"""Times leveret's shovel and RabbitMQ's as they drain the same backlog between the same two brokers.

Both use on-confirm, persistent messages and durable classic queues. Each shovel runs on the broker
of its own product, with a local URI for that end. Between two leveret brokers, RabbitMQ's shovel
runs on a third broker. LEVERET_BIN and LEVERET_RABBITMQ_4 name the brokers.
"""

import argparse
import dataclasses
import statistics
import sys
import time

from brokers import Leveret, Node, Unavailable, exit_on_sigterm, own_brokers, wait_for

PAIRS = "rabbitmq-to-leveret", "leveret-to-rabbitmq", "leveret-to-leveret"
VHOST = "benchmark"
QUEUE = "backlog"
POLL_SECONDS = 0.01


@dataclasses.dataclass(frozen=True)
class Drain:
    """The result of one run."""

    messages_per_second: float
    cpu_us_per_message: dict[str, float]


@dataclasses.dataclass(frozen=True)
class Pair:
    """Two brokers with a queue each, and the settings of the runs between them."""

    source: Node
    destination: Node
    perf: Leveret
    options: argparse.Namespace

    def measure(self, runner: Node) -> Drain:
        """Fills the source, and times a shovel on `runner` from its definition to the last arrival."""
        n_messages = self.options.messages
        nodes = {"source": self.source, "destination": self.destination}
        if runner not in nodes.values():
            nodes["third broker"] = runner
        shovel = f"parameters/shovel/{VHOST}/drain"
        with self.source.connect(VHOST) as at_source, self.destination.connect(VHOST) as at_destination:
            source, destination = at_source.channel(), at_destination.channel()
            for channel in (source, destination):
                channel.queue_declare(QUEUE, durable=True)
            self.fill()
            assert source.queue_declare(QUEUE, passive=True).method.message_count == n_messages

            cpu_before = {role: node.cpu_seconds() for role, node in nodes.items()}
            started = time.monotonic()
            runner.api(shovel, "PUT", {"value": self.definition(runner)})
            n_arrived = 0

            def advance() -> int:
                depth = destination.queue_declare(QUEUE, passive=True).method.message_count
                return depth if depth > n_arrived else 0

            while n_arrived < n_messages:
                time.sleep(POLL_SECONDS)
                n_arrived = wait_for(f"the shovel of {runner} to make progress", advance, POLL_SECONDS)
            seconds = time.monotonic() - started
            cpu = {role: (node.cpu_seconds() - cpu_before[role]) * 1e6 / n_messages for role, node in nodes.items()}

            wait_for("the last acks", lambda: self.source.api(f"queues/{VHOST}/{QUEUE}").get("messages") == 0)
            runner.api(shovel, "DELETE")
            assert source.queue_delete(QUEUE).method.message_count == 0, "the source is not empty"
            assert destination.queue_delete(QUEUE).method.message_count == n_messages, "there are duplicates"
        return Drain(n_messages / seconds, cpu)

    def fill(self) -> None:
        self.perf.run(
            self.perf.binary, "perf", "--uri", self.source.uri(VHOST), "--queue", QUEUE, "--durable", "--persistent",
            "--producers", "1", "--consumers", "0", "--confirms", "1000", "--quiet",
            "--size", str(self.options.size), "--messages", str(self.options.messages))
        # The drain would otherwise compete with the writeback of the backlog.
        time.sleep(self.options.rest)

    def definition(self, runner: Node) -> dict[str, object]:
        def uri(node: Node) -> str:
            return f"amqp:///{VHOST}" if node is runner else node.uri(VHOST)

        return {
            "src-uri": uri(self.source), "src-queue": QUEUE, "src-prefetch-count": self.options.prefetch,
            "dest-uri": uri(self.destination), "dest-queue": QUEUE, "ack-mode": "on-confirm"}


def compare(name: str, options: argparse.Namespace) -> tuple[float, float]:
    """Returns the median rates of leveret's shovel and RabbitMQ's, from alternating runs."""
    with own_brokers() as brokers:
        leveret, rabbitmq = brokers.leveret(), brokers.rabbitmq(4)
        source = rabbitmq if name.startswith("rabbitmq") else leveret
        destination = rabbitmq if name.endswith("rabbitmq") else leveret
        if source is destination:
            source = brokers.leveret()
        for node in brokers.nodes:
            node.add_vhost(VHOST)
        pair = Pair(source, destination, leveret, options)
        rates: dict[Node, list[float]] = {leveret: [], rabbitmq: []}
        for _ in range(options.rounds):
            for runner, measured in rates.items():
                drain = pair.measure(runner)
                measured.append(drain.messages_per_second)
                cpu = ", ".join(f"{role} {us:.1f}" for role, us in drain.cpu_us_per_message.items())
                print(f"{name}, {type(runner).__name__}'s shovel: {measured[-1]:,.0f} msg/s; CPU µs per message: {cpu}")
        return statistics.median(rates[leveret]), statistics.median(rates[rabbitmq])


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--messages", type=positive, default=300_000, help="size of the backlog")
    parser.add_argument("--size", type=positive, default=1024, help="body size in bytes")
    parser.add_argument("--prefetch", type=positive, default=1000, help="src-prefetch-count of both shovels")
    parser.add_argument("--rounds", type=positive, default=3, help="runs of each shovel")
    parser.add_argument("--rest", type=float, default=3, help="seconds between filling and draining")
    parser.add_argument("--pairs", nargs="+", choices=PAIRS, default=PAIRS, help="sources and destinations")
    options = parser.parse_args()
    exit_on_sigterm()
    try:
        medians = {name: compare(name, options) for name in options.pairs}
    except Unavailable as reason:
        sys.exit(str(reason))
    print(f"\n{options.messages:,} messages of {options.size} bytes, prefetch {options.prefetch}, median of {options.rounds}\n")
    print("| Brokers | leveret's shovel, msg/s | RabbitMQ's shovel, msg/s | Ratio |\n|---|---:|---:|---:|")
    for name, (ours, theirs) in medians.items():
        print(f"| {name} | {ours:,.0f} | {theirs:,.0f} | {ours / theirs:.1f} |")


if __name__ == "__main__":
    main()
