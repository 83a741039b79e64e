"""The poison message, receipt, visibility timeout and message group patterns, on one node and through a failover.

Every scenario runs with both clients on each type of queue, in a vhost of its own.
The scenarios of a deployment run concurrently and share one failover; each test reports the outcome of one.
"""
import contextlib
import itertools
import json
import re
import threading
import time
from concurrent.futures import wait
from pathlib import Path
from typing import NamedTuple

import pika
import pytest
from clients import LIMIT_SECONDS, Amqplib, Failure, Pika, connect, spawn
from nodes import BINARY, Broker, curl, running, three, until

QUEUE, DEAD = "jobs", "jobs.dead"
MIRRORING = {"ha-mode": "all"}
TIMEOUT_MS = 1000

# The broker counts whole milliseconds.
RESOLUTION = 0.002


def poison_messages(run):
    """The documented policy bounds a worker that already loops, on a queue that already exists."""
    guide = (Path(__file__).parents[2] / "docs/guide/retries.md").read_text()
    policy = json.loads(re.search(r"set_policy retries \S+ '(\{.*?\})'", guide, re.DOTALL)[1])
    limit, backoff = policy["requeue-limit"], policy["delayed-retry-min"] / 1000
    policy_is_set, failed_over = threading.Event(), threading.Event()

    def handle(body, attempt, _extend):
        # More attempts than the worker's own limit, and than the default delivery limit of a quorum queue.
        if (body, attempt) == ("looping", 25):
            policy_is_set.wait()
        if (body, attempt) == ("poison", limit):
            failed_over.wait()
        if body in ("looping", "poison") or (body, attempt) == ("flaky", 1):
            raise Failure("Error")

    with connect(run.url(run.nodes[0])) as connection:
        channel = connection.channel()
        channel.queue_declare(DEAD, durable=True)
        channel.queue_declare(QUEUE, durable=not run.kind.endswith("non-durable"))
    run.work("poison_messages", handle)
    run.publish("looping")
    run.await_attempts("looping", 25)
    run.set_policy("retries", f"^{QUEUE}$", policy, priority=1)
    until(lambda: all(run.api(f"queues/{run.vhost}/{QUEUE}", node)["delivery_limit"] == limit for node in run.nodes))
    policy_is_set.set()
    run.publish("poison", "flaky", "good")
    run.await_attempts("poison", limit)
    with run.failover():
        pass
    failed_over.set()

    dead = run.dead_letters("looping", "poison")
    assert [headers["x-death"][0]["reason"] for headers in dead.values()] == ["delivery_limit"] * 2
    run.await_finished("flaky", "good")
    # A failover may repeat the attempt that it interrupts. A count that started again would add more.
    times = [attempt.started for attempt in run.attempts("poison")]
    assert limit + 1 <= len(times) <= limit + 1 + run.fails_over
    for number in range(1, limit if run.fails_over else limit + 1):
        assert times[number] - times[number - 1] >= number * backoff - RESOLUTION


def receipts(run):
    """Dead letters carry the worker's reasons, and a retry waits for the delay that the worker chose."""
    delay_ms, failed_over = 3000, threading.Event()

    def handle(body, attempt, _extend):
        if body == "held":
            failed_over.wait()
        if body in ("invalid", "held"):
            raise Failure("Invalid", "BadAddress", f"no such street: {body} Straße")
        if body == "hopeless":
            raise Failure("RetryLater", "GatewayDown", 10)
        if (body, attempt) == ("throttled", 1):
            raise Failure("RetryLater", "Throttled", delay_ms)

    run.declare("receipts")
    run.work("receipts", handle)
    run.publish("invalid", "hopeless")
    run.dead_letters("invalid", "hopeless")
    assert (len(run.attempts("invalid")), len(run.attempts("hopeless"))) == (1, 4)
    with run.failover():
        run.publish("throttled", "held")
        run.await_attempts("held", 1)
        # The confirm also shows that the replicas have the earlier delay.
        run.publish("good")
    failed_over.set()

    dead = run.dead_letters("invalid", "hopeless", "held")
    reasons = {
        body: (headers["x-death"][0]["reason"], headers["x-dead-letter-reason"], headers.get("x-dead-letter-description"))
        for body, headers in dead.items()}
    assert reasons == {
        "invalid": ("rejected", "BadAddress", "no such street: invalid Straße"),
        "held": ("rejected", "BadAddress", "no such street: held Straße"),
        "hopeless": ("delivery_limit", "GatewayDown", None)}
    run.await_finished("throttled", "good")
    first, second, *_ = run.attempts("throttled")
    assert second.started - first.started >= delay_ms / 1000 - RESOLUTION


