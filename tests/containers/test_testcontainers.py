"""Replays the RabbitMQ modules of Testcontainers: their variables, files, waits and commands."""
import dataclasses
import re
import ssl
import subprocess

import pika
import pytest
from engine import docker, output
from nodes import until

COMPLETE = "Server startup complete"
TLS_LISTENER = "started TLS (SSL) listener on [::]:5671"
HOME = "/etc/rabbitmq"
CA, CERTIFICATE, KEY = "ca_cert.pem", "rabbitmq_cert.pem", "rabbitmq_key.pem"
GUEST = {"DEFAULT_USER": "guest", "DEFAULT_PASS": "guest"}

GO_FILE = "rabbitmq-testcontainers.conf"
GO_VARIABLES = GUEST | {"CONFIG_FILE": f"{HOME}/{GO_FILE}"}
GO_USER = "default_user = guest\ndefault_pass = guest"
GO_TLS = f"""{GO_USER}
listeners.tcp = none
listeners.ssl.default = 5671
ssl_options.cacertfile = {HOME}/{CA}
ssl_options.certfile = {HOME}/{CERTIFICATE}
ssl_options.keyfile = {HOME}/{KEY}
ssl_options.depth = 1
ssl_options.verify = verify_peer
ssl_options.fail_if_no_peer_cert = false
"""
JAVA_TLS = GUEST | {
    "SSL_CACERTFILE": f"{HOME}/{CA}", "SSL_CERTFILE": f"{HOME}/{CERTIFICATE}", "SSL_KEYFILE": f"{HOME}/{KEY}",
    "SSL_VERIFY": "verify_peer", "SSL_FAIL_IF_NO_PEER_CERT": "true", "SSL_DEPTH": "2",
}


@dataclasses.dataclass
class Module:
    """A module's container. Variables lack the prefix RABBITMQ_, and files go to /etc/rabbitmq."""

    variables: dict = dataclasses.field(default_factory=dict)
    files: dict = dataclasses.field(default_factory=dict)
    waits: tuple = (COMPLETE,)
    port: int = 5672
    vhost: str = "/"


def java_with(name, text, variable):
    """The variable may lack the file's extension. The file renames the vhost to show that it is read."""
    return Module(GUEST | {"CONFIG_FILE": f"{HOME}/{variable}"}, {name: text}, vhost="own")


MODULES = {
    "java and node": Module(GUEST),
    "java with a conf file": java_with("rabbitmq-custom.conf", "default_vhost = own\n", "rabbitmq-custom.conf"),
    "older java with a conf file": java_with("rabbitmq-custom.conf", "default_vhost = own\n", "rabbitmq-custom"),
    "java with terms": java_with(
        "rabbitmq-custom.config", '[{rabbit, [{default_vhost, <<"own">>}]}].', "rabbitmq-custom.config"
    ),
    "java with tls": Module(JAVA_TLS, port=5671),
    "go": Module(GO_VARIABLES, {GO_FILE: GO_USER}),
    "go with tls": Module(GO_VARIABLES, {GO_FILE: GO_TLS}, waits=(COMPLETE, TLS_LISTENER), port=5671),
    "dotnet": Module({"DEFAULT_USER": "rabbitmq", "DEFAULT_PASS": "rabbitmq"}),
    "rust": Module(),
    "rust with a quiet json log": Module(
        files={"conf.d/log.conf": "log.console.level = error\nlog.console.formatter = json\n"}
    ),
    # It repeats the handshake instead of reading the log.
    "python": Module(GUEST | {"NODE_PORT": "5673"}, waits=(), port=5673),
}

# One command of each form that Java's `with...` methods and Go's examples run once the broker is ready.
DECLARATIONS = [
    "declare vhost name=shop",
    "declare vhost name=traced tracing=true",
    "declare vhost_limit vhost=shop name=max-connections value=1",
    "declare exchange name=orders type=direct",
    "--vhost=shop declare exchange name=news type=topic auto_delete=false internal=false durable=false arguments={}",
    "declare queue name=plain",
    'declare queue name=brief auto_delete=true durable=false arguments={"x-message-ttl":1000}',
    "--vhost=shop declare queue name=inbox",
    "declare binding source=orders destination=plain",
    "--vhost=shop declare binding source=news destination=inbox routing_key=a destination_type=queue arguments={}",
    "declare user name=anna password=secret tags=",
    "declare user name=boss password=secret tags=administrator",
    "declare permission vhost=shop user=anna configure=.* write=.* read=.*",
    'declare policy name=short pattern=^b priority=1 apply-to=queues definition={"max-length":1}',
    'declare policy --vhost=shop name=mirrored pattern=.* definition={"ha-mode":"all","ha-sync-mode":"automatic"}',
    'declare operator_policy name=capped pattern=^p priority=1 apply-to=queues definition={"message-ttl":1000}',
    'declare parameter component=federation-upstream name=up value={"uri":"amqp://localhost"}',
]

