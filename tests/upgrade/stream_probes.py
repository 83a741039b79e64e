"""Probes for the streams of feature level 3: entries, publisher sequences, stored offsets, truncation and super streams."""
import asyncio
from typing import Any

import rstream
from amqp10_probes import HEAD, Amqp10Messages, bare_message
from brokers import Broker
from messages import assert_queue_holds, message, publish
from nodes import until
from operations import api, channel_to
from probe import Probe, deliveries

TIMEOUT_S = 60
LOGIN = {"username": "guest", "password": "guest"}

# A request may have to wait for a new leader.
rstream.constants.DEFAULT_REQUEST_TIMEOUT = TIMEOUT_S


class StreamProbe(Probe):
    """A probe whose rounds share one stream."""

    level = 3
    NAME: str

    @property
    def stream(self) -> str:
        return self.named(self.NAME)

    def replicated_queues(self) -> list[str]:
        return [self.stream]

    def define(self, broker: Broker) -> None:
        asyncio.run(request(broker, "create_stream", self.stream))

    def operate(self, broker: Broker, method: str, *path: str, body: object = None) -> None:
        api(broker, method, "leveret", "streams", "/", self.stream, *path, body=body)


class StreamEntries(StreamProbe):
    """Per round: an entry in each stored form, two entries with filter values, and a compressed batch."""

    NAME = "entries"

    @staticmethod
    def entries(name: str) -> dict[str, list[bytes]]:
        """The fixtures hold these bytes, so they never change."""
        one_data_section = b"\0\x53\x75\xa0" + bytes([len(name)]) + name.encode()
        with_sections = [HEAD + bare_message(name, body) for body in Amqp10Messages.BODIES]
        return {
            "plain": [one_data_section, *with_sections, b"\xff is no AMQP: " + name.encode()],
            "filtered": [f"{colour} {name}".encode() for colour in ("red", "blue")],
            "batched": [one_data_section, f"batched {name}".encode()]}

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        asyncio.run(self.write(broker, self.entries(name)))
        return {"name": name}

    async def write(self, broker: Broker, entries: dict[str, list[bytes]]) -> None:
        async def first_word(entry: rstream.RawMessage) -> str:
            return entry.data.split()[0].decode()

        await send(broker, self.stream, entries["plain"])
        await send(broker, self.stream, entries["filtered"], filter_value_extractor=first_word)
        statuses: asyncio.Queue[rstream.ConfirmationStatus] = asyncio.Queue()
        async with producer_of(broker) as producer:
            await producer.send_sub_entry(
                self.stream, entries["batched"], rstream.CompressionType.Gzip, on_publish_confirm=statuses.put_nowait)
            await await_confirms(statuses, 1)

    def check(self, broker: Broker) -> None:
        rounds = [*self.rounds, self.add(broker, "checked", 0)]
        expected = list(enumerate(entry for each in rounds for group in self.entries(each["name"]).values() for entry in group))
        assert asyncio.run(read(broker, self.stream, len(expected))) == expected
        blue = [(offset, entry) for offset, entry in expected if entry.startswith(b"blue ")]
        assert asyncio.run(read(broker, self.stream, len(blue), rstream.FilterConfiguration(["blue"]))) == blue


class PublisherSequences(StreamProbe):
    """Per round: the sequence of a named publisher, and one that an operator has deleted."""

    NAME = "sequences"
    LAST_ID = 1 << 40

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        for reference in f"{name}/kept", f"{name}/deleted":
            self.send(broker, reference, self.LAST_ID)
        self.operate(broker, "DELETE", "writers", f"{name}/deleted")
        return {"name": name}

    def check(self, broker: Broker) -> None:
        references = [f"{each['name']}/{role}" for each in self.rounds for role in ("kept", "deleted")]
        kept = references[::2]
        assert tracking(broker, self.stream)["writers"] == dict.fromkeys(kept, self.LAST_ID)
        for reference in kept:
            self.send(broker, reference, self.LAST_ID, self.LAST_ID + 1)
        expected = [f"{reference} {self.LAST_ID}" for reference in references] + [f"{reference} {self.LAST_ID + 1}" for reference in kept]
        assert [entry.decode() for _, entry in asyncio.run(read(broker, self.stream, len(expected)))] == expected

    def send(self, broker: Broker, reference: str, *ids: int) -> None:
        entries = [rstream.RawMessage(f"{reference} {number}".encode(), number) for number in ids]
        asyncio.run(send(broker, self.stream, entries, reference))