def visibility_takeover(run):
    """Another worker gets the job of a worker that hangs, which can go on after its late ack."""
    released = threading.Event()

    def handle(body, attempt, _extend):
        # After a failover the same worker may get the job again, and amqplib runs both handlers at once.
        attempts = run.attempts(body)
        if body == "stuck" and attempts[attempt - 1].worker == attempts[0].worker:
            released.wait()

    run.declare("visibility_timeout", TIMEOUT_MS)
    run.work("visibility_timeout", handle, workers=2)
    with run.failover():
        published = time.monotonic()
        run.publish("stuck")
        run.await_attempts("stuck", 1)

    late = run.attempts("stuck")[0].worker
    takeover, *_ = until(lambda: [attempt for attempt in run.attempts("stuck") if attempt.worker != late])
    assert takeover.started - published >= TIMEOUT_MS / 1000 - RESOLUTION
    released.set()
    # The second job follows the late ack even if the first was already in the client.
    until(lambda: run.publish("next") or sum(attempt.worker == late for attempt in run.attempts("next")) > 1)


def visibility_limit(run):
    """Timeouts count as failed attempts, so a job that always hangs is dead-lettered."""
    released = threading.Event()
    run.declare("visibility_timeout", TIMEOUT_MS)
    run.work("visibility_timeout", lambda *_: released.wait())
    with run.failover():
        published = time.monotonic()
        run.publish("hangs")
        run.await_attempts("hangs", 1)

    assert run.dead_letters("hangs")["hangs"]["x-death"][0]["reason"] == "delivery_limit"
    assert time.monotonic() - published >= 4 * (TIMEOUT_MS / 1000 - RESOLUTION)
    released.set()
    run.publish("next")
    run.await_attempts("next", 1)
    assert 4 <= len(run.attempts("hangs")) <= 4 + run.fails_over


def visibility_extension(run):
    """A worker that extends its timeout keeps the job."""
    released = [threading.Event() for _ in range(4)]

    def handle(body, _attempt, extend):
        extend(600_000)
        released[int(body)].wait()

    run.declare("visibility_timeout", TIMEOUT_MS)
    run.work("visibility_timeout", handle, workers=2)
    # On an overloaded machine the extension itself can be too late, so the experiment may be repeated.
    for number, release in enumerate(released):
        with contextlib.nullcontext() if number else run.failover():
            run.publish(str(number))
            run.await_attempts(str(number), 1)
        run.await_leader()
        time.sleep(2 * TIMEOUT_MS / 1000)
        release.set()
        run.await_finished(str(number))
        if len(run.attempts(str(number))) == 1:
            return
    raise AssertionError("every job was redelivered in spite of its extension")


