"""A standalone broker of 0.2.0 is upgraded with its feature level held, rolled back, and upgraded for good.

LEVERET_RELEASED_BIN names the released broker, LEVERET_BIN this build."""
import os
import tempfile
from pathlib import Path

import pytest
from nodes import BINARY, Broker, running
from operations import (
    LEVEL,
    assert_release_refuses,
    feature_level,
    fill_logs,
    log_of,
    start_as,
)
from probes import Probes

RELEASED_LEVEL = 1
NO_WAY_BACK = "there is no way back"


@pytest.fixture
def broker():
    """A running broker of the release. Not in `tmp_path`, which pytest keeps: the commit log is large."""
    with tempfile.TemporaryDirectory() as name:
        broker = Broker(Path(name), 1, None)
        broker.binary = os.environ["LEVERET_RELEASED_BIN"]
        with running([broker]):
            yield broker


def restart(broker, binary, level_max=None):
    if broker.process.poll() is None:
        broker.stop()
    start_as(broker, binary, level_max)
    broker.await_service()


@pytest.mark.parametrize("killed", [False, pytest.param(True, marks=pytest.mark.long)], ids=["stopped", "killed"])
def test_held_broker_writes_only_what_the_release_reads(broker, killed):
    released, probes = broker.binary, Probes.define("held", broker)
    probes.add(broker, "by-release")
    restart(broker, BINARY, RELEASED_LEVEL)
    own = Probes.define("own", broker)
    for each in probes, own:
        each.add(broker, "checkpoint")
    fill_logs(broker)
    for each in probes, own:
        each.add(broker, "window")
    assert feature_level(broker) == RELEASED_LEVEL
    if killed:
        broker.kill()
    restart(broker, released)
    for each in probes, own:
        each.check(broker)


def test_level_rises_without_a_hold_and_the_release_then_refuses_the_data(broker):
    released, probes = broker.binary, Probes.define("risen", broker)
    probes.add(broker, "by-release")
    restart(broker, BINARY)
    assert (feature_level(broker), log_of(broker).count(NO_WAY_BACK)) == (LEVEL, 1)
    # Before anything else is written, the rise alone must keep the release out.
    broker.stop()
    assert_release_refuses(broker, released)
    probes.add(broker, "checkpoint")
    fill_logs(broker)
    probes.add(broker, "window")
    broker.kill()
    assert_release_refuses(broker, released)
    assert log_of(broker).count(NO_WAY_BACK) == 1, "only the start that raises the level says so"
    probes.check(broker)
