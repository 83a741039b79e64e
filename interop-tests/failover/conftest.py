"""A cluster for each test that asks for one."""
import pytest

from nodes import BINARY, three


@pytest.fixture
def nodes(tmp_path):
    if not BINARY:
        pytest.skip("LEVERET_BIN names no broker to start")
    yield from three(tmp_path)
