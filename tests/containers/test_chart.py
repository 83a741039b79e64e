"""The Helm chart's templates, which need no API server."""
import json
import re
import shutil
from pathlib import Path

import pytest
from engine import output

CHART = str(Path(__file__).parents[2] / "docker" / "helm" / "leveret")
VARIABLE = "LEVERET_MANAGEMENT_PATH_PREFIX"
FROM_SECRET = [{"name": VARIABLE, "valueFrom": {"secretKeyRef": {"name": "a", "key": "b"}}}]
pytestmark = pytest.mark.skipif(not shutil.which("helm"), reason="helm is not on PATH")


@pytest.fixture(autouse=True)
def network():
    """Replaces the fixture of conftest.py, because no container runs."""


def probed_prefix(values):
    objects = output("helm", "template", "a", CHART, "-f-", stdin=json.dumps(values))
    (prefix,) = re.findall(r'path: "(.*)/api/health/checks/is-in-service\?restored=true"', objects)
    return prefix


@pytest.mark.parametrize(("values", "prefix"), [
    ({}, ""),
    ({"config": "heartbeat = 5\nmanagement.path_prefix = /mq"}, "/mq"),
    ({"config": "management.path_prefix = /old\r\n  Management.Path_Prefix='/a/b/'  # new\r\n"}, "/a/b"),
    ({"config": "# management.path_prefix = /mq"}, ""),
    ({"config": "management.path_prefix = /"}, ""),
    ({"config": "management.path_prefix = /mq", "extraEnv": [{"name": VARIABLE, "value": "/env"}]}, "/env"),
    ({"extraEnv": FROM_SECRET, "probePathPrefix": "/given"}, "/given"),
])
def test_the_readiness_probe_follows_the_path_prefix(values, prefix):
    assert probed_prefix(values) == prefix


@pytest.mark.parametrize("values", [{"extraEnv": FROM_SECRET}, {"config": "management.path_prefix = $(PREFIX)"}])
def test_a_path_prefix_that_the_chart_cannot_read_is_an_error(values):
    with pytest.raises(OSError, match="set probePathPrefix"):
        probed_prefix(values)
