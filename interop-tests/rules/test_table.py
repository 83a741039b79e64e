"""Every rule holds on every protocol, and every protocol and listener has a column."""
import re
import subprocess
from pathlib import Path

import pytest
from columns import COLUMNS, SECTIONS
from nodes import BINARY
from table import CELL_TIMEOUT_S, POSITIONS, RULES, start_cells

PROTOCOLS = Path(__file__).parents[2] / "crates" / "protocols"

# The listeners that serve no messaging client.
OTHER_SECTIONS = {"cluster", "management", "prometheus"}


@pytest.fixture(scope="session")
def results(request, tmp_path_factory):
    """Starts all selected cells at once."""
    names = [item.callspec.params["name"] for item in request.session.items if item.originalname == "test_cell"]
    with start_cells(names, tmp_path_factory.mktemp("brokers")) as started:
        yield started


@pytest.mark.parametrize("name", POSITIONS)
def test_cell(name, results):
    if reason := POSITIONS[name].exemption:
        pytest.skip(f"{POSITIONS[name].rule.name} does not apply to {POSITIONS[name].column.source}: {reason}")
    if failure := results[name].get(2 * CELL_TIMEOUT_S):
        pytest.fail(failure, pytrace=False)


def test_every_listener_has_a_column():
    reference = subprocess.run([BINARY, "config", "reference"], check=True, capture_output=True, text=True).stdout
    sections = set(re.findall(r"^\| `([\w.]+)\.\w*listen` \|", reference, re.MULTILINE))
    assert sections - OTHER_SECTIONS == set(SECTIONS)


def test_every_protocol_and_dialect_has_a_column():
    sources = set()
    for crate in PROTOCOLS.iterdir():
        if any(re.search(r"^impl\b.*\b(Protocol|Wire) for |\breleased_protocol!", file.read_text(), re.MULTILINE) for file in crate.glob("src/**/*.rs")):
            sources |= {f"{crate.name}/{file.stem}" for file in crate.glob("src/dialect/*.rs")} or {crate.name}
    assert sources == {column.source for column in COLUMNS}


def test_every_exemption_names_a_column_and_a_reason():
    sources = {column.source for column in COLUMNS}
    for rule in RULES:
        assert set(rule.exemptions) < sources and all(rule.exemptions.values()), rule.name
