"""The shared broker. Its tests mostly wait for locks and due times, so they run side by side in threads."""
import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from clients import TIMEOUT_S, Bus, BusBroker
from nodes import running

N_THREADS = 8


@pytest.fixture(scope="session", autouse=True)
def runs(request, tmp_path_factory):
    """Starts every selected test whose only argument is `bus`. The others run meanwhile, on brokers of their own."""
    tests = [item for item in request.session.items if "bus" in item.fixturenames]
    broker = BusBroker(
        tmp_path_factory.mktemp("shared"), 1,
        LEVERET_SERVICE_BUS_EMULATOR_KEY="true", LEVERET_SERVICE_BUS_ENTITIES="Config.json")

    def run(test):
        with contextlib.closing(Bus(broker, test.name.removeprefix("test_"))) as bus:
            test.function(bus)

    # The broker ends first, which releases a test that hangs.
    with ThreadPoolExecutor(N_THREADS) as pool, running([broker]):
        yield {test: pool.submit(run, test) for test in tests}
        if request.session.testsfailed:
            broker.tell()


@pytest.fixture
def bus(request, runs):
    return runs[request.node]


def pytest_pyfunc_call(pyfuncitem):
    """Waits for a test's thread instead of calling the test."""
    if "bus" not in pyfuncitem.funcargs:
        return None
    pyfuncitem.funcargs["bus"].result(5 * TIMEOUT_S)
    return True
