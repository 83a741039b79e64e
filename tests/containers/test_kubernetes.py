"""The Helm chart and the cluster operator's pods, validated by an API server and run as containers."""
import json
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from engine import output
from load import POLICY, QUEUE, kill_leaders
from nodes import curl, until
from pods import Pod

HERE = Path(__file__).parent
CHART = str(HERE.parents[1] / "docker" / "helm" / "leveret")
pytestmark = pytest.mark.skipif(not shutil.which("kube-apiserver"), reason="kube-apiserver is not on PATH")


@pytest.fixture(scope="module", autouse=True)
def api_server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("kubernetes")
    os.environ["KUBECONFIG"] = str(folder / "kubeconfig")
    (folder / "tokens").write_text("token,admin,1,system:masters\n")
    output("openssl", "genrsa", "-out", str(folder / "key"))
    commands = [
        ["etcd", "--data-dir=etcd"],
        ["kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--cert-dir=.", "--bind-address=127.0.0.1",
         "--advertise-address=10.88.255.1", "--endpoint-reconciler-type=none", "--token-auth-file=tokens",
         "--service-account-key-file=key", "--service-account-signing-key-file=key",
         "--service-account-issuer=test", "--service-cluster-ip-range=10.89.0.0/24"],
    ]
    with open(folder / "log", "w") as log:
        servers = [subprocess.Popen(command, cwd=folder, stdout=log, stderr=log) for command in commands]
    try:
        server = ["--server=https://127.0.0.1:6443", f"--certificate-authority={folder}/apiserver.crt"]
        until((folder / "apiserver.crt").exists)
        kubectl("config", "set-cluster", "test", *server, "--tls-server-name=kubernetes")
        kubectl("config", "set-credentials", "test", "--token=token")
        kubectl("config", "set-context", "test", "--cluster=test", "--user=test")
        kubectl("config", "use-context", "test")
        until(lambda: kubectl("get", "--raw=/readyz"), 180)
        yield
    finally:
        for process in servers:
            process.kill()
            process.wait()


def kubectl(*words, stdin=""):
    return output("kubectl", *words, stdin=stdin)


def start_pods(namespace, folder):
    objects = json.loads(kubectl("get", "-n", namespace, "statefulsets,configmaps,secrets", "-o", "json"))["items"]
    pods = [Pod(objects, ordinal, folder) for ordinal in range(3)]
    start_in_parallel(pods)
    return pods


def start_in_parallel(pods):
    with ThreadPoolExecutor() as threads:
        list(threads.map(Pod.start, pods))
    for pod in pods:
        wait_until_ready(pod)


def wait_until_ready(pod):
    until(lambda: pod.probe("startupProbe") and pod.probe("readinessProbe"), 120)


def restart_one_by_one(pods, programs):
    curl(pods[0].http, "policies/%2F/ha", "PUT", POLICY)
    curl(pods[0].http, f"queues/%2F/{QUEUE}", "PUT", {"durable": True})
    running = programs([f"127.0.0.1:{pod.amqp}" for pod in pods])
    for pod in reversed(pods):
        running.go_on()
        pod.stop()
        pod.start()
        wait_until_ready(pod)
    running.go_on()
    running.end(pods[0].http)


def test_every_option_of_the_chart_is_valid():
    settings = "tls.secretName=a,definitionsSecret=b,auth.existingSecret=c,antiAffinity=required,replicas=5"
    settings += ",persistence.storageClass=d,service.type=LoadBalancer,service.annotations.e=true,podAnnotations.g=false"
    settings += ",fullnameOverride=i,podLabels.j=true,priorityClassName=k,serviceAccount.create=true"
    settings += f",image.digest=sha256:{'0' * 64},networkPolicy.enabled=true"
    settings += ",service.loadBalancerSourceRanges={10.0.0.0/8},service.nodePorts.amqp=30672"
    settings += ",service.externalTrafficPolicy=Local,ingress.enabled=true,ingress.hosts[0].host=mq.example"
    settings += ",serviceBus.keys.l.user=m,serviceBus.entities=n,serviceBus.vhost=o,serviceBus.emulatorKey=true"
    output("helm", "lint", "--strict", CHART, "--set", f"{settings},serviceMonitor.enabled=true,prometheusRule.enabled=true")
    kubectl("create", "namespace", "strict")
    kubectl("label", "namespace", "strict", "pod-security.kubernetes.io/warn=restricted")
    apply = ["apply", "-n", "strict", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "-f-"]
    for is_persistent in ("true", "false"):
        kubectl(*apply, stdin=output("helm", "template", "a", CHART, "--set", f"{settings},persistence.enabled={is_persistent}"))
    with pytest.raises(OSError, match="replicaCount"):
        output("helm", "template", "a", CHART, "--set", "replicaCount=5")


def test_a_generated_service_bus_key_is_kept_on_upgrades():
    secrets = []
    for _ in range(2):
        output("helm", "upgrade", "--install", "mq", CHART, "-n", "bus", "--create-namespace", "--set", "serviceBus.keys.app.user=a")
        secrets.append(kubectl("get", "secret", "-n", "bus", "mq-leveret-service-bus", "-o", "jsonpath={.data}"))
    assert secrets[0] == secrets[1]


def test_the_chart_survives_kills_and_restarts_at_new_addresses(tmp_path, programs):
    values = "image.tag=latest,auth.username=guest,auth.password=guest,config=loopback_users = none"
    secrets = []
    for _ in range(2):
        output("helm", "upgrade", "--install", "mq", CHART, "-n", "chart", "--create-namespace", "--set", values)
        secrets.append(kubectl("get", "secret", "-n", "chart", "mq-leveret", "-o", "jsonpath={.data}"))
    assert secrets[0] == secrets[1]
    pods = start_pods("chart", tmp_path)
    kill_leaders(pods, programs)
    message = {"routing_key": QUEUE, "payload": "kept", "payload_encoding": "string", "properties": {"delivery_mode": 2}}
    assert curl(pods[1].http, "exchanges/%2F/amq.default/publish", "POST", message)["routed"]
    for pod in pods:
        pod.kill()
    start_in_parallel(pods)
    assert "kept" in until(lambda: pods[2].run("rabbitmqadmin", "get", f"queue={QUEUE}", "ackmode=ack_requeue_false"))
    assert all(pod.probe("livenessProbe") for pod in pods)
    pods[0].stop()
    shutil.rmtree(pods[0].folder)
    pods[0].start()
    wait_until_ready(pods[0])
    until(lambda: [it["running"] for it in curl(pods[0].http, "nodes")] == [True] * 3)
    assert curl(pods[0].http, f"queues/%2F/{QUEUE}")["durable"]


def test_the_operator_pods_survive_a_rolling_restart(tmp_path, programs):
    kubectl("create", "namespace", "operator")
    kubectl("apply", "-n", "operator", "-f", str(HERE / "operator.yaml"))
    pods = start_pods("operator", tmp_path)
    assert pods[1].run("rabbitmqadmin", "-f", "bash", "list", "nodes").split() == [pod.name for pod in pods]
    assert pods[2].run("rabbitmqctl", "eval", "rabbit_nodes:reached_target_cluster_size().") == "true"
    restart_one_by_one(pods, programs)
    # The operator runs these after it has created or restarted the pods.
    pods[0].run("bash", "-c", "rabbitmqctl enable_feature_flag all && rabbitmq-queues rebalance all")
    pods[0].run("rabbitmq-plugins", "list")