def message_groups(run):
    """Each customer's messages are handled in order, through a retry, and a slow customer delays no other."""
    others, steps, released = ["flaky", "a", "b", "c"], range(9), threading.Event()

    def handle(body, attempt, _extend):
        if body == "slow 1":
            released.wait()
        if body in ("flaky 1", "flaky 3") and attempt == 1:
            raise Failure("Error")
        time.sleep(0.02)

    def publish(some_steps):
        for step, customer in itertools.product(some_steps, ["slow", *others]):
            run.call("message_groups", "publish", QUEUE, customer, f"{customer} {step}".encode())

    run.declare("message_groups")
    publish(steps[:3])
    run.work("message_groups", handle, workers=3)
    run.await_attempts("slow 1", 1)
    with run.failover():
        publish(steps[3:6])
    publish(steps[6:])

    for customer in others:
        run.await_attempts(f"{customer} {steps[-1]}", 1)
    assert not run.attempts("slow 2")
    released.set()
    run.await_finished(*(f"{customer} {step}" for customer in ["slow", *others] for step in steps))
    for customer in ["slow", *others]:
        for step in steps[1:]:
            previous = min(attempt.succeeded for attempt in run.attempts(f"{customer} {step - 1}") if attempt.succeeded)
            assert previous <= run.attempts(f"{customer} {step}")[0].started, (customer, step)
        order = [int(attempt.body.split()[1]) for attempt in run.log if attempt.body.split()[0] == customer]
        # A failover may repeat a message, but never goes back to an earlier one.
        assert order == sorted(order if run.fails_over else [*steps, 1, 3] if customer == "flaky" else steps), customer
    assert len({attempt.worker for attempt in run.log}) > 1


SCENARIOS = [poison_messages, receipts, visibility_takeover, visibility_limit, visibility_extension, message_groups]


class Case(NamedTuple):
    scenario: object
    client: str
    kind: str

    def __str__(self):
        return f"{self.scenario.__name__}-{self.client}-{self.kind}"


def cases(classic):
    kinds = [*itertools.product(SCENARIOS, (classic, "quorum")), (poison_messages, f"{classic}-non-durable")]
    return [Case(scenario, client, kind) for scenario, kind in kinds for client in ("pika", "amqplib")]


@pytest.mark.parametrize("case", cases("classic"), ids=str)
def test_on_one_node(one_node, case):
    one_node[case].result(0)


@pytest.mark.parametrize("case", cases("mirrored"), ids=str)
def test_through_a_failover(cluster, case):
    cluster[case].result(0)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    if not BINARY:
        pytest.skip("LEVERET_BIN names no broker to start")
    return tmp_path_factory.mktemp


@pytest.fixture(scope="module")
def one_node(folder, request):
    with running([Broker(folder("one-node"), 1, None)]) as nodes:
        return run_all(nodes, selected(request))


@pytest.fixture(scope="module")
def cluster(folder, request):
    # A node that is only slow must not be fenced; a killed one is detected by its closed port.
    with contextlib.contextmanager(three)(folder("cluster"), LEVERET_CLUSTER_NODE_TIMEOUT="60000") as nodes:
        return run_all(nodes, selected(request))


def selected(request):
    """The cases of the tests that use the requesting fixture, which `-k` may have narrowed."""
    return [test.callspec.params["case"] for test in request.session.items if request.fixturename in test.fixturenames]


def run_all(nodes, all_cases):
    """Runs the cases, and kills the first node of a cluster while each has work in flight. Returns their futures."""
    with contextlib.closing(Amqplib()) as amqplib:
        clients = {"pika": Pika(), "amqplib": amqplib}
        armed, killed = threading.Event(), threading.Event()
        runs = [Run(case, clients[case.client], nodes, armed, killed) for case in all_cases]
        outcomes = {run: spawn(run.play) for run in runs}

        def await_stage(stage):
            until(lambda: all(run.stage >= stage or outcome.done() for run, outcome in outcomes.items()), 120)

        def replicated():
            queues = curl(nodes[0].http, "queues")
            assert {queue["node"] for queue in queues} == {nodes[0].name}
            return all(
                len(queue["online"]) == 3 if queue["type"] == "quorum" else len(queue["synchronised_slave_nodes"]) == 2
                for queue in queues)

        if len(nodes) > 1:
            await_stage(1)
            until(replicated)
            armed.set()
            await_stage(2)
            nodes[0].kill()
        armed.set()
        killed.set()
        wait(outcomes.values(), 2 * LIMIT_SECONDS)
        return {run.case: outcome for run, outcome in outcomes.items()}