# The commands with which the modules' own tests read the result, and a pattern for the output.
CHECKS = [
    ("rabbitmqctl list_exchanges", r"orders\s+direct"),
    ("rabbitmqctl list_exchanges -p shop", r"news\s+topic"),
    ("rabbitmqctl list_queues name arguments", r"brief\s.*x-message-ttl"),
    ("rabbitmqadmin list queues", "inbox"),
    ("rabbitmqadmin list exchanges", "news"),
    ("rabbitmqadmin list bindings", "orders"),
    ("rabbitmqadmin list users", "anna"),
    ("rabbitmqadmin list policies", "short"),
    ("rabbitmqadmin list policies --vhost=shop", "ha-sync-mode"),
    ("rabbitmqadmin list operator_policies", "capped"),
]


def create_certificates(directory):
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    ca, ca_key = str(directory / CA), str(directory / "ca.key")
    output(*new, "-subj", "/CN=ca", "-keyout", ca_key, "-out", ca)
    leaf = ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=DNS:localhost"]
    files = ["-keyout", str(directory / KEY), "-out", str(directory / CERTIFICATE)]
    output(*new, "-subj", "/CN=localhost", "-CA", ca, "-CAkey", ca_key, *leaf, *files)


def start(module, directory):
    """Creates the container, copies the files into it, starts it and waits, in the modules' order."""
    variables = [f"--env=RABBITMQ_{name}={value}" for name, value in module.variables.items()]
    docker("create", "--name", "broker", "-p", f"{module.port}:{module.port}", *variables, "leveret")
    names = list(module.files)
    for name, text in module.files.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(text)
    if module.port == 5671:
        create_certificates(directory)
        names += [CA, CERTIFICATE, KEY]
    for name in names:
        (directory / name).chmod(0o644)
        docker("cp", str(directory / name), f"broker:{HOME}/{name}")
    docker("start", "broker")
    # `docker` returns standard output only, which is all that the Rust module reads.
    until(lambda: all(line in docker("logs", "broker") for line in module.waits))


def connect(module, directory):
    login = (module.variables.get(name, "guest") for name in GUEST)
    parameters = pika.ConnectionParameters("127.0.0.1", module.port, module.vhost, pika.PlainCredentials(*login))
    if module.port == 5671:
        context = ssl.create_default_context(cafile=directory / CA)
        context.load_cert_chain(directory / CERTIFICATE, directory / KEY)
        parameters.ssl_options = pika.SSLOptions(context, "localhost")
    try:
        return pika.BlockingConnection(parameters)
    except pika.exceptions.IncompatibleProtocolError as error:
        raise OSError("Docker's proxy closed the connection") from error


@pytest.mark.parametrize("name", MODULES)
def test_a_client_connects_as_soon_as_the_wait_ends(name, tmp_path):
    module = MODULES[name]
    start(module, tmp_path)
    with connect(module, tmp_path) if module.waits else until(lambda: connect(module, tmp_path)) as connection:
        connection.channel().queue_declare("first", durable=True)
    logs = ["/usr/bin/docker", "logs", "broker"]
    both = subprocess.run(logs, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=True).stdout
    assert [both.count(line) for line in module.waits] == [1] * len(module.waits)


def test_commands_after_the_wait_succeed(tmp_path):
    start(MODULES["java and node"], tmp_path)
    for declaration in DECLARATIONS:
        docker("exec", "broker", "rabbitmqadmin", *declaration.split())
    docker("exec", "broker", "rabbitmq-plugins", "enable", "rabbitmq_shovel", "rabbitmq_random_exchange")
    docker("exec", "broker", "rabbitmq-plugins", "is_enabled", "rabbitmq_shovel", "--quiet")
    for command, pattern in CHECKS:
        assert re.search(pattern, docker("exec", "broker", *command.split())), command
