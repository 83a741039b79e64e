#!/usr/bin/env python3
"""Measures the time from the start of any broker to its first AMQP handshake.

    start.py [--port PORT] [--runs N] [--before SHELL] [--stop SHELL] COMMAND...

COMMAND runs the broker in the foreground. The clock stops when guest has logged in on 127.0.0.1
and opened a channel. `--before` runs before each start, off the clock, for example to remove the
data. `--stop` ends the broker in place of SIGTERM to its process group.
The first run only fills the page cache. The script prints the others and their median.
"""

import argparse
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time

from frames import Connection

POLL_SECONDS = 0.002
LIMIT_SECONDS = 120


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--port", type=int, default=5672)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--before")
    parser.add_argument("--stop")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    if not options.command or options.runs < 1:
        parser.error("expected a command and at least one run")
    return options


def shakes_hands(port: int) -> bool:
    try:
        Connection("127.0.0.1", port).socket.close()
    # `Connection` exits if the broker closes the socket, as a starting one may.
    except (OSError, SystemExit):
        return False
    return True


def stop(broker: subprocess.Popen[bytes], command: str | None) -> None:
    if command:
        subprocess.run(command, shell=True, stdout=subprocess.DEVNULL, check=False)
    elif broker.poll() is None:
        os.killpg(broker.pid, signal.SIGTERM)
    broker.wait(LIMIT_SECONDS)


def measure(options: argparse.Namespace) -> float:
    """Starts and stops the broker, and returns the seconds until its first handshake."""
    with socket.socket() as probe:
        if probe.connect_ex(("127.0.0.1", options.port)) == 0:
            sys.exit(f"port {options.port} is in use before the start")
    if options.before:
        subprocess.run(options.before, shell=True, check=True)
    with tempfile.TemporaryFile() as log:
        start = time.monotonic()
        broker = subprocess.Popen(options.command, stdout=log, stderr=log, start_new_session=True)
        try:
            while not shakes_hands(options.port):
                if broker.poll() is not None or time.monotonic() - start > LIMIT_SECONDS:
                    log.seek(0)
                    sys.exit(f"no handshake\n{log.read().decode(errors='replace')}")
                time.sleep(POLL_SECONDS)
            return time.monotonic() - start
        finally:
            stop(broker, options.stop)


def main() -> None:
    options = parse()
    socket.setdefaulttimeout(LIMIT_SECONDS)
    measure(options)
    times_ms = [1000 * measure(options) for _ in range(options.runs)]
    print("start to first handshake, ms:", ", ".join(f"{it:,.0f}" for it in times_ms))
    print(f"median: {statistics.median(times_ms):,.0f} ms")


main()
