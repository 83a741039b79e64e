"""The tests' own brokers."""
import pytest
from clients import MqttBroker
from nodes import BINARY, free_port, running, until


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
    seeds = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = [MqttBroker(folder, at + 1, seed, LEVERET_CLUSTER_SEEDS=",".join(seeds)) for at, seed in enumerate(seeds)]
    with running(nodes):
        until(lambda: all(node.can_be_missed() for node in nodes))
        yield nodes
