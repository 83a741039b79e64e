"""The tests' own brokers."""
import pytest
from clients import Amqp10Broker
from nodes import running, running_cluster


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with running([Amqp10Broker(tmp_path_factory.mktemp("broker"), 1)]) as (broker,):
        yield broker


@pytest.fixture
def nodes(tmp_path):
    with running_cluster(tmp_path, Amqp10Broker) as nodes:
        yield nodes
