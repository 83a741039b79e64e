"""The tests' own brokers."""
import pytest
from clients import MqttBroker
from nodes import BINARY, running, running_cluster


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    if not BINARY:
        pytest.skip("LEVERET_BIN does not name a binary")
    return tmp_path_factory.mktemp("brokers")


@pytest.fixture(scope="module")
def broker(folder):
    with running([MqttBroker(folder, 1)]) as (broker,):
        yield broker


@pytest.fixture(scope="module")
def nodes(folder):
    with running_cluster(folder, MqttBroker) as nodes:
        yield nodes
