"""`docker kill` in the running cluster of docker/compose.cluster.yaml. Only run by name, as `cargo xtask installed` does."""
import subprocess

from load import kill_leaders
from nodes import curl, until


def docker(*words):
    return subprocess.run(["docker", *words], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


class Container:
    def __init__(self, number):
        self.name, self.amqp, self.http = f"rabbit@n{number}", 5671 + number, 15671 + number
        self.id = docker("ps", "--quiet", "--filter", f"name=^leveret-cluster.n{number}")
        until(lambda: curl(self.http, "health/checks/node-is-quorum-critical"))

    def kill(self):
        docker("kill", self.id)

    def start(self):
        docker("start", self.id)


def test_nothing_confirmed_is_lost_when_containers_are_killed(programs):
    kill_leaders([Container(number) for number in (1, 2, 3)], programs)
