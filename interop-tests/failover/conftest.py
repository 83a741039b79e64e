"""A cluster and programs for each test that asks for them."""
import pytest

from load import Programs
from nodes import BINARY, three


@pytest.fixture
def nodes(tmp_path):
    if not BINARY:
        pytest.skip("LEVERET_BIN names no broker to start")
    yield from three(tmp_path)


@pytest.fixture
def programs():
    started = []
    yield lambda brokers: started.append(Programs(brokers)) or started[0]
    for each in started:
        each.kill()