class Attempt:
    """One call of a handler."""

    def __init__(self, worker, body):
        self.worker, self.body, self.started, self.succeeded = worker, body, time.monotonic(), None


class Run:
    """The vhost of one case. Its queues are led by the first node, and its clients use the last."""

    def __init__(self, case, client, nodes, armed, killed):
        self.case, self.kind, self.vhost, self.client, self.nodes = case, case.kind, str(case), client, nodes
        self.armed, self.killed, self.stage, self.fails_over = armed, killed, 0, len(nodes) > 1
        self.log, self.logging, self.dead = [], threading.Lock(), {}

    def play(self):
        queue_type = "quorum" if self.kind == "quorum" else "classic"
        self.api(f"vhosts/{self.vhost}", method="PUT", body={"default_queue_type": queue_type})
        if self.kind.startswith("mirrored"):
            self.set_policy("mirrors", "", {})
        # The first node may learn of the vhost and its policy a little later.
        until(lambda: len(self.api(f"policies/{self.vhost}", self.nodes[0])) == self.kind.startswith("mirrored")
              and self.api(f"permissions/{self.vhost}/guest", self.nodes[0]))
        self.channel = connect(self.url(self.nodes[-1])).channel()
        self.channel.confirm_delivery()
        self.case.scenario(self)

    @contextlib.contextmanager
    def failover(self):
        """Enters when all cases are ready, and leaves when the leader has been killed. Does nothing on one node."""
        self.stage = 1
        self.armed.wait()
        yield
        self.stage = 2
        self.killed.wait()

    def url(self, node):
        return f"amqp://guest:guest@127.0.0.1:{node.amqp}/{self.vhost}"

    def api(self, path, node=None, method="GET", body=None):
        return curl((node or self.nodes[-1]).http, path, method, body)

    def set_policy(self, name, pattern, definition, priority=0):
        definition = definition | MIRRORING if self.kind.startswith("mirrored") else definition
        policy = {"pattern": pattern, "definition": definition, "priority": priority}
        self.api(f"policies/{self.vhost}/{name}", method="PUT", body=policy)

    def declare(self, pattern, *args):
        self.client.call(self.url(self.nodes[0]), pattern, "declare", QUEUE, *args)

    def call(self, pattern, name, *args):
        self.client.call(self.url(self.nodes[-1]), pattern, name, *args)

    def work(self, pattern, handle, workers=1):
        """Starts the pattern's workers, which call `handle(body, number of the attempt, extend)`."""
        for worker in range(workers):
            def handler(body, extend, worker=worker):
                with self.logging:
                    attempt = Attempt(worker, body)
                    self.log.append(attempt)
                    number = len(self.attempts(body))
                handle(body, number, extend)
                attempt.succeeded = time.monotonic()

            self.client.work(self.url(self.nodes[-1]), pattern, QUEUE, handler)

    def publish(self, *bodies):
        for body in bodies:
            self.channel.basic_publish("", QUEUE, body, pika.BasicProperties(delivery_mode=2), mandatory=True)

    def attempts(self, body):
        return [attempt for attempt in self.log if attempt.body == body]

    def await_attempts(self, body, count):
        until(lambda: len(self.attempts(body)) >= count)

    def await_leader(self):
        until(lambda: not self.fails_over or self.api(f"queues/{self.vhost}/{QUEUE}")["node"] != self.nodes[0].name)

    def await_finished(self, *bodies):
        """Waits until each job has succeeded and the queue is empty."""
        until(lambda: {attempt.body for attempt in self.log if attempt.succeeded} >= set(bodies))
        until(lambda: self.api(f"queues/{self.vhost}/{QUEUE}")["messages"] == 0)

    def dead_letters(self, *bodies):
        """Waits until exactly these jobs have been dead-lettered. Returns the headers of each."""
        def arrived():
            method, properties, body = self.channel.basic_get(DEAD, auto_ack=True)
            if method:
                self.dead[body.decode()] = properties.headers
            return self.dead.keys() >= set(bodies)

        until(arrived)
        assert self.dead.keys() == set(bodies)
        return self.dead
