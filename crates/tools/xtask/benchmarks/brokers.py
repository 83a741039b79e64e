"""Brokers of the program that the command line names first, started by the launcher of the interop tests."""
import contextlib
import math
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[4] / "interop-tests"))
import nodes
from nodes import request

__all__ = ["PROGRAM", "Node", "cluster", "request", "standalone", "until"]

PROGRAM = sys.argv[1]
LOG_TAIL_LINES = 20


class Node(nodes.Broker):
    def __init__(self, folder: Path, number: int, peer_address: str | None = None, **environment: str) -> None:
        super().__init__(folder, number, peer_address, **environment)
        self.binary = PROGRAM

    def resident(self, kind: str = "VmRSS") -> int:
        """Returns a kind of resident memory, in bytes."""
        with open(f"/proc/{self.process.pid}/status") as status:
            return next(int(line.split()[1]) * 1024 for line in status if line.startswith(kind))

    def tell(self) -> None:
        """Prints only the end of the log, which is long with many queues."""
        print(f"--- {self.name}", *self.log.read_text().splitlines()[-LOG_TAIL_LINES:], sep="\n", file=sys.stderr)


def until(condition: Callable[[], Any]) -> Any:
    """Waits without a limit, because the wait is what a benchmark measures."""
    return nodes.until(condition, math.inf, interval_seconds=0.1, tolerated=(OSError,))


@contextlib.contextmanager
def standalone(folder: str) -> Iterator[Node]:
    """One node that is not part of a cluster."""
    with nodes.running([Node(Path(folder), 0)]) as (node,):
        yield node


def cluster(folder: str) -> contextlib.AbstractContextManager[list[Node]]:
    """Three nodes, of which any one may fail."""
    return nodes.running_cluster(Path(folder), Node)
