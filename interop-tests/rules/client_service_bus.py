"""Azure Service Bus with Azure's SDK, which opens a connection for each sender and receiver."""
from typing import Any, ClassVar

import relays
import tokens
from azure.core.exceptions import HttpResponseError
from azure.servicebus import ServiceBusClient, ServiceBusMessage
from azure.servicebus.exceptions import ServiceBusError
from azure.servicebus.management import ServiceBusAdministrationClient
from client import POLL_S, Client, Delivery


class ServiceBusSdkClient(Client):
    REFUSALS = (ServiceBusError, HttpResponseError)
    QUEUE_ARGUMENTS: ClassVar[dict[str, Any]] = {"x-service-bus": True, "x-queue-type": "quorum"}

    token = staticmethod(tokens.shared_access_signature)

    def connect(self) -> None:
        self.sender: Any = None
        port = self.endpoint.port
        if self.endpoint.is_websocket:
            port = self.cleanup.enter_context(relays.over_websocket(port))
        client = ServiceBusClient.from_connection_string(self.connection_string(port), retry_total=0)
        self.client = self.cleanup.enter_context(client)

    def publish(self, queue: str, body: bytes) -> None:
        with self.refusals():
            self.sender = self.sender or self.client.get_queue_sender(queue)
            self.sender.send_messages(ServiceBusMessage(body))

    def subscribe(self, queue: str) -> None:
        with self.refusals():
            self.receiver = self.cleanup.enter_context(self.client.get_queue_receiver(queue))

    def create_queue(self) -> None:
        administration = ServiceBusAdministrationClient.from_connection_string(
            self.connection_string(self.endpoint.amqp_port), connection_verify=self.endpoint.certificate,
            use_env_settings=False, retry_total=0)
        with self.refusals(), administration:
            administration.create_queue(self.name)

    def poll(self) -> Delivery | None:
        with self.refusals():
            messages = self.receiver.receive_messages(1, max_wait_time=POLL_S)
        return Delivery(b"".join(messages[0].body), messages[0]) if messages else None

    def ack(self, delivery: Delivery) -> None:
        with self.refusals():
            self.receiver.complete_message(delivery.handle)

    def connection_string(self, port: int) -> str:
        if self.login.is_token:
            credential = f"SharedAccessSignature={self.login.secret}"
        else:
            credential = f"SharedAccessKeyName={self.login.user};SharedAccessKey={self.login.secret}"
        return f"Endpoint=sb://{relays.LOOPBACK}:{port};{credential};UseDevelopmentEmulator=true"
