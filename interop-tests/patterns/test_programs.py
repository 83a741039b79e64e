"""Each file of docs/patterns runs as it is, prints its demonstration and ends."""
import os
import subprocess
import sys
from pathlib import Path

import pytest

PATTERNS = Path(__file__).parents[2] / "docs/patterns"
PROGRAMS = sorted([*PATTERNS.glob("*.py"), *PATTERNS.glob("*.js")])

# The Python and JavaScript programs of a pattern print the same.
EXPECTED = {
    "delayed_jobs": "due after 0.5 s\ndue after 1 s\n",
    "event_replay": "from first: 0 created, 1 paid, 2 shipped\nfrom 2: 2 shipped\n",
    "ha_queue_manager": "ha-demo has the policy ha-^ha-demo$ and is led by ",
    "message_groups": "ann 1 failed\nbob 1 done\nann 1 done\nann 2 done\n",
    "named_consumer": "first run: created, paid\nsecond run: shipped\n",
    "ordering_by_key": "ann: 1 2 3\nbob: 1 2 3\n",
    "poison_messages": "job 1 failed\n" * 4 + "dead letter: delivery_limit\n",
    "publish_subscribe": "bills failed on order.paid\n" * 2 + "bills gave up\n",
    "receipts": "job 1 failed\n" * 2 + "dead letter: BadAddress\n",
    "stream_groups": "worker 1: bob 1, bob 2\nworker 2: ann 1, ann 2\n",
    "visibility_timeout": "the first worker hangs\nthe second worker finished job 1\n",
}


@pytest.mark.skipif(not os.environ.get("LEVERET_BIN"), reason="the programs use leveret's extensions")
@pytest.mark.parametrize("program", PROGRAMS, ids=lambda program: program.name)
def test_program_prints_its_demonstration_and_ends(program: Path) -> None:
    interpreter = sys.executable if program.suffix == ".py" else "node"
    management = f"http://{os.environ.get('AMQP_HOST', '127.0.0.1')}:{os.environ['MGMT_PORT']}"
    result = subprocess.run(
        [interpreter, program], env={**os.environ, "MANAGEMENT_URL": management},
        capture_output=True, text=True, timeout=60, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    assert EXPECTED[program.stem.replace("-", "_")] in result.stdout
