"""A worker process for each application, ended with its tests."""
import base64
import contextlib
import http.client
import json
import os
import signal
import subprocess
import sys
import time
import uuid

import pytest

# Before anything imports the application.
os.environ.setdefault("INTEROP_RUN", uuid.uuid4().hex[:8])


@pytest.fixture(scope="session")
def app():
    import tasks

    return tasks.app


@pytest.fixture(scope="session")
def worker(app, tmp_path_factory):
    """The name of a running worker."""
    import tasks

    try:
        with running_worker(app, tmp_path_factory.mktemp("worker")) as name:
            yield name
    finally:
        clean(app, tasks.RUN)


@pytest.fixture
def delayed_worker(tmp_path):
    """The name of a running worker of `delayed_tasks`, in a new vhost."""
    from delayed_tasks import VHOST, app

    login = app.connection_for_write()
    manage(login, "PUT", f"vhosts/{VHOST}")
    try:
        manage(login, "PUT", f"permissions/{VHOST}/{login.userid}",
               configure=".*", write=".*", read=".*")
        with running_worker(app, tmp_path) as name:
            yield name
    finally:
        app.close()
        manage(login, "DELETE", f"vhosts/{VHOST}")


def manage(login, method, path, **body):
    """Calls the management API on the host of a Kombu connection, as its user."""
    credentials = base64.b64encode(f"{login.userid}:{login.password}".encode()).decode()
    headers = {"Authorization": f"Basic {credentials}", "Content-Type": "application/json"}
    connection = http.client.HTTPConnection(login.hostname, int(os.environ["MGMT_PORT"]), timeout=30)
    with contextlib.closing(connection):
        connection.request(method, f"/api/{path}", json.dumps(body) if body else None, headers)
        response = connection.getresponse()
        assert response.status < 300, (method, path, response.status, response.read())


@contextlib.contextmanager
def running_worker(app, folder):
    """Runs a worker of the application, with its log in `folder`, and yields its name."""
    name = f"worker-{os.environ['INTEROP_RUN']}@localhost"
    log = folder / "worker.log"
    with open(log, "wb") as output:
        process = subprocess.Popen(
            [sys.executable, "-m", "celery", "-A", app.main, "worker", "--pool", "threads",
             "--concurrency", "2", "--hostname", name, "--loglevel", "INFO"],
            cwd=os.path.dirname(__file__), stdout=output, stderr=subprocess.STDOUT)
    try:
        # With delayed delivery, a worker first declares over 100 durable objects, with an fsync each.
        end = time.monotonic() + 180
        while not app.control.ping([name], timeout=0.5):
            assert process.poll() is None and time.monotonic() < end, log.read_text()
        yield name
    finally:
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(15)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            raise AssertionError("the worker did not end:\n" + log.read_text()) from None


def clean(app, run):
    """Deletes what the application declared for good."""
    with app.connection_for_write() as connection:
        channel = connection.default_channel
        for queue in (f"celery-{run}", f"celery-{run}-slow"):
            channel.queue_delete(queue)
        for exchange in (f"celery-{run}", f"celery-{run}-topic"):
            channel.exchange_delete(exchange)