class StreamOffsets(StreamProbe):
    """Per round: offsets that a stream client has stored, a group has acknowledged, and an operator has reset or deleted.

    Each round also truncates the stream by one message."""

    NAME = "offsets"
    PER_ROUND = 6

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        first = len(self.rounds) * self.PER_ROUND
        offsets = {f"{name}/acked": first + 1, f"{name}/stored": first + 2, f"{name}/reset": first + 3}
        with channel_to(broker) as channel:
            for number in range(first, first + self.PER_ROUND):
                publish(channel, message(str(number), "", self.stream))
            taken = deliveries(channel, self.stream, {"x-stream-group": f"{name}/acked", "x-stream-offset": first})
            tags = [next(taken)[0] for _ in range(4)]
            # The offset stops before the unacknowledged third message.
            for tag in tags[0], tags[1], tags[3]:
                channel.basic_ack(tag)
            asyncio.run(request(broker, "store_offset", self.stream, f"{name}/stored", first + 2))
            for role in "reset", "deleted":
                self.operate(broker, "PUT", "offsets", f"{name}/{role}", body={"offset": first + 4})
            until(lambda: offsets.items() <= tracking(broker, self.stream)["offsets"].items())
            # The answers also show that the offsets are on disk.
            self.operate(broker, "DELETE", "offsets", f"{name}/deleted")
            self.operate(broker, "POST", "truncate", body={"before": {"offset": len(self.rounds) + 1}})
        return {"offsets": offsets}

    def check(self, broker: Broker) -> None:
        offsets = {group: offset for each in self.rounds for group, offset in each["offsets"].items()}
        assert tracking(broker, self.stream)["offsets"] == offsets
        for group, offset in offsets.items():
            if group.endswith("/stored"):
                assert asyncio.run(request(broker, "query_offset", self.stream, group)) == offset
            # A group that is behind the truncation continues at the first message.
            assert self.first_delivery(broker, {"x-stream-group": group}) == max(offset + 1, len(self.rounds)), group
        assert self.first_delivery(broker, {}) == len(self.rounds), "truncated messages are back"

    def first_delivery(self, broker: Broker, arguments: dict) -> int:
        with channel_to(broker) as channel:
            _, properties = next(deliveries(channel, self.stream, {"x-stream-offset": "first", **arguments}))
        assert int(properties.message_id) == properties.headers["x-stream-offset"]
        return int(properties.message_id)


class SuperStreams(Probe):
    """A super stream per round, whose partitions are not in the order of their names, with a message in each."""

    level = 3
    KEYS = ("west", "east")

    def define(self, broker: Broker) -> None:
        """The rounds share nothing."""

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        exchange = self.named(name, "super")
        partitions = [f"{exchange}-{key}" for key in self.KEYS]
        asyncio.run(request(broker, "create_super_stream", exchange, partitions, list(self.KEYS)))
        with channel_to(broker) as channel:
            for key in self.KEYS:
                publish(channel, message("stored", exchange, key))
        return {"exchange": exchange, "partitions": partitions}

    def check(self, broker: Broker) -> None:
        for each in self.rounds:
            exchange, partitions = each["exchange"], each["partitions"]
            assert asyncio.run(request(broker, "partitions", exchange)) == partitions
            for key, partition in zip(self.KEYS, partitions):
                with channel_to(broker) as channel:
                    publish(channel, message("new", exchange, key))
                assert_queue_holds(broker, partition, [message(name, exchange, key) for name in ("stored", "new")])


def tracking(broker: Broker, stream: str) -> dict:
    return until(lambda: api(broker, "GET", "stream", "/", stream, "tracking"))


def producer_of(broker: Broker, **options: Any) -> Any:
    return rstream.Producer("127.0.0.1", broker.stream, **LOGIN, **options)


async def request(broker: Broker, method: str, *arguments: object) -> Any:
    """Calls a method of rstream's connection."""
    async with producer_of(broker) as producer:
        return await getattr(await producer.default_client, method)(*arguments)


async def send(broker: Broker, stream: str, entries: list, reference: str | None = None, **options: Any) -> None:
    statuses: asyncio.Queue[rstream.ConfirmationStatus] = asyncio.Queue()
    async with producer_of(broker, **options) as producer:
        await producer.send_batch(stream, entries, reference, statuses.put_nowait)
        await await_confirms(statuses, len(entries))


async def await_confirms(statuses: asyncio.Queue, n_entries: int) -> None:
    for _ in range(n_entries):
        status = await asyncio.wait_for(statuses.get(), TIMEOUT_S)
        assert status.is_confirmed, status


async def read(broker: Broker, stream: str, n_entries: int, wanted: rstream.FilterConfiguration | None = None) -> list[tuple[int, bytes]]:
    """The first entries of a stream, with their offsets."""
    arrived: asyncio.Queue[tuple[int, bytes]] = asyncio.Queue()
    async with rstream.Consumer("127.0.0.1", broker.stream, **LOGIN) as consumer:
        await consumer.subscribe(stream, lambda entry, context: arrived.put_nowait((context.offset, entry)), filter_input=wanted)
        return [await asyncio.wait_for(arrived.get(), TIMEOUT_S) for _ in range(n_entries)]
