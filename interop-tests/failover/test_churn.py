"""Clients on all nodes do anything to a few queues at once, while leaders move, policies change and nodes restart.

Everything has to be answered, and in the end the nodes agree on what there is. This finds races between threads, which the
simulators do not have.
"""
import concurrent.futures
import contextlib
import itertools
import os
import random
import signal
import socket
import subprocess
import threading
import time
import uuid

import pika
import pytest
from pika.spec import Basic, Channel, Connection, Queue

from ledger import Ledger
from nodes import BINARY, curl, until

SECONDS = float(os.environ.get("LEVERET_CHURN_SECONDS", "3"))
PATIENCE = 30
QUEUES = ["churn-1", "churn-2"]
KINDS = {
    "mirrored": {"durable": True},
    "quorum": {"durable": True, "arguments": {"x-queue-type": "quorum", "x-delivery-limit": -1}},
    "auto-delete": {"durable": True, "auto_delete": True},
    "transient": {}}
POLICIES = [{"ha-mode": "all"}, *({"ha-mode": "exactly", "ha-params": n} for n in (1, 2))]
# The steps of a client that take nothing away.
KEEPING = "declare count bind unbind publish fan_out commit get consume cancel recover reopen reconnect vanish".split()
PERSISTENT = pika.BasicProperties(delivery_mode=2)


def for_a_while():
    end = time.monotonic() + SECONDS
    return iter(lambda: time.monotonic() < end, False)


def vanish(node, queue):
    """Asks for much without waiting for answers, as asynchronous clients do, and is gone in the midst of them."""
    methods = [(0, Connection.StartOk({}, response="\0guest\0guest")), (0, Connection.TuneOk(9, 131072)), (0, Connection.Open())]
    for channel in 1, 2, 3:
        asked = [Channel.Open(), Basic.Qos(prefetch_count=5)]
        for tag in range(random.randrange(8)):
            asked.append(random.choice([
                Basic.Consume(queue=queue, consumer_tag=str(tag), nowait=tag % 2), Basic.Cancel(str(tag - 1)),
                Basic.Get(queue=queue), Basic.Recover(requeue=True), Queue.Declare(exclusive=True)]))
        asked += random.choice([[], [Channel.Close(200, "", 0, 0)], [Basic.Ack(9999)]])
        methods += [(channel, method) for method in asked]
    methods += random.choice([[], [(0, Connection.Close(200, "", 0, 0))]])
    frames = [pika.frame.ProtocolHeader(), *itertools.starmap(pika.frame.Method, methods)]
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", node.amqp)) as opened:
        opened.sendall(b"".join(frame.marshal() for frame in frames))
        opened.recv(1)
        time.sleep(random.choice([0, 0.001, 0.01]))


