"""The image in the places of RabbitMQ's and Bitnami's."""
import os

import pytest
from engine import Node, docker, output
from nodes import until


def start(*options, image="leveret", command=()):
    node = Node("broker", 0)
    docker("run", "-d", "--name", node.host, "--hostname", node.host, *options, image, *command)
    until(lambda: node.run("rabbitmq-diagnostics", "-q", "check_running") is not None)
    return node


def keep_a_message(node, *login):
    """Checks that a persistent message survives a restart."""
    node.run("rabbitmqadmin", *login, "declare", "queue", "name=kept")
    node.run("rabbitmqadmin", *login, "publish", "routing_key=kept", "payload=hello", 'properties={"delivery_mode":2}')
    docker("restart", node.host)
    assert "hello" in until(lambda: node.run("rabbitmqadmin", *login, "get", "queue=kept"))


def user_of_the_broker(node):
    return node.run("awk", "/^Uid/ { print $2 }", "/proc/1/status")


def test_root_takes_over_a_bind_mount_but_not_rabbitmq_data(tmp_path):
    old = tmp_path / "mnesia" / "rabbit@old" / "msg_stores"
    old.mkdir(parents=True)
    node = start("-v", f"{tmp_path}:/var/lib/rabbitmq", "-e", "LEVERET_IGNORE_RABBITMQ_DATA=true")
    keep_a_message(node)
    assert user_of_the_broker(node) == "999"
    data = (tmp_path / "mnesia" / "leveret").stat()
    assert (data.st_uid, data.st_mode & 0o777) == (999, 0o700)
    assert old.stat().st_uid == 0


@pytest.mark.parametrize("mount, node, marker, mode", [
    ("/var/lib/rabbitmq", "mnesia/rabbit@old", "schema.DAT", 0o755),
    ("/var/lib/rabbitmq/mnesia", "rabbit@old", "coordination", 0o755),
    # Bitnami's image runs as another user, whose directory the broker may not list.
    ("/bitnami", "rabbitmq/mnesia/rabbit@old", "msg_stores", 0o750),
])
def test_rabbitmq_data_stops_every_start_with_the_default_guest(tmp_path, mount, node, marker, mode):
    (tmp_path / node / marker).mkdir(parents=True)
    (tmp_path / node).chmod(mode)
    (tmp_path / f"{node}-feature_flags").touch()
    tmp_path.chmod(0o755)
    for _ in range(2):
        with pytest.raises(OSError, match="rabbit@old holds RabbitMQ data"):
            docker("run", "--rm", "-v", f"{tmp_path}:{mount}", "leveret")
    started = start("-v", f"{tmp_path}:{mount}", "-e", "RABBITMQ_DEFAULT_PASS=secret")
    assert "rabbit@old" in started.run("curl", "-fsS", "-u", "guest:secret", "localhost:15672/api/nodes")


def test_a_leftover_bitnami_volume_keeps_guest(tmp_path):
    tmp_path.chmod(0o755)
    (tmp_path / "rabbitmq" / "mnesia").mkdir(parents=True)
    node = start("-v", f"{tmp_path}:/bitnami")
    assert node.run("rabbitmqctl", "-s", "list_users").split() == ["guest", "[administrator]"]


def test_the_environment_of_bitnamis_chart_passes_its_probes(tmp_path):
    os.chown(tmp_path, 1001, 0)
    name = "rabbit@my-release-rabbitmq-0.my-release-rabbitmq-headless.default.svc.cluster.local"
    mnesia = "/opt/bitnami/rabbitmq/.rabbitmq/mnesia"
    variables = [f"NODE_NAME={name}", f"MNESIA_DIR={mnesia}/{name}", "USERNAME=user", "PASSWORD=secret"]
    node = start("--user", "1001", "-v", f"{tmp_path}:{mnesia}", *(f"--env=RABBITMQ_{it}" for it in variables))
    node.run("rabbitmq-diagnostics", "-q", "ping")
    node.run("rabbitmqctl", "authenticate_user", "user", "secret")
    assert (tmp_path / name / "leveret.sock").is_socket()


@pytest.mark.parametrize("user", ["999:999", "4242", "1000680000:0"])
def test_any_user_runs_it_with_a_read_only_root(user):
    node = start("--user", user, "--read-only", "--cap-drop", "ALL")
    keep_a_message(node)
    assert user_of_the_broker(node) == user.split(":")[0]


def test_root_without_capabilities_is_told_the_remedy():
    with pytest.raises(OSError, match="--user 999:999"):
        docker("run", "--cap-drop", "ALL", "leveret")


def test_bitnami_variables_and_volume(tmp_path):
    os.chown(tmp_path, 1001, 0)
    tmp_path.chmod(0o775)
    variables = ["-e", "RABBITMQ_USERNAME=anna", "-e", "RABBITMQ_PASSWORD=secret"]
    node = start(*variables, "-v", f"{tmp_path}:/bitnami/rabbitmq/mnesia")
    keep_a_message(node, "-u", "anna", "-p", "secret")
    assert any((tmp_path / "leveret").iterdir())
    assert tmp_path.stat().st_uid == 1001


