#!/usr/bin/env python3
"""A queue of 1 GiB gets a mirror while a publisher goes on: three brokers on this machine.

    sync.py LEVERET [RATE]      LEVERET is the program; RATE in messages a second, as fast as it can by default

It says how much of its rate the publisher keeps. Disks have their ups and downs, so the mirror is added and taken away several
times, and each rate with it stands beside those just before and after. With a RATE it says when the mirror is in sync, too.
"""
import json
import statistics
import subprocess
import sys
import tempfile
import time

from brokers import PROGRAM, cluster, until

RATE = ["--rate", sys.argv[2]] if len(sys.argv) > 2 else []
MIRROR = {"pattern": "^big", "definition": {"ha-mode": "exactly", "ha-params": 2, "ha-sync-mode": "automatic"}}
ROUNDS = 7


def load(node, *words, confirms=1000):
    shape = f"--consumers 0 --size 1k --persistent --durable --confirms {confirms} --queue big --keep --json --quiet".split()
    return subprocess.Popen([PROGRAM, "perf", "--uri", node.uri(), *shape, *words], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)


def rate(node, confirms):
    return json.loads(load(node, "--duration", "2s", *RATE, confirms=confirms).communicate()[0])["confirmed_per_second"]


def catch_up(leader):
    publisher, start = load(leader, "--duration", "90s", *RATE), time.monotonic()
    leader.api("policies/%2F/big", "PUT", MIRROR)
    until(lambda: leader.api("queues/%2F/big")["synchronised_slave_nodes"])
    print(f"in sync after {time.monotonic() - start:.1f} s" + ("" if publisher.poll() is None else ", when the publisher had ended"))
    publisher.kill()
    publisher.wait()
    leader.api("policies/%2F/big", "DELETE")


def compare(leader, confirms):
    alone, kept = [rate(leader, confirms)], []
    for _ in range(ROUNDS):
        leader.api("policies/%2F/big", "PUT", MIRROR)
        during = rate(leader, confirms)
        leader.api("policies/%2F/big", "DELETE")
        alone.append(rate(leader, confirms))
        kept.append(during / statistics.mean(alone[-2:]))
    print(f"{confirms} in flight: of {statistics.median(alone):,.0f}/s it keeps {statistics.median(kept):.2f} ({min(kept):.2f} to {max(kept):.2f})")


with tempfile.TemporaryDirectory() as folder, cluster(folder) as (first, *_):
    load(first, "--messages", str(1 << 20)).communicate()
    if RATE:
        catch_up(first)
    for in_flight in (1000, 100):
        compare(first, in_flight)
