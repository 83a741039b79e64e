"""Fixtures that start brokers, and reports of their logs."""

import pytest
from brokers import Unavailable, exit_on_sigterm, own_brokers
from routes import Kind

# Sources and destinations. The last pair shows that the tests expect RabbitMQ's behaviour.
PAIRS = [("leveret", "leveret"), ("rabbitmq4", "leveret"), ("leveret", "rabbitmq4"), ("rabbitmq4", "rabbitmq4")]


def pytest_addoption(parser):
    everything = ",".join(kind.value for kind in Kind)
    parser.addoption("--kinds", default=everything, help=f"the kinds of link to test (default: {everything})")


def pytest_configure():
    exit_on_sigterm()


@pytest.fixture
def brokers():
    """Starts brokers that end with the test."""
    with own_brokers() as started:
        yield started


@pytest.fixture(params=PAIRS, ids="-to-".join)
def pair(request):
    return request.param


@pytest.fixture
def kinds(request):
    return [Kind(name) for name in request.config.getoption("kinds").split(",")]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call():
    """Skips a test that asks for a broker that is not installed."""
    try:
        return (yield)
    except Unavailable as reason:
        pytest.skip(str(reason))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Adds the brokers' logs to the report of a failure."""
    report = yield
    if report.failed and report.when == "call" and "brokers" in item.funcargs:
        report.sections += [(f"log of {node}", node.log_tail()) for node in item.funcargs["brokers"].nodes]
    return report
