"""Probes for Service Bus: entities and their updates, the states of messages, sessions, rules, forwarding and access."""
import time
from datetime import datetime, timedelta, timezone
from typing import Any

import pika
import pytest
from azure.servicebus import ServiceBusClient, ServiceBusMessage
from azure.servicebus.amqp import AmqpAnnotatedMessage
from azure.servicebus.management import (
    AuthorizationRule,
    CorrelationRuleFilter,
    ServiceBusAdministrationClient,
    SqlRuleAction,
    SqlRuleFilter,
)
from brokers import Broker
from nodes import until
from operations import api, channel_to
from probe import LONG_MS, TIMER_WAIT_SECONDS, Probe, is_due_soon

TIMEOUT_S = 60

# The longest history of duplicate detection.
HISTORY = timedelta(days=7)

ROOT_KEY = "SharedAccessKeyName=RootManageSharedAccessKey;SharedAccessKey=SAS_KEY_VALUE"


class ServiceBusQueues(Probe):
    """A queue whose properties were updated. Per round it gets a deferred, a dead, a scheduled and a cancelled message."""

    level = 2
    LOCK, DELIVERIES_MAX = timedelta(seconds=77), 7

    # The limit is ten years from the broker's time.
    SCHEDULED_SECONDS = LONG_MS / 1000 - 86_400

    def replicated_queues(self) -> list[str]:
        return [self.named("bus")]

    def define(self, broker: Broker) -> None:
        with admin_of(broker) as admin:
            queue = admin.create_queue(
                self.named("bus"), requires_duplicate_detection=True, duplicate_detection_history_time_window=HISTORY)
            admin.update_queue(queue, lock_duration=self.LOCK, max_delivery_count=self.DELIVERIES_MAX)

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        def message(role: str) -> ServiceBusMessage:
            return ServiceBusMessage(f"{name}/{role}", message_id=f"{name}/{role}")

        queue, began = self.named("bus"), time.time()
        with client_of(broker) as client, client.get_queue_sender(queue) as sender, client.get_queue_receiver(queue) as receiver:
            sender.send_messages([message("deferred"), message("dead")])
            deferred, dead = take(receiver, 2)
            receiver.defer_message(deferred)
            receiver.dead_letter_message(dead, reason=name, error_description="é" * 2000)
            # These confirms also show that the settlements are on disk.
            due = time_of(began + self.SCHEDULED_SECONDS)
            _, cancelled = sender.schedule_messages([message("scheduled"), message("cancelled")], due)
            sender.cancel_scheduled_messages(cancelled)
            stored = [describe(each) for each in receiver.peek_messages(250, sequence_number=deferred.sequence_number)]
        assert [each[:2] for each in stored] == [[f"{name}/deferred", "DEFERRED"], [f"{name}/scheduled", "SCHEDULED"]]
        return {"name": name, "began": began, "deferred": deferred.sequence_number, "stored": stored}

    def check(self, broker: Broker) -> None:
        queue, names = self.named("bus"), [each["name"] for each in self.rounds]
        with admin_of(broker) as admin:
            found = admin.get_queue(queue)
        assert (found.lock_duration, found.max_delivery_count) == (self.LOCK, self.DELIVERIES_MAX)
        assert (found.requires_duplicate_detection, found.duplicate_detection_history_time_window) == (True, HISTORY)
        with client_of(broker) as client:
            if not is_due_soon(self.rounds[0]["began"] + HISTORY.total_seconds()):
                with client.get_queue_sender(queue) as sender:
                    sender.send_messages(ServiceBusMessage("a duplicate", message_id=f"{names[0]}/deferred"))
            with client.get_queue_receiver(queue, receive_mode="receiveanddelete") as receiver:
                stored = [describe(each) for each in receiver.peek_messages(250, sequence_number=1)]
                assert stored == [message for each in self.rounds for message in each["stored"]]
                deferred = receiver.receive_deferred_messages([each["deferred"] for each in self.rounds])
                assert texts(deferred) == [f"{name}/deferred" for name in names]
            with client.get_queue_receiver(queue, sub_queue="deadletter") as receiver:
                dead = [(str(each), each.dead_letter_reason, each.dead_letter_error_description) for each in take(receiver, len(names))]
                assert dead == [(f"{name}/dead", name, "é" * 2000) for name in names]


class ServiceBusSessions(Probe):
    """A session per round with two messages and a state that has replaced another."""

    level = 2

    def replicated_queues(self) -> list[str]:
        return [self.named("bus-sessions")]

    def define(self, broker: Broker) -> None:
        with admin_of(broker) as admin:
            admin.create_queue(self.named("bus-sessions"), requires_session=True)

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        queue = self.named("bus-sessions")
        with client_of(broker) as client:
            with client.get_queue_sender(queue) as sender:
                sender.send_messages([ServiceBusMessage(f"{name}/{number}", session_id=name) for number in (0, 1)])
            with client.get_queue_receiver(queue, session_id=name) as receiver:
                for state in b"replaced", b"\0\xff" + name.encode():
                    receiver.session.set_state(state)
        return {"name": name}

    def check(self, broker: Broker) -> None:
        with client_of(broker) as client:
            for name in (each["name"] for each in self.rounds):
                with client.get_queue_receiver(self.named("bus-sessions"), session_id=name) as receiver:
                    assert receiver.session.get_state() == b"\0\xff" + name.encode()
                    assert texts(take(receiver, 2)) == [f"{name}/0", f"{name}/1"]


