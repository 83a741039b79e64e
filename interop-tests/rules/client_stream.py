"""The stream protocol with rstream's connection class, whose event loop runs only during an operation."""
import asyncio
import itertools
import time
from collections.abc import Callable, Coroutine
from typing import Any, ClassVar

import rstream
import tokens
from client import POLL_S, TIMEOUT_S, WINDOW, Client, Delivery, Refused
from relays import LOOPBACK
from rstream import schema

# The consumers of this stream form one group.
SHARED_STREAM = "shared-jobs"
GROUP = "workers"

PUBLISHER_ID = 0

rstream.constants.DEFAULT_REQUEST_TIMEOUT = TIMEOUT_S


class StreamClient(Client):
    """Its window counts chunks, and its ack stores the group's offset."""

    REFUSALS = (rstream.ServerError, ConnectionError)
    QUEUE_ARGUMENTS: ClassVar[dict[str, Any]] = {"x-queue-type": "stream"}
    SINGLE_ACTIVE_ARGUMENTS: ClassVar[dict[str, Any]] = {}
    HAS_ACKS = False

    token = staticmethod(tokens.json_web_token)

    @staticmethod
    def queue_name(consumer: str | None) -> str:
        return "jobs" if consumer else SHARED_STREAM

    def connect(self) -> None:
        self.deliveries: list[Delivery] = []
        # The frames that answer publishes, or that end a publisher or a subscription.
        self.confirms: list[schema.PublishConfirm] = []
        self.errors: list[schema.Frame] = []
        self.publishing_ids = itertools.count(1)
        self.subscription_ids = itertools.count()
        self.stream = ""
        self.is_publisher = False
        self.loop = asyncio.new_event_loop()
        self.cleanup.callback(self.loop.close)
        self.connection = rstream.client.Client(
            LOOPBACK, self.endpoint.port, frame_max=1 << 20, heartbeat=60, connection_closed_handler=lambda _: None)
        self.connection.add_handler(schema.PublishConfirm, self.confirms.append)
        self.connection.add_handler(schema.PublishError, self.errors.append)
        self.connection.add_handler(schema.MetadataUpdate, self.errors.append)
        # The library's name for the broker's ConsumerUpdate request.
        self.connection.add_handler(schema.ConsumerUpdateResponse, self.on_consumer_update)
        self.run(self.connection.start())
        self.cleanup.callback(lambda: self.loop.run_until_complete(self.connection.close()))
        self.run(self.connection.authenticate(self.login.vhost, self.login.user, self.login.secret))

    def publish(self, queue: str, body: bytes) -> None:
        if not self.is_publisher:
            self.run(self.connection.declare_publisher(queue, None, PUBLISHER_ID))
            self.is_publisher = True
        message = schema.Message(next(self.publishing_ids), None, bytes(rstream.AMQPMessage(body=body)))
        self.run(self.connection.send_publish_frame(schema.Publish(PUBLISHER_ID, [message])))
        self.wait(lambda: self.confirms)
        assert self.confirms.pop().publishing_ids == [message.publishing_id]

    def subscribe(self, queue: str) -> None:
        self.stream = queue
        subscription = next(self.subscription_ids)
        if subscription == 0:
            self.connection.add_handler(schema.Deliver, self.on_chunk, name=str(subscription))
            self.run(self.connection.run_queue_listener_task(subscription, self.on_chunk))
        properties = {"single-active-consumer": "true", "name": GROUP} if queue == SHARED_STREAM else None
        self.run(self.connection.subscribe(queue, subscription, initial_credit=WINDOW, properties=properties))

    def create_queue(self) -> None:
        self.run(self.connection.create_stream(f"of-{self.name}"))

    def poll(self) -> Delivery | None:
        if not self.deliveries:
            self.read(POLL_S)
        return self.deliveries.pop(0) if self.deliveries else None

    def ack(self, delivery: Delivery) -> None:
        self.run(self.connection.store_offset(self.stream, GROUP, delivery.handle))

    async def on_chunk(self, chunk: schema.Deliver) -> None:
        for offset, message in enumerate(chunk.get_messages(), chunk.chunk_first_offset):
            self.deliveries.append(Delivery(bytes(rstream.amqp_decoder(message).body), offset))
        await self.connection.credit(chunk.subscription_id, 1)

    def on_consumer_update(self, update: schema.ConsumerUpdateResponse) -> None:
        """The answer needs a task of its own, because this one reads the query's response."""

        async def answer() -> None:
            try:
                start = await self.connection.query_offset(self.stream, GROUP) + 1
            except rstream.OffsetNotFound:
                start = 0
            await self.connection.consumer_update(update.correlation_id, rstream.OffsetSpecification(rstream.OffsetType.OFFSET, start))

        self.cleanup.callback(self.loop.create_task(answer()).cancel)

    def run(self, operation: Coroutine[Any, Any, object]) -> None:
        task = self.loop.create_task(operation)
        try:
            self.wait(task.done)
        finally:
            task.cancel()
        with self.refusals():
            task.result()

    def wait(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            assert time.monotonic() < deadline, f"{self.name} has no response"
            self.read(POLL_S / 5)

    def read(self, seconds: float) -> None:
        """The library does not fail the open requests of a connection that has ended."""
        if self.errors:
            raise Refused(repr(self.errors))
        if not self.connection.is_connection_alive():
            raise Refused("the connection has ended")
        self.loop.run_until_complete(asyncio.sleep(seconds))
