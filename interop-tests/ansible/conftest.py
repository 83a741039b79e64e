"""A broker, and Ansible on its host."""
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from nodes import Broker, running

HERE = Path(__file__).resolve().parent

# RabbitMQ's commands, each with the script in `docker` that stands in for it.
COMMANDS = {
    "rabbitmq-diagnostics": "rabbitmqctl",
    "rabbitmq-plugins": "rabbitmq-plugins",
    "rabbitmq-upgrade": "rabbitmqctl",
    "rabbitmqctl": "rabbitmqctl",
}


class Host:
    """Runs playbooks in an environment that has none of the user's settings, such as a proxy or an inventory."""

    def __init__(self, folder: Path, broker: Broker) -> None:
        self.broker = broker
        self.site = folder / "site.yml"
        self.plugins = folder / "enabled_plugins"
        self.plugins.write_text("[rabbitmq_prometheus].\n")
        programs = folder / "bin"
        programs.mkdir()
        (programs / "leveret").symlink_to(Path(str(broker.binary)).resolve())
        for command, script in COMMANDS.items():
            (programs / command).symlink_to(HERE.parents[1] / "docker" / script)
        (folder / "ansible.cfg").touch()
        self.environment = {
            "ANSIBLE_CONFIG": str(folder / "ansible.cfg"),
            "ANSIBLE_GATHERING": "explicit",
            "ANSIBLE_HOME": str(folder / "ansible"),
            "ANSIBLE_PIPELINING": "true",
            "ANSIBLE_PYTHON_INTERPRETER": sys.executable,
            "ANSIBLE_REMOTE_TEMP": str(folder / "remote"),
            "ANSIBLE_STDOUT_CALLBACK": "ansible.posix.json",
            "HOME": str(folder),
            "LC_ALL": "C.UTF-8",
            "LEVERET_DATA_DIR": str(broker.data),
            "PATH": f"{programs}:{os.defpath}",
            "PYTHONPYCACHEPREFIX": os.environ.get("PYTHONPYCACHEPREFIX", ""),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.plugins),
        }

    def play(self, *playbooks: str) -> list[dict[str, bool]]:
        """Runs playbooks, which must succeed, and returns for each whether its tasks changed something.

        They share a process, because Ansible needs seconds to start and to package its modules."""
        self.site.write_text(json.dumps([{"import_playbook": str(HERE / name)} for name in playbooks]))
        ports = {"http_port": str(self.broker.http), "amqp_port": self.broker.amqp}
        command = [sys.executable, "-m", "ansible", "playbook", "--inventory", "localhost,", "--connection", "local"]
        done = subprocess.run(
            [*command, "--extra-vars", json.dumps(ports), str(self.site)],
            env=self.environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300, check=False)
        assert done.stdout.startswith("{"), done.stdout + done.stderr
        plays = [
            {task["task"]["name"]: task["hosts"]["localhost"] for task in play["tasks"]}
            for play in json.loads(done.stdout)["plays"]]
        failures = {name: result for play in plays for name, result in play.items() if result.get("failed")}
        assert not failures, json.dumps(failures, indent=1)
        assert done.returncode == 0 and all(plays), done.stderr
        return [{name: result["changed"] for name, result in play.items()} for play in plays]


@pytest.fixture
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    folder = tmp_path_factory.mktemp("host")
    with running([Broker(folder, 1, None)]) as (broker,):
        yield Host(folder, broker)
