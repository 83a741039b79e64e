"""What pika finds in a mirrored queue after its copies have restarted, rotted or been given up, and beside workers."""
import contextlib
import os

import pika
import pytest

from nodes import curl, until

QUEUE = "orders"


@contextlib.contextmanager
def channel_to(node):
    until(lambda: curl(node.http, "health/checks/is-in-service"))
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", node.amqp)) as connection:
        yield connection.channel()


def publish(node, bodies, **properties):
    with channel_to(node) as channel:
        channel.queue_declare(QUEUE, durable=True)
        channel.confirm_delivery()
        for body in bodies:
            channel.basic_publish("", QUEUE, body, pika.BasicProperties(**properties))


def take(node, n):
    """The first `n` messages that differ, with their properties."""
    taken = {}
    with channel_to(node) as channel:
        for method, properties, body in channel.consume(QUEUE, inactivity_timeout=30):
            assert method, f"{len(taken)} of {n} have come"
            taken[body] = properties
            channel.basic_ack(method.delivery_tag)
            if len(taken) == n:
                return taken


def mirror(node, **more):
    definition = {"ha-mode": "all", **{key.replace("_", "-"): value for key, value in more.items()}}
    curl(node.http, "policies/%2F/ha", "PUT", {"pattern": QUEUE, "definition": definition})


def seen(node):
    return curl(node.http, f"queues/%2F/{QUEUE}")


def in_sync(node):
    until(lambda: len(seen(node)["synchronised_slave_nodes"]) == 2)


def test_transient_messages_outlive_a_restart_of_one_node_after_the_other(nodes):
    publish(nodes[0], [b"before the policy"])
    mirror(nodes[0])
    publish(nodes[0], [b"after it"])
    for node in nodes:
        in_sync(node)
        node.kill()
        node.start()
        in_sync(node)
    assert list(take(nodes[0], 2)) == [b"before the policy", b"after it"]


def test_what_only_the_old_leader_had_is_set_aside_and_can_be_published_again(nodes):
    old, other, _ = nodes
    bodies = [b"text", b"\xff\x00"]
    publish(old, bodies, delivery_mode=2, headers={"customer": 7})
    mirror(old, ha_sync_mode="manual", ha_promote_on_failure="always")
    old.kill()
    until(lambda: seen(other)["node"] != old.name)
    old.start()
    in_sync(old)
    assert seen(old)["messages"] == 0
    (file,) = (old.data / "set-aside").iterdir()
    old.ctl("publish_file", QUEUE, file)
    taken = take(other, 2)
    assert list(taken) == bodies
    assert taken[b"text"].headers == {"customer": 7}


def test_what_a_leader_cannot_read_any_more_comes_from_a_mirror(nodes):
    leader = nodes[0]
    bodies = [os.urandom(100_000) for _ in range(20)]
    publish(leader, bodies, delivery_mode=2)
    mirror(leader)
    in_sync(leader)
    # From now on it has them on its disk alone.
    leader.kill()
    leader.start()
    in_sync(leader)
    leader.ctl("transfer_queue_leader", QUEUE, leader.name)
    for path in leader.data.rglob("*.c*s"):
        with open(path, "r+b") as file:
            if (at := file.read().find(bodies[10][500:532])) >= 0:
                file.seek(at)
                file.write(bytes(32))
    assert set(take(nodes[1], 20)) == set(bodies)
    assert seen(leader)["node"] == leader.name, "the chunk is repaired in place"
    in_sync(leader)


def test_a_busy_worker_on_another_node_keeps_no_jobs_from_the_others(nodes):
    publish(nodes[0], [b"long", b"1", b"2"])
    with channel_to(nodes[1]) as busy:
        # As Celery's do.
        busy.basic_qos(prefetch_count=1, global_qos=True)
        assert next(busy.consume(QUEUE))[2] == b"long"
        assert list(take(nodes[2], 2)) == [b"1", b"2"]


@pytest.mark.parametrize("overflow", ["drop-head", "reject-publish"])
def test_what_a_consumer_waits_for_does_not_count_for_the_length_limit(nodes, overflow):
    mirror(nodes[0], max_length=2, overflow=overflow)
    publish(nodes[0], [b"first"])
    in_sync(nodes[0])
    with channel_to(nodes[1]) as consumer, channel_to(nodes[0]) as publisher:
        consumer.basic_qos(prefetch_count=11)
        coming = consumer.consume(QUEUE, inactivity_timeout=30)
        assert next(coming)[2] == b"first"
        # So that they come at once: ten for the consumer, two for the queue.
        publisher.tx_select()
        for n in range(12):
            publisher.basic_publish("", QUEUE, bytes([n]))
        publisher.tx_commit()
        for n in range(10):
            assert next(coming)[2] == bytes([n])
        assert publisher.queue_declare(QUEUE, passive=True).method.message_count == 2


@contextlib.contextmanager
def watching(node, key):
    """Gives what waits for so many events, and returns key and headers of each."""
    def told(n):
        until(lambda: channel.queue_declare("events", passive=True).method.message_count == n)
        events = [channel.basic_get("events", auto_ack=True) for _ in range(n)]
        return [(method.routing_key, properties.headers) for method, properties, _ in events]

    with channel_to(node) as channel:
        channel.queue_declare("events", durable=True)
        channel.queue_bind("events", "amq.rabbitmq.event", key)
        yield told


def test_events_tell_of_consumers_on_another_node_than_their_queue(nodes):
    with watching(nodes[2], "consumer.*") as told, channel_to(nodes[1]) as worker:
        # The consumer's node hears of the deletion from the leader first, or from the agreement.
        for deleter in nodes:
            publish(nodes[0], [])
            worker.basic_cancel(worker.basic_consume(QUEUE, print))
            worker.basic_consume(QUEUE, print)
            keys, (*_, created) = zip(*told(3))
            assert keys == ("consumer.created", "consumer.deleted", "consumer.created")
            curl(deleter.http, f"queues/%2F/{QUEUE}", "DELETE")
            # As with RabbitMQ the queue tells of it, and the channel does.
            keys, deleted = zip(*told(2))
            assert keys == ("consumer.deleted",) * 2
            assert {headers.get("user_who_performed_action") for headers in deleted} == {"guest", None}
            assert all(headers[name] == created[name] for headers in deleted for name in ("consumer_tag", "channel", "queue"))
        publish(nodes[0], [])
        worker.basic_consume(QUEUE, print)
        nodes[0].kill()
        assert [key for key, _ in told(2)] == ["consumer.created", "consumer.deleted"]


def test_the_event_of_a_new_queue_names_its_leader(nodes):
    mirror(nodes[0], ha_mode="nodes", ha_params=[nodes[1].name])
    with watching(nodes[2], "queue.created") as told:
        publish(nodes[0], [])
        assert [headers["leader"] for _, headers in told(1)] == [nodes[1].name]
