"""A publisher or a group's member, which prints one JSON line for each event and runs until it is killed.

    program.py rstream publish PORT NAME STREAM FIRST-ID
    program.py rstream|pika consume PORT NAME GROUP SUPER-STREAM PARTITION...
"""
import asyncio
import itertools
import json
import os
import sys
from typing import Any

import pika
import rstream

LOGIN = {"username": "guest", "password": "guest"}
BATCH = 5
PAUSE_S = 0.1

# A request may have to wait for a failover.
rstream.constants.DEFAULT_REQUEST_TIMEOUT = 60


def report(**event: object) -> None:
    """One write keeps the line whole in a file that other programs append to."""
    os.write(sys.stdout.fileno(), f"{json.dumps(event)}\n".encode())


def on_interruption(cause: object) -> None:
    print("interrupted:", cause, file=sys.stderr)
    os._exit(1)


async def publish(port: int, name: str, stream: str, first_id: str) -> None:
    statuses: asyncio.Queue[rstream.ConfirmationStatus] = asyncio.Queue()
    async with rstream.Producer("127.0.0.1", port, **LOGIN, on_close_handler=on_interruption) as producer:
        connection = await producer.default_client
        report(program=name, sequence=await connection.query_publisher_sequence(stream, name))
        for start in itertools.count(int(first_id), BATCH):
            batch = [rstream.RawMessage(bytes(rstream.AMQPMessage(body=f"{name} {n}".encode())), n) for n in range(start, start + BATCH)]
            await producer.send_batch(stream, batch, name, statuses.put_nowait)
            for _ in batch:
                if not (status := await statuses.get()).is_confirmed:
                    on_interruption(status)
            report(program=name, confirmed=start + BATCH - 1)
            await asyncio.sleep(PAUSE_S)


async def consume(port: int, name: str, group: str, super_stream: str, *_partitions: str) -> None:
    is_active_on: dict[str, bool] = {}

    async def on_update(is_active: bool, context: rstream.EventContext) -> rstream.OffsetSpecification:
        is_active_on[context.stream] = is_active
        try:
            start = await context.consumer.query_offset(context.stream, group) + 1
        except rstream.OffsetNotFound:
            start = 0
        return rstream.OffsetSpecification(rstream.OffsetType.OFFSET, start)

    async def on_message(message: rstream.AMQPMessage, context: rstream.MessageContext) -> None:
        # The library passes an update ahead of the messages that it has buffered.
        if is_active_on[context.stream]:
            report(program=name, group=group, stream=context.stream, offset=context.offset, body=bytes(message.body).decode())
            await context.consumer.store_offset(context.stream, group, context.offset)

    consumer = rstream.SuperStreamConsumer("127.0.0.1", port, **LOGIN, super_stream=super_stream, on_close_handler=on_interruption)
    properties = {"single-active-consumer": "true", "name": group, "super-stream": super_stream}
    await consumer.subscribe(on_message, decoder=rstream.amqp_decoder, properties=properties, consumer_update_listener=on_update)
    report(program=name, subscribed=True)
    await consumer.run()


def consume_with_pika(port: int, name: str, group: str, _super_stream: str, *partitions: str) -> None:
    def on_message(channel: Any, method: Any, properties: Any, body: bytes) -> None:
        offset = properties.headers["x-stream-offset"]
        report(program=name, group=group, stream=method.consumer_tag, offset=offset, body=body.decode())
        channel.basic_ack(method.delivery_tag)

    channel = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port)).channel()
    channel.add_on_cancel_callback(on_interruption)
    channel.basic_qos(prefetch_count=20)
    arguments = {"x-stream-group": group, "x-stream-offset": "first"}
    for partition in partitions:
        channel.basic_consume(partition, on_message, consumer_tag=partition, arguments=arguments)
    report(program=name, subscribed=True)
    channel.start_consuming()


def main(client: str, role: str, port: str, *arguments: str) -> None:
    if client == "pika":
        consume_with_pika(int(port), *arguments)
    elif role == "publish":
        asyncio.run(publish(int(port), *arguments))
    else:
        asyncio.run(consume(int(port), *arguments))


if __name__ == "__main__":
    main(*sys.argv[1:])
