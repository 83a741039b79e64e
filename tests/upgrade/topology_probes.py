"""Probes for the definitions of feature level 1: federation exchanges, the owners of links, and ASCII patterns.

Every link has local URIs, so it connects within its broker's process."""
import json
import re

import pika
import pytest
from brokers import Broker
from messages import assert_queue_holds, message, publish
from nodes import until
from operations import api, channel_to
from probe import Probe, await_message, set_policy

PASSWORD = "secret"


def permit(broker: Broker, user: str, configure: str = ".*", read: str = ".*") -> None:
    api(broker, "PUT", "permissions", "/", user, body={"configure": configure, "write": ".*", "read": read})


class FederationExchanges(Probe):
    """An `x-federation-upstream` exchange per round, which a fanout would differ from only by its type and its filter."""

    TYPE = "x-federation-upstream"
    is_durable = True

    @staticmethod
    def arguments() -> dict:
        return {"x-max-hops": pika.compat.long(2), "x-downstream-name": "east", "x-downstream-vhost": "/"}

    def define(self, broker: Broker) -> None:
        """The rounds share nothing."""

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        exchange = self.named(name, "hops")
        with channel_to(broker) as channel:
            channel.exchange_declare(exchange, self.TYPE, durable=self.is_durable, arguments=self.arguments())
            channel.queue_declare(exchange, durable=True)
            channel.queue_bind(exchange, exchange)
        return {"exchange": exchange}

    def check(self, broker: Broker) -> None:
        for exchange in (each["exchange"] for each in self.rounds):
            shown = api(broker, "GET", "exchanges", "/", exchange)
            assert (shown["type"], shown["arguments"]) == (self.TYPE, self.arguments())
            paths = {"one hop": ["west"], "two hops": ["west", "north"], "from the downstream": ["east"]}
            sent = [message(name, exchange, "", headers={"x-received-from": [{"cluster-name": at, "vhost": "/"} for at in path]})
                    for name, path in paths.items()]
            with channel_to(broker) as channel:
                channel.exchange_declare(exchange, self.TYPE, durable=self.is_durable, arguments=self.arguments())
                for described in sent:
                    publish(channel, described)
                with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="inequivalent arg 'type'"):
                    channel.exchange_declare(exchange, "fanout", durable=self.is_durable, arguments=self.arguments())
            assert_queue_holds(broker, exchange, sent[:1])


class TransientFederationExchanges(FederationExchanges):
    """The same, replicated outside Raft. It lasts only while its cluster runs."""

    is_durable = False

    def named(self, *parts: str) -> str:
        return super().named("transient", *parts)


class Links(Probe):
    """Per round: a shovel of the operator, one of a user, and one that its user lacks the permission for; and an exchange
    that is federated by the user's upstream and the operator's upstream set. A link that lost its owner would not run."""

    def define(self, broker: Broker) -> None:
        api(broker, "PUT", "users", self.named("linker"), body={"password": PASSWORD, "tags": "policymaker"})
        permit(broker, self.named("linker"), read=r"\.(open|upstream)$|^federation")

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        def by_user(component: str, parameter: str, value: object) -> None:
            login = f"{self.named('linker')}:{PASSWORD}"
            api(broker, "PUT", "parameters", component, "/", parameter, body={"value": value}, login=login)

        def by_operator(component: str, parameter: str, value: object) -> None:
            broker.ctl("-q", "set_parameter", component, parameter, json.dumps(value))

        target, upstream, downstream = (self.named(name, part) for part in ("target", "upstream", "downstream"))
        with channel_to(broker) as channel:
            for queue in "target", "private", "open", "locked":
                channel.queue_declare(self.named(name, queue), durable=True)
            for exchange in upstream, downstream:
                channel.exchange_declare(exchange, "fanout", durable=True)
            channel.queue_bind(target, downstream)
            publish(channel, message("locked", "", self.named(name, "locked")))
        for put, queue in (by_operator, "private"), (by_user, "open"), (by_user, "locked"):
            source = self.named(name, queue)
            put("shovel", source, {"src-uri": "amqp://", "src-queue": source, "dest-uri": "amqp://", "dest-queue": target,
                                   "reconnect-delay": 1})
        by_user("federation-upstream", upstream, {"uri": "amqp://", "reconnect-delay": 1})
        by_operator("federation-upstream-set", upstream, [{"upstream": upstream, "exchange": upstream}])
        set_policy(broker, downstream, {"federation-upstream-set": upstream}, "exchanges")
        self.await_federation(broker, downstream)
        self.await_refusal(broker, self.named(name, "locked"))
        return {"name": name, "upstream_queues": self.upstream_queues(broker, upstream)}

    def check(self, broker: Broker) -> None:
        for each in self.rounds:
            self.check_running(broker, each["name"])
            # The name has the cluster name from when the upstream was defined, which is stored with its owner.
            assert self.upstream_queues(broker, self.named(each["name"], "upstream")) == each["upstream_queues"]
            self.await_refusal(broker, self.named(each["name"], "locked"))
        permit(broker, self.named("linker"))
        with channel_to(broker) as channel:
            for each in self.rounds:
                await_message(channel, self.named(each["name"], "target"), "locked")

    def check_running(self, broker: Broker, name: str) -> None:
        self.await_federation(broker, self.named(name, "downstream"))
        with channel_to(broker) as channel:
            for queue in "private", "open":
                publish(channel, message(queue, "", self.named(name, queue)))
                await_message(channel, self.named(name, "target"), queue)
            publish(channel, message("federated", self.named(name, "upstream"), ""))
            hops = await_message(channel, self.named(name, "target"), "federated").headers["x-received-from"]
            assert len(hops) == 1

    @staticmethod
    def await_federation(broker: Broker, exchange: str) -> None:
        until(lambda: [link["leveret_state"] for link in api(broker, "GET", "federation-links")
                       if link.get("exchange") == exchange] == ["running"])

    def await_refusal(self, broker: Broker, shovel: str) -> None:
        def reason() -> str:
            return next((row.get("reason", "") for row in api(broker, "GET", "shovels") if row["name"] == shovel), "")

        until(lambda: "ACCESS_REFUSED" in reason() and self.named("linker") in reason())

    @staticmethod
    def upstream_queues(broker: Broker, exchange: str) -> list[str]:
        return [queue["name"] for queue in api(broker, "GET", "queues") if queue["name"].startswith(f"federation: {exchange} ")]


