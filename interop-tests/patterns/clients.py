"""Runs the programs of docs/patterns with pika or amqplib behind one interface, so that a scenario is written once."""
import importlib
import itertools
import json
import subprocess
import threading
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pika

LIMIT_SECONDS = 60

Extend = Callable[[int], None]
Handler = Callable[[str, Extend], None]


class Failure(Exception):
    """Fails a job. The arguments are the name of one of the program's error classes, and that class's arguments."""


def connect(url: str) -> pika.BlockingConnection:
    """Opens a connection without heartbeats, because the scenarios block their handlers."""
    parameters = pika.URLParameters(url)
    parameters.heartbeat = 0
    parameters.socket_timeout = parameters.stack_timeout = LIMIT_SECONDS
    return pika.BlockingConnection(parameters)


def spawn(function: Callable[..., object], *args: object) -> Future:
    """Calls the function in a thread that does not keep the process alive."""
    outcome: Future = Future()

    def run() -> None:
        try:
            outcome.set_result(function(*args))
        except Exception as error:  # noqa: BLE001 - the future raises it again
            outcome.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return outcome


class Pika:
    """Runs the Python programs in this process, with a thread for each worker."""

    def __init__(self) -> None:
        self.channels: dict[str, Any] = {}

    def call(self, url: str, pattern: str, name: str, *args: object) -> None:
        """Calls a function of the program with a confirm channel. Only one thread may use each URL."""
        if url not in self.channels:
            self.channels[url] = connect(url).channel()
            self.channels[url].confirm_delivery()
        getattr(importlib.import_module(pattern), name)(self.channels[url], *args)

    def work(self, url: str, pattern: str, queue: str, handler: Handler, *args: object) -> None:
        """Starts a worker on its own connection. It ends with its broker."""
        program = importlib.import_module(pattern)

        def handle(body: bytes, extend: Any = None) -> None:
            try:
                handler(body.decode(), extend)
            except Failure as failure:
                raise getattr(program, failure.args[0], RuntimeError)(*failure.args[1:]) from None

        channel = connect(url).channel()
        program.work(channel, queue, *args, handle)
        spawn(channel.start_consuming)


class Amqplib:
    """Runs the JavaScript programs in one Node.js process, with the methods of `Pika`."""

    def __init__(self) -> None:
        command = ["node", str(Path(__file__).with_name("driver.js"))]
        self.process: Any = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.ids = itertools.count()
        self.answers: dict[int, Future] = {}
        self.handlers: dict[int, Handler] = {}
        self.sending = threading.Lock()
        spawn(self._read)

    def call(self, url: str, pattern: str, name: str, *args: object) -> None:
        self._request(next(self.ids), url=url, pattern=pattern, name=name, args=args)

    def work(self, url: str, pattern: str, queue: str, handler: Handler, *args: object) -> None:
        worker = next(self.ids)
        self.handlers[worker] = handler
        self._request(worker, url=url, pattern=pattern, name="work", args=[queue, *args])

    def close(self) -> None:
        self.process.kill()
        self.process.wait()

    def _request(self, number: int, **request: object) -> None:
        self.answers[number] = Future()
        self._send(id=number, **request)
        error = self.answers[number].result(LIMIT_SECONDS)
        assert error is None, error

    def _send(self, **fields: object) -> None:
        with self.sending:
            print(json.dumps(fields, default=bytes.decode), file=self.process.stdin, flush=True)

    def _read(self) -> None:
        for event in map(json.loads, self.process.stdout):
            if "job" in event:
                spawn(self._handle, self.handlers[event["worker"]], event["job"], event["body"])
            else:
                self.answers[event["id"]].set_result(event["error"])

    def _handle(self, handler: Handler, job: int, body: str) -> None:
        try:
            handler(body, lambda ms: self._send(job=job, extend=ms))
        except Failure as failure:
            self._send(job=job, failure=failure.args)
        else:
            self._send(job=job, failure=None)