class Client:
    def __init__(self, node, kind):
        self.node, self.kind, self.doing = node, kind, None
        self.done, self.confirmed, self.acked, self.new = 0, set(), set(), []
        self.connect()

    def connect(self):
        self.connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.node.amqp))
        self.broker = self.node.process
        self.open()

    def open(self):
        self.channel = self.connection.channel()
        self.channel.confirm_delivery()
        self.channel.basic_qos(prefetch_count=random.choice([0, 1, 10]))

    def publish(self, channel, queue):
        bodies = [uuid.uuid4().hex.encode() for _ in range(3)]
        for body in bodies:
            channel.basic_publish("", queue, body, PERSISTENT)
        return bodies

    def commit(self, queue):
        with self.connection.channel() as channel:
            channel.tx_select()
            bodies = self.publish(channel, queue)
            channel.tx_commit()
        self.confirmed.update(bodies)

    def settle(self, channel, method, _, body, chance=0.6):
        if not method:
            return
        if body and not method.redelivered:
            self.new.append(body)
        if random.random() < chance:
            # First: a node may take the ack and end before pika returns.
            self.acked.add(body)
            channel.basic_ack(method.delivery_tag)
        else:
            channel.basic_nack(method.delivery_tag)

    def step(self, name, queue):
        channel = self.channel
        {
            "declare": lambda: channel.queue_declare(queue, **self.kind),
            "count": lambda: channel.queue_declare(queue, passive=True),
            "bind": lambda: channel.queue_bind(queue, "amq.fanout"),
            "unbind": lambda: channel.queue_unbind(queue, "amq.fanout"),
            "publish": lambda: self.confirmed.update(self.publish(channel, queue)),
            "fan_out": lambda: channel.basic_publish("amq.fanout", "", ""),
            "commit": lambda: self.commit(queue),
            "get": lambda: self.settle(channel, *channel.basic_get(queue)),
            "consume": lambda: channel.basic_consume(queue, self.settle),
            "cancel": lambda: [channel.basic_cancel(tag) for tag in channel.consumer_tags[:1]],
            "recover": lambda: channel.consumer_tags or channel.basic_recover(requeue=True),
            "reopen": lambda: (channel.close(), self.open()),
            "reconnect": lambda: (self.connection.close(), self.connect()),
            "vanish": lambda: vanish(self.node, queue),
            "purge": lambda: channel.queue_purge(queue),
            "delete": lambda: channel.queue_delete(queue),
        }[name]()

    def churn(self, steps):
        # A new leader waits a while for what clients have, and pika settles nothing while it waits for a get.
        steps = list(set(steps) - {random.choice(["get", "consume"])})
        for _ in for_a_while():
            self.attempt(random.choice(steps), steps)

    def attempt(self, name, steps):
        self.doing = name
        try:
            try:
                self.step(name, random.choice(QUEUES))
                self.connection.process_data_events()
                self.done += 1
            except pika.exceptions.ChannelClosedByBroker as closed:
                assert "delete" in steps and closed.reply_code == 404, (name, closed)
                self.open()
        except pika.exceptions.AMQPConnectionError as lost:
            assert self.broker.wait(10) in (0, -signal.SIGKILL), (name, lost)
            until(lambda: curl(self.node.http, "health/checks/is-in-service"))
            self.connect()
        self.doing = None

    def consumers(self, queue):
        return self.channel.queue_declare(queue, passive=True).method.consumer_count

    def delete(self):
        self.doing = "wait to be cancelled"
        for queue in QUEUES:
            self.channel.queue_delete(queue)
        self.channel.start_consuming()
        self.doing = None

    def empty(self):
        """Takes what is ready, and says whether nothing is left, not with anybody else either."""
        for queue in QUEUES:
            while (got := self.channel.basic_get(queue))[0]:
                self.settle(self.channel, *got, chance=1)
        left = curl(self.node.http, "queues?columns=messages,consumers")
        print(left)
        return left == [{"messages": 0, "consumers": 0}] * len(QUEUES)


def rest(_):
    """A new leader would take back what was left with clients that are gone, and hide it."""


def move(nodes):
    """Says how often a leader was moved; that is refused where there is no queue, or no mirror in sync."""
    moves = 0
    for _ in for_a_while():
        curl(random.choice(nodes).http, "policies/%2F/ha", "PUT", {"pattern": "^churn", "definition": random.choice(POLICIES)})
        for node in nodes:
            words = [BINARY, "ctl", "--data-dir", node.data, "transfer_queue_leader", random.choice(QUEUES), node.name]
            moves += subprocess.run(words, capture_output=True).returncode == 0
            time.sleep(random.random() / 5)
    return moves


def restart(nodes):
    """Kills one after the other, or tells it to stop; says how many."""
    curl(nodes[0].http, "policies/%2F/ha", "PUT", {"pattern": "^churn", "definition": POLICIES[0]})
    restarts = 0
    for _ in for_a_while():
        time.sleep(1)
        node = random.choice(nodes)
        until(lambda: node.can_be_missed() and curl(node.http, "health/checks/node-is-mirror-sync-critical"))
        random.choice([node.process.kill, node.process.terminate])()
        node.process.wait()
        time.sleep(random.random() * 2)
        node.start()
        until(lambda: curl(node.http, "health/checks/is-in-service"))
        restarts += 1
    return restarts


def hand_over(nodes):
    """Lets one after the other lead the agreement; says how often."""
    turns = 0
    for _, node in zip(for_a_while(), itertools.cycle(nodes)):
        subprocess.run([BINARY, "cluster", "--data-dir", node.data, "transfer-leader", node.name], check=True)
        time.sleep(0.5)
        turns += 1
    return turns


def together(clients, work, *beside):
    # Not waited for: threads that are not answered end with the brokers.
    threads = concurrent.futures.ThreadPoolExecutor(len(clients) + len(beside))
    begun = [threads.submit(work, client) for client in clients] + [threads.submit(each) for each in beside]
    done, waiting = concurrent.futures.wait(begun, SECONDS + PATIENCE)
    for each in done:
        each.result()
    assert not waiting, str([client.doing for client in clients])


def is_alike(nodes, what):
    seen = {str(sorted(map(str, curl(node.http, what)))) for node in nodes}
    print("seen:", *seen)
    return len(seen) == 1


