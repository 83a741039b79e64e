"""AMQP 0-9-1 with pika."""
import collections

import pika
import tokens
from client import EXCHANGE, POLL_S, TOPIC, WINDOW, Client, Delivery, Refused
from relays import LOOPBACK


class Amqp091Client(Client):
    REFUSALS = (pika.exceptions.AMQPError, pika.adapters.utils.connection_workflow.AMQPConnectorException)

    token = staticmethod(tokens.json_web_token)

    def connect(self) -> None:
        self.deliveries: collections.deque[Delivery] = collections.deque()
        credentials = pika.PlainCredentials(self.login.user, self.login.secret)
        parameters = pika.ConnectionParameters(LOOPBACK, self.endpoint.port, self.login.vhost, credentials)
        with self.refusals():
            self.connection = pika.BlockingConnection(parameters)
            self.cleanup.callback(self.connection.close)
            self.channel = self.connection.channel()
            self.channel.confirm_delivery()
            self.channel.basic_qos(prefetch_count=WINDOW)

    def publish(self, queue: str, body: bytes) -> None:
        with self.refusals():
            self.channel.basic_publish(EXCHANGE, TOPIC, body, pika.BasicProperties(delivery_mode=2))

    def subscribe(self, queue: str) -> None:
        def on_message(_channel: object, method: pika.spec.Basic.Deliver, _properties: object, body: bytes) -> None:
            self.deliveries.append(Delivery(body, method.delivery_tag))

        with self.refusals():
            self.channel.basic_consume(queue, on_message)

    def create_queue(self) -> None:
        with self.refusals():
            queue = self.channel.queue_declare("", exclusive=True).method.queue
            self.channel.queue_bind(queue, EXCHANGE, TOPIC)

    def poll(self) -> Delivery | None:
        if not self.deliveries:
            with self.refusals():
                self.connection.process_data_events(POLL_S)
        if self.deliveries:
            return self.deliveries.popleft()
        if not self.channel.consumer_tags:
            raise Refused("the consumer has been cancelled")
        return None

    def ack(self, delivery: Delivery) -> None:
        with self.refusals():
            self.channel.basic_ack(delivery.handle)
