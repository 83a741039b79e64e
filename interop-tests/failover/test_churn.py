"""Clients on all nodes use a few queues while they declare and delete them: nobody is left waiting."""
import collections
import concurrent.futures
import os
import random
import time

import pika
import pytest

from nodes import curl

SECONDS = float(os.environ.get("LEVERET_CHURN_SECONDS", "3"))
PATIENCE = 30
QUEUES = ["churn-1", "churn-2"]
KINDS = {
    "mirrored": {"durable": True},
    "quorum": {"durable": True, "arguments": {"x-queue-type": "quorum"}},
    "auto-delete": {"durable": True, "auto_delete": True},
    "transient": {}}


class Client:
    def __init__(self, node, kind):
        self.connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", node.amqp))
        self.kind, self.doing, self.done = kind, None, collections.Counter()
        self.open()

    def open(self):
        self.channel = self.connection.channel()
        self.channel.confirm_delivery()

    def steps(self, queue):
        channel = self.channel
        return {
            "declare": lambda: channel.queue_declare(queue, **self.kind),
            "count": lambda: channel.queue_declare(queue, passive=True),
            "bind": lambda: channel.queue_bind(queue, "amq.fanout"),
            "publish": lambda: [channel.basic_publish("", queue, "x") for _ in range(5)],
            "fan out": lambda: channel.basic_publish("amq.fanout", "", "x"),
            "get": lambda: channel.basic_get(queue),
            "consume": lambda: channel.basic_consume(queue, lambda *_: None),
            "cancel": lambda: [channel.basic_cancel(tag) for tag in channel.consumer_tags[:1]],
            "purge": lambda: channel.queue_purge(queue),
            "delete": lambda: channel.queue_delete(queue)}

    def churn(self):
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            self.doing, step = random.choice(list(self.steps(random.choice(QUEUES)).items()))
            try:
                step()
                self.done[self.doing] += 1
            except pika.exceptions.ChannelClosedByBroker as closed:
                assert closed.reply_text.startswith("NOT_FOUND - no queue"), (self.doing, closed)
                self.open()
            except pika.exceptions.NackError:
                self.done["refused"] += 1
        self.doing = None

    def end(self):
        self.doing = "wait to be cancelled"
        for queue in QUEUES:
            self.channel.queue_delete(queue)
        self.channel.start_consuming()
        self.connection.close()
        self.doing = None


@pytest.mark.parametrize("kind", KINDS)
def test_everything_is_answered_while_queues_come_and_go(nodes, kind):
    curl(nodes[0].http, "policies/%2F/ha", "PUT", {"pattern": "^churn", "definition": {"ha-mode": "all"}})
    clients = [Client(node, KINDS[kind]) for node in nodes * 4]
    threads = concurrent.futures.ThreadPoolExecutor(len(clients))
    for work in Client.churn, Client.end:
        done, waiting = concurrent.futures.wait([threads.submit(work, client) for client in clients], SECONDS + PATIENCE)
        for each in done:
            each.result()
        assert not waiting, str([client.doing for client in clients])
    done = sum((client.done for client in clients), collections.Counter())
    print(dict(done))
    assert done["delete"] and done["publish"]
