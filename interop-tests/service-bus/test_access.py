"""Keys, tokens and the permissions of a key's user."""
import contextlib
from http.client import HTTPConnection

import pytest
from azure.core.exceptions import (
    ClientAuthenticationError,
    HttpResponseError,
    ResourceNotFoundError,
)
from azure.servicebus import ServiceBusMessage
from azure.servicebus.exceptions import (
    ServiceBusAuthenticationError,
    ServiceBusAuthorizationError,
)
from azure.servicebus.management import AuthorizationRule
from clients import KEY, key_of, take, texts
from nodes import curl

REFUSED = (ServiceBusAuthenticationError, ServiceBusAuthorizationError)


def send_with(credential, bus):
    with bus.broker.client(credential) as client, client.get_queue_sender(bus.name) as sender:
        sender.send_messages(ServiceBusMessage("sent"))


def test_a_wrong_key_or_token_is_refused(bus):
    bus.admin.create_queue(bus.name)
    wrong_key = key_of("app") + "?"
    for credential in (wrong_key, key_of("unknown"), bus.broker.token(bus.name, -10), bus.broker.token("another", 3600)):
        with pytest.raises(REFUSED):
            send_with(credential, bus)
    with bus.broker.admin(wrong_key) as admin, pytest.raises(ClientAuthenticationError):
        admin.delete_queue(bus.name)
    send_with(bus.broker.token(bus.name, 3600), bus)
    assert texts(bus.peek()) == ["sent"]
    with bus.broker.log.open() as log:
        assert not any(KEY in line or "sig=" in line for line in log)


def test_a_key_has_the_permissions_of_its_user(bus):
    for user in ("reader", "stranger"):
        curl(bus.broker.http, f"users/{user}", "PUT", {"password_hash": "", "tags": ""})
    curl(bus.broker.http, "permissions/%2F/reader", "PUT", {"configure": "", "write": "", "read": f"^{bus.name}$"})
    bus.admin.create_queue(bus.name)
    bus.send("for the reader")
    with pytest.raises(REFUSED):
        send_with(key_of("reader"), bus)
    with pytest.raises(ServiceBusAuthenticationError):
        send_with(key_of("stranger"), bus)
    for user in ("reader", "stranger"):
        with bus.broker.admin(key_of(user)) as admin, pytest.raises(HttpResponseError) as refusal:
            admin.delete_queue(bus.name)
        assert refusal.value.status_code == 401
    with bus.broker.client(key_of("reader")) as client:
        with client.get_queue_receiver(bus.name) as receiver:
            assert texts(take(receiver, 1)) == ["for the reader"]
        with pytest.raises(REFUSED), client.get_queue_receiver(bus.name, sub_queue="deadletter"):
            pass


def test_a_key_sees_only_its_vhost(bus):
    curl(bus.broker.http, "vhosts/tenant", "PUT", {})
    curl(bus.broker.http, "permissions/tenant/guest", "PUT", {"configure": ".*", "write": ".*", "read": ".*"})
    bus.admin.create_queue(bus.name)
    with pytest.raises(ServiceBusAuthenticationError):
        send_with(key_of("tenant"), bus)
    with bus.broker.admin(key_of("tenant")) as admin:
        with pytest.raises(ResourceNotFoundError):
            admin.get_queue(bus.name)
        admin.create_queue(bus.name)
    send_with(key_of("tenant"), bus)
    assert bus.peek() == []


def test_the_key_of_an_entity_has_its_rights_and_is_shown_only_to_its_user(bus):
    secret = "the key of one entity"
    sender, listener = (f"SharedAccessKeyName={right};SharedAccessKey={secret}" for right in ("Send", "Listen"))
    rules = [AuthorizationRule(key_name=right, rights=[right], primary_key=secret) for right in ("Send", "Listen")]
    queue = bus.admin.create_queue(bus.name, authorization_rules=rules)
    assert [rule.primary_key for rule in queue.authorization_rules] == [secret, secret]
    assert secret not in str([curl(bus.broker.http, path) for path in ("queues", "definitions")])
    curl(bus.broker.http, "users/viewer", "PUT", {"password_hash": "", "tags": ""})
    curl(bus.broker.http, "permissions/%2F/viewer", "PUT", {"configure": ".*", "write": ".*", "read": ".*"})
    with bus.broker.admin(key_of("viewer")) as admin:
        shown = admin.get_queue(bus.name)
        assert not shown.authorization_rules
        admin.update_queue(shown, max_delivery_count=3)

    send_with(sender, bus)
    with pytest.raises(REFUSED):
        send_with(listener, bus)
    with bus.broker.client(listener) as client, client.get_queue_receiver(bus.name) as receiver:
        assert texts(receiver.peek_messages()) == texts(take(receiver, 1)) == ["sent"]
    for right, method, path, status in (("Listen", "GET", "", 401), ("Listen", "POST", "/messages", 401), ("Send", "POST", "/messages", 201)):
        token = bus.broker.token(bus.name, 3600, right, secret).removeprefix("SharedAccessSignature=")
        with contextlib.closing(HTTPConnection("127.0.0.1", bus.broker.amqp)) as connection:
            connection.request(method, f"/{bus.name}{path}", headers={"Authorization": token})
            assert connection.getresponse().status == status
    bus.admin.update_queue(queue, authorization_rules=rules[1:])
    with pytest.raises(REFUSED):
        send_with(sender, bus)
