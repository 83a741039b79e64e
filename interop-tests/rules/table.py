"""The cells of the table, and the processes that run them side by side."""
import contextlib
import multiprocessing
import signal
import traceback
from collections.abc import Iterator
from dataclasses import dataclass
from multiprocessing.pool import AsyncResult
from pathlib import Path

import rules_access  # noqa: F401 - each of these modules adds its rules
import rules_consumers  # noqa: F401
import rules_limits  # noqa: F401
import rules_reports  # noqa: F401
from brokers import Node, Setup, create_brokers
from cell import RULES, Cell, Rule
from client import TIMEOUT_S
from columns import COLUMNS, Column
from nodes import running

# Cells mostly wait. They are processes because Proton must stay within one thread.
N_SHARED_PROCESSES = 16

# Ends a cell whose client library hangs.
CELL_TIMEOUT_S = 3 * TIMEOUT_S


@dataclass(frozen=True)
class Position:
    rule: Rule
    column: Column

    @property
    def name(self) -> str:
        return f"{self.rule.name}-{self.column.name}"

    @property
    def exemption(self) -> str | None:
        return self.rule.exemptions.get(self.column.source)


POSITIONS = {position.name: position for position in (Position(rule, column) for rule in RULES for column in COLUMNS)}


@contextlib.contextmanager
def start_cells(names: list[str], folder: Path) -> Iterator[dict[str, "AsyncResult[str | None]"]]:
    """Starts the cells that apply, and the brokers that they need. The result of a cell is its failure."""
    names_by_setup: dict[Setup, list[str]] = {}
    for name in names:
        if not POSITIONS[name].exemption:
            names_by_setup.setdefault(POSITIONS[name].rule.setup, []).append(name)
    brokers = {}
    for setup, users in names_by_setup.items():
        (folder / setup.name).mkdir()
        brokers[setup] = create_brokers(folder / setup.name, setup, users)
    with running([broker for group in brokers.values() for broker in group]), contextlib.ExitStack() as pools:
        results: dict[str, AsyncResult[str | None]] = {}
        for setup, group in brokers.items():
            n_processes = N_SHARED_PROCESSES if setup is Setup.SHARED else 1
            pool = pools.enter_context(multiprocessing.get_context("fork").Pool(n_processes))
            nodes = [broker.node for broker in group]
            results |= {name: pool.apply_async(run_cell, (name, nodes)) for name in names_by_setup[setup]}
        yield results


def run_cell(name: str, nodes: list[Node]) -> str | None:
    """Returns the traceback of a failure, with the cell's lines of the log."""
    position = POSITIONS[name]
    signal.signal(signal.SIGALRM, raise_timeout)
    signal.alarm(CELL_TIMEOUT_S)
    try:
        with Cell(name, position.column, nodes) as cell:
            position.rule.check(cell)
    except Exception:  # noqa: BLE001 - reported by the cell's test
        return "\n".join([traceback.format_exc(), *(line for node in nodes for line in node.log_lines(name)[-10:])])
    finally:
        signal.alarm(0)
    return None


def raise_timeout(_signal: int, _frame: object) -> None:
    raise AssertionError(f"the cell has not ended within {CELL_TIMEOUT_S} s")
