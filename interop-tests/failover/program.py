"""Publishes with confirms and consumes with acks, with pika, and connects again to whichever broker lets it in.

    program.py NAME QUEUE HOST:PORT...

Says what happens, a line each, until it reads `publish no more`, and then `end`.
With REJECT_EVERY=N in the environment it rejects the messages whose number is a multiple of N."""
import itertools
import os
import sys
import threading
import time

import pika
from pika.adapters.utils.connection_workflow import AMQPConnectorException

name, queue, *brokers = sys.argv[1:]
reject_every = int(os.environ.get("REJECT_EVERY", "0"))
publishing, consuming = threading.Event(), threading.Event()
numbers = itertools.count()


def say(*words):
    # One write, so that lines of two threads do not mix.
    sys.stdout.write(" ".join(words) + "\n")
    sys.stdout.flush()


def keep(wanted, work):
    for broker in itertools.cycle(brokers):
        if not wanted.is_set():
            return
        host, port = broker.split(":")
        parameters = pika.ConnectionParameters(host, int(port), heartbeat=5, socket_timeout=5)
        try:
            with pika.BlockingConnection(parameters) as connection:
                work(connection.channel())
        except (pika.exceptions.AMQPError, AMQPConnectorException, OSError):
            time.sleep(0.1)


def publish(channel):
    channel.confirm_delivery()
    say("connected", "publisher")
    while publishing.is_set():
        message = f"{name}-{next(numbers)}"
        say("publishes", message)
        persistent = pika.BasicProperties(delivery_mode=2)
        channel.basic_publish("", queue, message.encode(), persistent, mandatory=True)
        say("confirmed", message)


def consume(channel):
    channel.basic_qos(prefetch_count=20)
    say("connected", "consumer")
    for method, _, body in channel.consume(queue, inactivity_timeout=0.2):
        if method:
            say("again" if method.redelivered else "new", body.decode())
            if reject_every and int(body.rpartition(b"-")[2]) % reject_every == 0:
                channel.basic_reject(method.delivery_tag, requeue=False)
            else:
                channel.basic_ack(method.delivery_tag)
        if not consuming.is_set():
            return


publishing.set()
consuming.set()
publisher = threading.Thread(target=keep, args=(publishing, publish))
consumer = threading.Thread(target=keep, args=(consuming, consume))
publisher.start()
consumer.start()
sys.stdin.readline()
publishing.clear()
publisher.join()
say("quiet")
sys.stdin.readline()
consuming.clear()
consumer.join()
