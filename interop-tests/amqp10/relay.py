"""Copies messages between queues with RabbitMQ's client: `relay.py SOURCE TARGET URL...`. It moves on when a node fails."""
import sys

from rabbitmq_amqp_python_client import (
    AddressHelper,
    AMQPMessagingHandler,
    Environment,
    Event,
    Message,
    Publisher,
    RecoveryConfiguration,
)
from rabbitmq_amqp_python_client.qpid.proton import ConnectionException
from rabbitmq_amqp_python_client.qpid.proton.utils import SendException


class Relay(AMQPMessagingHandler):
    def __init__(self, publisher: Publisher) -> None:
        super().__init__()
        self.publisher = publisher

    def on_amqp_message(self, event: Event) -> None:
        original = event.message
        copy = Message(bytes(original.body), id=original.id, application_properties=original.application_properties)
        try:
            self.publisher.publish(copy)
        except SendException:
            self.delivery_context.requeue(event)
        else:
            self.delivery_context.accept(event)


def main(source: str, target: str, *urls: str) -> None:
    for url in urls:
        environment = Environment(url, recovery_configuration=RecoveryConfiguration(active_recovery=False))
        try:
            # A publish blocks, so it needs another connection than the one that calls the handler.
            publishing, consuming = environment.connection(), environment.connection()
            publishing.dial()
            consuming.dial()
            relay = Relay(publishing.publisher(AddressHelper.queue_address(target)))
            consuming.consumer(AddressHelper.queue_address(source), relay).run()
        except ConnectionException as error:
            print(error, file=sys.stderr)


if __name__ == "__main__":
    main(*sys.argv[1:])