class ServiceBusTopics(Probe):
    """An updated topic with a SQL rule that has an action, and a correlation rule whose subscription forwards to a queue.

    Per round, each rule matches one message, and the first also one that is scheduled for a short time."""

    level = 2
    TIME_TO_LIVE = timedelta(milliseconds=LONG_MS)

    def define(self, broker: Broker) -> None:
        topic = self.named("bus-topic")
        with admin_of(broker) as admin:
            admin.update_topic(admin.create_topic(topic), default_message_time_to_live=self.TIME_TO_LIVE)
            admin.create_queue(self.named("bus-forwarded"))
            admin.create_subscription(topic, "sql")
            admin.create_subscription(topic, "correlation", forward_to=self.named("bus-forwarded"))
            condition = SqlRuleFilter("amount > @least", parameters={"@least": 10})
            admin.create_rule(topic, "sql", "large", filter=condition, action=SqlRuleAction("SET doubled = amount * 2"))
            admin.create_rule(topic, "correlation", "red", filter=CorrelationRuleFilter(label="red", properties={"amount": 1}))
            for subscription in "sql", "correlation":
                admin.delete_rule(topic, subscription, "$Default")

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        def message(role: str, amount: int) -> ServiceBusMessage:
            return ServiceBusMessage(f"{name}/{role}", subject=role, application_properties={"amount": amount})

        due = time.time() + delay_ms / 1000
        with client_of(broker) as client, client.get_topic_sender(self.named("bus-topic")) as sender:
            sender.send_messages([message("unmatched", 1), message("large", 11), message("red", 1)])
            sender.schedule_messages(message("scheduled", 11), time_of(due))
        return {"name": name, "due": due}

    def check(self, broker: Broker) -> None:
        topic, rounds = self.named("bus-topic"), [*self.rounds, self.add(broker, "checked", 0)]
        with admin_of(broker) as admin:
            assert admin.get_topic(topic).default_message_time_to_live == self.TIME_TO_LIVE
        expected = [f"{each['name']}/large" for each in rounds] + [f"{each['name']}/scheduled" for each in rounds if is_due_soon(each["due"])]
        with client_of(broker) as client:
            with client.get_subscription_receiver(topic, "sql", receive_mode="receiveanddelete") as receiver:
                taken = take(receiver, len(expected), TIMER_WAIT_SECONDS)
            assert sorted(texts(taken)) == sorted(expected)
            assert {each.application_properties[b"doubled"] for each in taken} == {22}
            with client.get_queue_receiver(self.named("bus-forwarded"), receive_mode="receiveanddelete") as receiver:
                # Forwarding may repeat a message after a failover.
                forwarded: set[str] = set()
                while "checked/red" not in forwarded:
                    forwarded.update(texts(take(receiver, 1)))
                assert forwarded == {f"{each['name']}/red" for each in rounds}


class ServiceBusSchedules(Probe):
    """Per round: messages that wait on a topic for years, for a short time, and until the round or the check cancels them.

    The subscription's rule has a duration and a time as parameters."""

    level = 3
    PARAMETERS = (("@span", timedelta(seconds=90)), ("@since", datetime(2020, 1, 2, 3, 4, 5, tzinfo=timezone.utc)))

    def replicated_queues(self) -> list[str]:
        return [f"amq.scheduled.{self.named('bus-schedules')}"]

    def define(self, broker: Broker) -> None:
        topic = self.named("bus-schedules")
        with admin_of(broker) as admin:
            admin.create_topic(topic)
            admin.create_subscription(topic, "due")
            condition = SqlRuleFilter("sys.EnqueuedTimeUtc > @since + @span", parameters=dict(self.PARAMETERS))
            admin.create_rule(topic, "due", "recent", filter=condition)
            admin.delete_rule(topic, "due", "$Default")

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        topic, due = self.named("bus-schedules"), time.time() + delay_ms / 1000
        waiting = [ServiceBusMessage(f"{name}/{role}") for role in ("years/kept", "years/cancelled later", "years/cancelled")]
        with client_of(broker) as client, client.get_topic_sender(topic) as sender:
            _, later, cancelled = sender.schedule_messages(waiting, time_of(time.time() + ServiceBusQueues.SCHEDULED_SECONDS))
            sender.cancel_scheduled_messages(cancelled)
            sender.schedule_messages(ServiceBusMessage(f"{name}/soon"), time_of(due))
            stored = [each for each in self.browse(broker) if each[0].startswith(f"{name}/")]
        assert [text for text, _ in stored] == sorted(texts(waiting[:2]))
        return {"name": name, "due": due, "later": later, "stored": stored}

    def check(self, broker: Broker) -> None:
        topic, stored = self.named("bus-schedules"), sorted(message for each in self.rounds for message in each["stored"])
        expected = [f"{each['name']}/soon" for each in self.rounds if is_due_soon(each["due"])]
        with client_of(broker) as client:
            with client.get_subscription_receiver(topic, "due", receive_mode="receiveanddelete") as receiver:
                # A crash during its release may repeat a message.
                released: set[str] = set()
                while not released.issuperset(expected):
                    released.update(texts(take(receiver, 1, TIMER_WAIT_SECONDS)))
                assert released == set(expected)
            assert self.browse(broker) == stored
            with client.get_topic_sender(topic) as sender:
                sender.cancel_scheduled_messages([each["later"] for each in self.rounds])
            assert self.browse(broker) == [each for each in stored if each[0].endswith("/kept")]
        n_scheduled = 2 * len(self.rounds) - len(expected)
        with admin_of(broker) as admin:
            parameters = admin.get_rule(topic, "due", "recent").filter.parameters
            assert parameters == dict(self.PARAMETERS), parameters
            until(lambda: admin.get_topic_runtime_properties(topic).scheduled_message_count == n_scheduled)

    def browse(self, broker: Broker) -> list[list]:
        """The texts and due times of the messages that wait for years. Python's SDK cannot peek at a topic."""
        page = api(broker, "GET", "leveret", "queues", "/", *self.replicated_queues(), "browse")
        return sorted([each["payload"], each["delayed_until"]] for each in page["messages"] if "/years/" in each["payload"])


