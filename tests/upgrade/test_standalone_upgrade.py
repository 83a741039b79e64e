"""A standalone broker of a release is upgraded and rolled back; if this build has a higher level, also upgraded for good.

LEVERET_RELEASED_BIN names the released broker, LEVERET_BIN this build."""
import os
import tempfile
from pathlib import Path

import pytest
from brokers import Broker, supported_level
from nodes import BINARY, running
from operations import (
    NO_WAY_BACK,
    assert_release_refuses,
    feature_level,
    fill_logs,
    log_of,
    start_as,
)
from probes import Probes

# A standalone 0.2.0 reports level 0, although it writes the formats of level 1.
LEAST_LEVEL = 1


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
def test_broker_at_the_level_of_the_release_writes_only_what_the_release_reads(broker, killed):
    released, level = broker.binary, max(feature_level(broker), LEAST_LEVEL)
    probes = Probes.define("held", broker, least_level=LEAST_LEVEL)
    probes.add(broker, "by-release")
    n_rises = int(feature_level(broker) < level)
    # A build with the same level needs no hold.
    restart(broker, BINARY, level if level < supported_level(BINARY) else None)
    own = Probes.define("own", broker, least_level=LEAST_LEVEL)
    for each in probes, own:
        each.add(broker, "checkpoint")
    fill_logs(broker)
    for each in probes, own:
        each.add(broker, "window")
    assert (feature_level(broker), log_of(broker).count(NO_WAY_BACK)) == (level, n_rises)
    if killed:
        broker.kill()
    restart(broker, released)
    for each in probes, own:
        each.check(broker)


def test_level_rises_without_a_hold_and_the_release_then_refuses_the_data(broker):
    if feature_level(broker) == supported_level(BINARY):
        pytest.skip("a rise does not apply, because this build has the feature level of the release")
    released, probes = broker.binary, Probes.define("risen", broker, least_level=LEAST_LEVEL)
    probes.add(broker, "by-release")
    restart(broker, BINARY)
    assert (feature_level(broker), log_of(broker).count(NO_WAY_BACK)) == (supported_level(BINARY), 1)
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