class Patterns(Probe):
    r"""Per round: a policy, an operator policy, a permission and a topic permission with `\w`, which must not match `é`."""

    def define(self, broker: Broker) -> None:
        """The rounds share nothing."""

    @staticmethod
    def pattern(stem: str) -> str:
        return rf"^{re.escape(stem)}\.\w+$"

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        stem = self.named(name, "word")
        pattern = self.pattern(stem)
        with channel_to(broker) as channel:
            for word in "cafe", "café":
                channel.queue_declare(f"{stem}.{word}", durable=True)
        for kind in "policies", "operator-policies":
            api(broker, "PUT", kind, "/", stem, body={"pattern": pattern, "apply-to": "queues", "definition": {"max-length": 9}})
        api(broker, "PUT", "users", stem, body={"password": PASSWORD, "tags": ""})
        permit(broker, stem, configure=pattern)
        api(broker, "PUT", "topic-permissions", "/", stem, body={"exchange": "amq.topic", "write": pattern, "read": ".*"})
        return {"stem": stem}

    def check(self, broker: Broker) -> None:
        for stem in (each["stem"] for each in self.rounds):
            shown = [api(broker, "GET", "policies", "/", stem)["pattern"],
                     api(broker, "GET", "operator-policies", "/", stem)["pattern"],
                     api(broker, "GET", "permissions", "/", stem)["configure"],
                     api(broker, "GET", "topic-permissions", "/", stem)[0]["write"]]
            assert shown == [self.pattern(stem)] * 4
            self.check_policies(broker, stem)
            self.check_permissions(broker, stem)

    @staticmethod
    def check_policies(broker: Broker, stem: str) -> None:
        with channel_to(broker) as channel:
            for word in "naive", "naïve":
                channel.queue_declare(f"{stem}.{word}", durable=True)
        for word in "cafe", "café", "naive", "naïve":
            queue = api(broker, "GET", "queues", "/", f"{stem}.{word}")
            applied = [queue.get("policy") == stem, queue.get("operator_policy") == stem]
            assert applied == [word.isascii()] * 2, word

    @staticmethod
    def check_permissions(broker: Broker, stem: str) -> None:
        login = pika.ConnectionParameters("127.0.0.1", broker.amqp, "/", pika.PlainCredentials(stem, PASSWORD))
        with pika.BlockingConnection(login) as connection:
            def attempt(word: str, is_publish: bool) -> None:
                channel = connection.channel()
                channel.confirm_delivery()
                if is_publish:
                    channel.basic_publish("amq.topic", f"{stem}.{word}", b"")
                else:
                    channel.queue_declare(f"{stem}.{word}", durable=True)

            for is_publish in False, True:
                attempt("cafe", is_publish)
                with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="ACCESS_REFUSED"):
                    attempt("café", is_publish)
