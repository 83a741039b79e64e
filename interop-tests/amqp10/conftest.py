"""The tests' own brokers."""
import pytest
from clients import Amqp10Broker
from nodes import free_port, running, until


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with running([Amqp10Broker(tmp_path_factory.mktemp("broker"), 1)]) as (broker,):
        yield broker


@pytest.fixture
def nodes(tmp_path):
    seeds = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = [Amqp10Broker(tmp_path, n, seed, LEVERET_CLUSTER_SEEDS=",".join(seeds)) for n, seed in enumerate(seeds, 1)]
    with running(nodes):
        until(lambda: all(node.can_be_missed() for node in nodes))
        yield nodes