class ServiceBusAccess(Probe):
    """Per round: a queue that is disabled for receiving and has a key of its own, and a message with a delivery annotation."""

    level = 3
    SECRET = "the key of one entity"
    IDLE = timedelta(milliseconds=LONG_MS)

    def define(self, broker: Broker) -> None:
        """The rounds share nothing."""

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        queue, rule = self.named(name, "bus-access"), AuthorizationRule(key_name="sender", rights=["Send"], primary_key=self.SECRET)
        with admin_of(broker) as admin:
            created = admin.create_queue(queue, authorization_rules=[rule], auto_delete_on_idle=self.IDLE)
            admin.update_queue(created, status="ReceiveDisabled")
            self.send(broker, queue, "stored")
            return {"queue": queue, "times": self.times(admin, queue)}

    def check(self, broker: Broker) -> None:
        with admin_of(broker) as admin, client_of(broker) as client:
            for each in self.rounds:
                queue, found = each["queue"], admin.get_queue(each["queue"])
                assert (found.status, found.auto_delete_on_idle, self.times(admin, queue)) == ("ReceiveDisabled", self.IDLE, each["times"])
                self.send(broker, queue, "new")
                with channel_to(broker) as channel, pytest.raises(pika.exceptions.ChannelClosedByBroker, match="disabled"):
                    channel.basic_get(queue)
                admin.update_queue(found, status="Active")
                with client.get_queue_receiver(queue, receive_mode="receiveanddelete") as receiver:
                    taken = [(str(message), message.raw_amqp_message.delivery_annotations[b"hop"]) for message in take(receiver, 2)]
                assert taken == [("stored", 1), ("new", 1)]

    def send(self, broker: Broker, queue: str, text: str) -> None:
        key = f"SharedAccessKeyName=sender;SharedAccessKey={self.SECRET}"
        with client_of(broker, key) as client, client.get_queue_sender(queue) as sender:
            sender.send_messages(AmqpAnnotatedMessage(data_body=text, delivery_annotations={"hop": 1}))

    @staticmethod
    def times(admin: Any, queue: str) -> list[str]:
        found = admin.get_queue_runtime_properties(queue)
        return [found.created_at_utc.isoformat(), found.updated_at_utc.isoformat()]


def connection_string(broker: Broker, key: str = ROOT_KEY) -> str:
    return f"Endpoint=sb://127.0.0.1:{broker.amqp};{key};UseDevelopmentEmulator=true"


def client_of(broker: Broker, key: str = ROOT_KEY) -> Any:
    """A client that does not retry, so that no fault is hidden."""
    return ServiceBusClient.from_connection_string(connection_string(broker, key), retry_total=0)


def admin_of(broker: Broker) -> Any:
    return ServiceBusAdministrationClient.from_connection_string(
        connection_string(broker), connection_verify=str(broker.certificate), use_env_settings=False, retry_total=0)


def take(receiver: Any, n_messages: int, seconds: int = TIMEOUT_S) -> list[Any]:
    messages: list[Any] = []
    while len(messages) < n_messages:
        arrived = receiver.receive_messages(n_messages - len(messages), max_wait_time=seconds)
        assert arrived, f"only {texts(messages)} arrived"
        messages += arrived
    return messages


def texts(messages: list[Any]) -> list[str]:
    return [str(message) for message in messages]


def describe(message: Any) -> list:
    times = message.enqueued_time_utc, message.scheduled_enqueue_time_utc
    return [str(message), message.state.name, message.sequence_number, *(at and at.isoformat() for at in times)]


def time_of(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, timezone.utc)
