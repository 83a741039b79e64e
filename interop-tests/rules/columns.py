"""The columns of the table: each protocol on each of its listeners."""
from dataclasses import dataclass, replace

from client import Client
from client_amqp091 import Amqp091Client
from client_amqp10 import Amqp10Client
from client_mqtt import Mqtt5Client, Mqtt311Client
from client_service_bus import ServiceBusSdkClient
from client_stomp import StompClient
from client_stream import StreamClient


@dataclass(frozen=True)
class Column:
    name: str
    client: type[Client]
    # Its crate in crates/protocols, and its dialect if the crate has several.
    source: str
    # The section of the configuration that has its `listen` and `tls_listen`.
    section: str
    # The `protocol` of a connection in the HTTP API.
    title: str
    # The `protocol` label of the metrics of messages and of logins.
    label: str
    login_label: str

    @property
    def is_websocket(self) -> bool:
        return self.section.startswith("web_")

    def over_websocket(self) -> "Column":
        return replace(self, name=f"web-{self.name}", section=f"web_{self.section}", title=f"Web {self.title}")


AMQP_091 = Column("amqp091", Amqp091Client, "amqp091", "amqp", "AMQP 0-9-1", "amqp091", "amqp091")
AMQP_10 = Column("amqp10", Amqp10Client, "amqp10/rabbitmq", "amqp", "AMQP 1-0", "amqp10", "amqp10")
SERVICE_BUS = Column("service-bus", ServiceBusSdkClient, "amqp10/service_bus", "amqp", "AMQP 1-0", "amqp10", "amqp10")
MQTT_311 = Column("mqtt311", Mqtt311Client, "mqtt", "mqtt", "MQTT 3-1-1", "mqtt311", "mqtt")
MQTT_5 = Column("mqtt5", Mqtt5Client, "mqtt", "mqtt", "MQTT 5-0", "mqtt50", "mqtt")
STOMP = Column("stomp", StompClient, "stomp", "stomp", "STOMP 1.2", "stomp12", "stomp")
STREAM = Column("stream", StreamClient, "stream", "stream", "stream", "stream", "stream")

WITH_WEBSOCKET = [AMQP_10, SERVICE_BUS, MQTT_311, MQTT_5, STOMP]
COLUMNS = [AMQP_091, STREAM, *WITH_WEBSOCKET, *(column.over_websocket() for column in WITH_WEBSOCKET)]
SECTIONS = sorted({column.section for column in COLUMNS})