def churn(nodes, kind, steps, operate):
    clients = [Client(node, KINDS[kind]) for node in nodes * 4]
    for queue in QUEUES:
        clients[0].step("declare", queue)
    together(clients, lambda client: client.churn(steps), lambda: print({operate.__name__: operate(nodes)}))
    # Those of the node that went last connect again.
    together(clients, lambda client: client.attempt("declare", steps))
    print({"steps": sum(client.done for client in clients)})
    for what in "queues?columns=name,node", "bindings":
        until(lambda: is_alike(nodes, what), PATIENCE)
    assert not any("panicked" in node.log.read_text() for node in nodes)
    return clients


@pytest.mark.parametrize("kind, operate", [
    ("mirrored", move), ("mirrored", restart), ("quorum", move), ("auto-delete", hand_over), ("transient", restart)])
def test_everything_is_answered_while_queues_come_and_go(nodes, kind, operate):
    together(churn(nodes, kind, [*KEEPING, "purge", "delete"], operate), Client.delete)


@pytest.mark.parametrize("kind, operate", [*itertools.product(["mirrored", "quorum"], [move, restart]), ("transient", rest)])
def test_nothing_is_lost_or_left_behind_in_queues_that_stay(nodes, kind, operate):
    clients = churn(nodes, kind, KEEPING, operate)
    consumers = sum(len(client.channel.consumer_tags) for client in clients)
    until(lambda: sum(map(clients[0].consumers, QUEUES)) == consumers, PATIENCE)
    together(clients, lambda client: client.step("reopen", None))
    until(clients[0].empty, PATIENCE)
    confirmed, acked, new = ([body for client in clients for body in getattr(client, what)] for what in ("confirmed", "acked", "new"))
    Ledger(kind, confirmed, acked, new=new).check()


def test_workers_that_declare_one_name_at_once_share_a_queue(nodes):
    clients = [Client(node, {}) for node in nodes * 2]
    start, names = threading.Barrier(len(clients), timeout=PATIENCE), [f"q{n}" for n in range(100)]

    def begin(client):
        for name in names:
            start.wait()
            client.step("declare", name)
            client.step("consume", name)

    together(clients, begin)
    assert set(map(clients[0].consumers, names)) == {len(clients)}


def test_an_exclusive_queue_is_a_lock(nodes):
    lock, owners = threading.Lock(), set()

    def contend(client):
        for _ in for_a_while():
            try:
                client.step("declare", "lock")
            except pika.exceptions.ChannelClosedByBroker as closed:
                assert closed.reply_code == 405
                client.open()
                continue
            assert lock.acquire(blocking=False)
            owners.add(client)
            client.step("count", "lock")
            lock.release()
            client.step("delete", "lock")

    together([Client(node, {"exclusive": True}) for node in nodes * 2], contend)
    assert len(owners) > 1


@pytest.mark.parametrize("durable", [False, True])
def test_a_subscription_holds_though_the_last_one_of_its_exchange_goes_at_that_moment(nodes, durable):
    def is_routed(publisher, key):
        try:
            publisher.channel.basic_publish("news", key, "", mandatory=True)
            return True
        except pika.exceptions.AMQPChannelError:
            publisher.open()
            return False

    def subscribe(client):
        publishers, queue = [Client(node, {}) for node in nodes], client.node.name
        for _ in for_a_while():
            client.step("declare", queue)
            client.channel.exchange_declare("news", durable=durable, auto_delete=True)
            try:
                client.channel.queue_bind(queue, "news")
            except pika.exceptions.ChannelClosedByBroker as closed:
                assert closed.reply_code == 404
                client.open()
                continue
            publisher = random.choice(publishers)
            # A durable one may go, and is made again.
            until(lambda: is_routed(publisher, queue), PATIENCE / 2 if durable else 0)
            assert client.channel.queue_delete(queue).method.message_count == 1
            time.sleep(random.random() / 100)

    together([Client(node, {"exclusive": True}) for node in nodes], subscribe)


def test_a_node_that_has_just_started_knows_the_queues_of_the_others(nodes):
    *others, restarted = nodes
    owners = [Client(node, {"exclusive": True}) for node in others]
    for owner in owners:
        for step in "declare", "bind":
            owner.step(step, owner.node.name)
    for _ in for_a_while():
        restarted.kill()
        restarted.start()
        while not is_listening(restarted):
            time.sleep(0.001)
        Client(restarted, {}).step("fan_out", None)
        for owner in owners:
            assert owner.channel.queue_purge(owner.node.name).method.message_count == 1


def is_listening(node):
    assert node.process.poll() is None
    with socket.socket() as opened:
        return opened.connect_ex(("127.0.0.1", node.amqp)) == 0
