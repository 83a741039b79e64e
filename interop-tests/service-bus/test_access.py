"""Keys, tokens and the permissions of a key's user."""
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
    with open(bus.broker.log.name) as log:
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