def test_a_key_that_only_bitnamis_user_reads_selects_that_user_and_keeps_the_data(tmp_path):
    tls, data = tmp_path / "tls", tmp_path / "data"
    tls.mkdir()
    data.mkdir()
    files = ["-keyout", str(tls / "key.pem"), "-out", str(tls / "cert.pem")]
    output("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost", *files)
    (tls / "key.pem").chmod(0o400)
    variables = ["USERNAME=anna", "PASSWORD=secret", "SSL_KEYFILE=/tls/key.pem", "SSL_CERTFILE=/tls/cert.pem",
                 "SSL_CACERTFILE=/tls/cert.pem"]
    options = ["-v", f"{tls}:/tls:ro", "-v", f"{data}:/bitnami/rabbitmq/mnesia"]
    options += [f"--env=RABBITMQ_{it}" for it in variables]
    for n, owner in enumerate([999, 1001, 999]):
        os.chown(tls / "key.pem", owner, 0)
        node = start(*options)
        assert user_of_the_broker(node) == str(owner)
        node.run("rabbitmqctl", "add_vhost", f"kept{n}")
        assert node.run("rabbitmqctl", "list_vhosts").count("kept") == n + 1
        docker("rm", "--force", "--volumes", node.host)
    os.chown(tls / "key.pem", 4242, 0)
    with pytest.raises(OSError, match=r"key\.pem.*Permission denied"):
        docker("run", "--rm", *options, "leveret")
    assert (data / "leveret").stat().st_uid == 999


def test_extra_arguments_do_not_stop_rabbitmq_server():
    node = start(command=["rabbitmq-server", "anything", "--node-name", "own@broker"])
    assert "node own@broker" in until(lambda: docker("logs", node.host))


def test_a_derived_image_with_plugins_and_a_setup_script(tmp_path):
    (tmp_path / "delayed.ez").write_text("")
    (tmp_path / "rabbitmq.config").write_text('[{rabbit, [{default_user, <<"anna">>}, {default_pass, <<"secret">>}]}].')
    (tmp_path / "init.sh").write_text("""#!/bin/bash
set -e
(rabbitmqctl wait --timeout 60 "$RABBITMQ_PID_FILE" && rabbitmqctl add_vhost shop) &
exec docker-entrypoint.sh rabbitmq-server
""")
    (tmp_path / "Dockerfile").write_text("""FROM leveret
COPY delayed.ez /plugins/
COPY delayed.ez $RABBITMQ_HOME/plugins/other.ez
COPY rabbitmq.config /etc/rabbitmq/
COPY init.sh /
RUN rabbitmq-plugins enable --offline rabbitmq_delayed_message_exchange rabbitmq_mqtt \\
 && chown -R rabbitmq:rabbitmq /plugins/ /etc/rabbitmq /var/log/rabbitmq && chmod +x /init.sh \\
 && test "$(gosu rabbitmq id -u)" = 999
ENV RABBITMQ_PID_FILE=/var/lib/rabbitmq/mnesia/rabbitmq.pid
CMD ["/init.sh"]
""")
    docker("build", "-t", "derived", str(tmp_path))
    node = start(image="derived")
    until(lambda: "shop" in node.run("rabbitmqadmin", "-u", "anna", "-p", "secret", "list", "vhosts"))
    assert "rabbitmq_mqtt" in node.run("cat", "/etc/rabbitmq/enabled_plugins")


@pytest.mark.parametrize("check", ["nc -z localhost 5672", "wget -q --spider http://localhost:15672"])
def test_health_checks_of_the_alpine_variant(check):
    start().run(*check.split())


def test_bitnami_scripts_start_the_broker():
    scripts = "/opt/bitnami/scripts/rabbitmq"
    node = start("--entrypoint", f"{scripts}/entrypoint.sh", command=[f"{scripts}/run.sh"])
    assert user_of_the_broker(node) == "999"


@pytest.mark.parametrize("line, calls", [
    ("--no-cache add --virtual .tools jq=1.7-r0 py3-pip su-exec",
     ["update", "install -y --no-install-recommends jq python3-pip"]),
    ("upgrade --no-cache", ["update", "upgrade -y"]),
    ("del curl", []),
])
def test_apk_calls_apt_get(tmp_path, line, calls):
    stub = tmp_path / "apt-get"
    stub.write_text('#!/bin/sh\necho "called $*"\n')
    stub.chmod(0o755)
    printed = docker("run", "-v", f"{stub}:/usr/local/bin/apt-get", "leveret", "apk", *line.split())
    assert [it.removeprefix("called ") for it in printed.splitlines() if it.startswith("called ")] == calls


@pytest.mark.parametrize("install", ["true", "apk add tzdata"])
def test_a_zone_can_be_copied_to_localtime(tmp_path, install):
    stub = tmp_path / "apt-get"
    stub.write_text("#!/bin/sh\nln -sf /zone /etc/localtime\n")
    stub.chmod(0o755)
    script = f"echo UTC >/zone; {install}; cp /zone /etc/localtime; stat -c %F /etc/localtime"
    assert docker("run", "-v", f"{stub}:/usr/local/bin/apt-get", "leveret", "sh", "-ec", script) == "regular file"


def test_the_binary_does_not_need_libstdcxx():
    libraries = docker("run", "leveret", "ldd", "/usr/local/bin/leveret")
    assert "libc.so" in libraries and "libstdc++" not in libraries
