"""`leveret admin` prints the same as `rabbitmqadmin` v1, and takes the common commands of v2."""
import json
import os
import shlex
import subprocess
import sys
import time

import pytest
from conftest import HOST, PORT, SCRIPT

LEVERET = os.environ.get("LEVERET_BIN")
pytestmark = pytest.mark.skipif(not LEVERET, reason="LEVERET_BIN is not set")


def run(program, line, stdin=b""):
    command = [*program, "-H", HOST, "-P", PORT, *shlex.split(line)]
    done = subprocess.run(command, input=stdin, capture_output=True, timeout=30, check=False)
    return done.returncode, done.stdout.decode()


def ours(line, stdin=b""):
    return run([LEVERET, "admin"], line, stdin)


def test_commands_and_formats_match_version_1(vhost):
    formats = ("table", "tsv", "long", "kvp", "bash")
    lines = [
        "declare exchange name=logs type=topic",
        "declare queue name='all errors' arguments='{\"x-max-length\":100}'",
        "declare queue name=q queue_type=quorum",
        "declare binding source=logs destination=q routing_key=*.error",
        "declare policy name=p pattern=^none definition='{\"max-length\":5}' priority=2",
        "publish exchange=logs routing_key=a.error payload=hello",
        "publish routing_key=nowhere payload=hello",
        "get queue=q ackmode=ack_requeue_false",
        "get queue=q",
        *(f"-f {name} list queues name durable arguments.x-max-length" for name in formats),
        "-q -f tsv -S name -R list exchanges",
        "list bindings",
        "declare queue name=q durable=false",
        "-u nobody list queues",
        "purge queue name=q",
        "delete queue name=q",
        "delete queue name=q",
        "delete queue name='all errors'",
        "delete exchange name=logs",
        "delete policy name=p",
    ]
    expected = [(line, run([sys.executable, SCRIPT], f"-V {vhost} {line}")) for line in lines]
    assert [(line, ours(f"-V {vhost} {line}")) for line in lines] == expected


def test_version_2_commands(vhost, tmp_path):
    def there(line, stdin=b""):
        status, output = ours(f"--vhost {vhost} {line}", stdin)
        assert status == 0, line
        return output

    binding = "--source e --destination-type queue --destination q --routing-key 'a.# %'"
    there("queues declare --name q --type classic --durable true")
    there("declare exchange --name e --type topic")
    there(f"bindings declare {binding}")
    there(f"bindings delete {binding}")
    assert [it["source"] for it in json.loads(there("-f raw_json bindings list"))] == [""]
    there("publish routing_key=q", stdin=b"\xff\x00")
    there(f"get messages --queue q --payload-file {tmp_path}/body")
    assert (tmp_path / "body").read_bytes() == b"\xff\x00"
    assert there("get messages --queue q") == "No items\n"
    definitions = there("definitions export_from_vhost --stdout")
    there("queues delete --name q")
    there("queues delete --name q --idempotently")
    there("definitions import_into_vhost --stdin", stdin=definitions.encode())
    assert there("--non-interactive queues list --columns name") == "q\n"
    there("health_check local_alarms")
    assert ours("health_check port_listener --port 1")[0] == 1


def listed(line):
    status, output = ours(f"-f raw_json {line}")
    assert status == 0, line
    return json.loads(output)


def await_row(line, **wanted):
    end = time.monotonic() + 20
    while not (found := [row for row in listed(line) if wanted.items() <= row.items()]):
        assert time.monotonic() < end, listed(line)
        time.sleep(0.1)
    return found[0]


def test_version_2_manages_shovels_and_federation(vhost):
    def there(line):
        assert ours(f"--vhost {vhost} {line}")[0] == 0, line

    uri = f"amqp://guest:guest@/{vhost.replace('/', '%2F')}"
    there(f"shovels declare_amqp091 --name s --source-uri {uri} --source-queue a "
          f"--destination-uri {uri} --destination-queue b")
    shovel = await_row(f"-V {vhost} shovels list", name="s", state="running", source="a", destination="b")
    assert "guest" not in shovel["source_uri"]
    await_row("shovels list_all", name="s", vhost=vhost, type="dynamic")
    there("shovels delete --name s")
    there("shovels delete --name s --idempotently")

    there(f"federation declare_upstream_for_queues --name u --uri {uri} --queue-name a --prefetch-count 7")
    upstream = await_row("federation list_all_upstreams", vhost=vhost, queue="a", prefetch_count=7)
    assert "guest" not in upstream["uri"]
    there("""policies declare --name p --pattern ^b$ --definition '{"federation-upstream":"u"}'""")
    await_row("federation list_all_links", vhost=vhost, upstream="u", type="queue", status="running")
    there("federation delete_upstream --name u")
    assert [it for it in listed("list parameters") if it["vhost"] == vhost] == []


def test_version_2_reports():
    assert listed("show churn")[0]["key"] == "Client connections opened"
    assert all(isinstance(row["value"], int) for row in listed("show churn"))
    features = {row["name"] for row in listed("deprecated_features list")}
    assert {row["name"] for row in listed("deprecated_features list_used")} < features
    node = listed("list nodes")[0]["name"]
    assert listed(f"nodes memory_breakdown_in_bytes --node {node}")[0]["value"] > 1_000_000
    assert listed(f"show memory_breakdown_in_percent --node {node}")[0] == {"key": "total", "percentage": "100%"}
