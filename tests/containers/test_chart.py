"""The Helm chart's templates, which need no API server."""
import base64
import json
import re
import shutil
from pathlib import Path

import pytest
import yaml
from engine import output

CHART = str(Path(__file__).parents[2] / "docker" / "helm" / "leveret")
VARIABLE = "LEVERET_MANAGEMENT_PATH_PREFIX"
FROM_SECRET = [{"name": VARIABLE, "valueFrom": {"secretKeyRef": {"name": "a", "key": "b"}}}]
DIGEST = "sha256:" + "ab" * 32
# The values that the chart's first release did not have.
LATER_VALUES = ["enabled", "nameOverride", "fullnameOverride", "image.digest", "protocols", "serviceBus",
                "persistence.enabled", "service.loadBalancerSourceRanges", "service.nodePorts",
                "service.externalTrafficPolicy", "ingress", "networkPolicy", "serviceAccount", "prometheusRule",
                "affinity", "priorityClassName", "podLabels"]
pytestmark = pytest.mark.skipif(not shutil.which("helm"), reason="helm is not on PATH")


@pytest.fixture(autouse=True)
def network():
    """Replaces the fixture of conftest.py, because no container runs."""


def probed_prefix(values):
    objects = output("helm", "template", "a", CHART, "-f-", stdin=json.dumps(values))
    (prefix,) = re.findall(r'path: "(.*)/api/health/checks/is-in-service\?restored=true"', objects)
    return prefix


@pytest.mark.parametrize(("values", "prefix"), [
    ({}, ""),
    ({"config": "heartbeat = 5\nmanagement.path_prefix = /mq"}, "/mq"),
    ({"config": "management.path_prefix = /old\r\n  Management.Path_Prefix='/a/b/'  # new\r\n"}, "/a/b"),
    ({"config": "# management.path_prefix = /mq"}, ""),
    ({"config": "management.path_prefix = /"}, ""),
    ({"config": "management.path_prefix = /mq", "extraEnv": [{"name": VARIABLE, "value": "/env"}]}, "/env"),
    ({"extraEnv": FROM_SECRET, "probePathPrefix": "/given"}, "/given"),
])
def test_the_readiness_probe_follows_the_path_prefix(values, prefix):
    assert probed_prefix(values) == prefix


@pytest.mark.parametrize("values", [{"extraEnv": FROM_SECRET}, {"config": "management.path_prefix = $(PREFIX)"}])
def test_a_path_prefix_that_the_chart_cannot_read_is_an_error(values):
    with pytest.raises(OSError, match="set probePathPrefix"):
        probed_prefix(values)


def render(values, *options, chart=CHART):
    """Returns the objects of the release `a` in the namespace `shop`, by kind and name."""
    text = output("helm", "template", "a", chart, "-n", "shop", "-f-", *options, stdin=json.dumps(values))
    return {f"{found['kind']}/{found['metadata']['name']}": found for found in yaml.safe_load_all(text) if found}


def pod_of(objects):
    return objects["StatefulSet/a-leveret"]["spec"]["template"]["spec"]


def rules_of(groups):
    return {rule["alert"]: rule for group in groups for rule in group["rules"]}


def test_defaults_keep_the_names_and_immutable_fields_of_existing_releases():
    objects = render({})
    kinds = ["ConfigMap", "PodDisruptionBudget", "Secret", "Service", "StatefulSet"]
    assert set(objects) == {"Service/a-leveret-nodes", *(f"{kind}/a-leveret" for kind in kinds)}
    spec = objects["StatefulSet/a-leveret"]["spec"]
    assert spec["selector"] == {"matchLabels": {"app.kubernetes.io/name": "leveret", "app.kubernetes.io/instance": "a"}}
    assert spec["serviceName"] == "a-leveret-nodes"
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
    assert spec["volumeClaimTemplates"] == [{"metadata": {"name": "data"}, "spec": claim}]


def test_an_upgrade_that_reuses_older_values_gets_the_defaults():
    values = {"auth": {"existingSecret": "fixed"}}
    assert render(values, *(f"--set={name}=null" for name in LATER_VALUES)) == render(values)


@pytest.mark.parametrize("name", ["leveret", "broker"])
def test_a_parent_chart_switches_the_dependency(tmp_path, name):
    shutil.copytree(CHART, tmp_path / "charts" / "leveret")
    dependency = {"name": "leveret", "alias": name, "version": ">=0.0.0-0", "condition": f"{name}.enabled"}
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    objects = render({name: {"enabled": True, "prometheusRule": {"enabled": True}}}, chart=str(tmp_path))
    assert "StatefulSet/a-leveret" in objects
    assert objects["PrometheusRule/a-leveret"]["spec"]["groups"]
    assert render({name: {"enabled": False}}, chart=str(tmp_path)) == {}


@pytest.mark.parametrize(("values", "name"), [({"fullnameOverride": "mq"}, "mq"), ({"nameOverride": "mq"}, "a-mq")])
def test_an_override_renames_every_object_and_reference(values, name):
    optional = {"ingress": {"enabled": True}, "networkPolicy": {"enabled": True}, "serviceAccount": {"create": True},
                "prometheusRule": {"enabled": True}, "serviceBus": {"keys": {"app": {}}, "entities": "{}"}}
    objects = render(values | optional)
    assert {key.split("/")[1] for key in objects} == {name, f"{name}-nodes", f"{name}-service-bus"}
    assert "a-leveret" not in json.dumps(objects)


def test_pod_values_reach_the_pod_and_not_the_selector():
    node_affinity = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": []}}
    objects = render({
        "podLabels": {"team": "shop", "mesh": True, "cost": 1234567}, "priorityClassName": "high",
        "image": {"digest": DIGEST}, "affinity": {"nodeAffinity": node_affinity},
    })
    spec, pod = objects["StatefulSet/a-leveret"]["spec"], pod_of(objects)
    selector = render({})["StatefulSet/a-leveret"]["spec"]["selector"]
    assert spec["selector"] == selector
    labels = {"team": "shop", "mesh": "true", "cost": "1234567", **selector["matchLabels"]}
    assert labels.items() <= spec["template"]["metadata"]["labels"].items()
    assert (pod["priorityClassName"], pod["containers"][0]["image"]) == ("high", f"leveret@{DIGEST}")
    assert pod["affinity"] == {"nodeAffinity": node_affinity, **pod_of(render({}))["affinity"]}
    assert pod_of(render({"affinity": {"podAntiAffinity": {}}}))["affinity"] == {"podAntiAffinity": {}}


@pytest.mark.parametrize(("account", "used", "created"), [
    ({}, None, []),
    ({"name": "own"}, "own", []),
    ({"create": True}, "a-leveret", ["ServiceAccount/a-leveret"]),
    ({"create": True, "name": "own", "automount": True}, "own", ["ServiceAccount/own"]),
])
def test_the_service_account_is_created_or_only_named(account, used, created):
    objects = render({"serviceAccount": account})
    assert [key for key in objects if key.startswith("ServiceAccount/")] == created
    assert pod_of(objects).get("serviceAccountName") == used
    assert pod_of(objects)["automountServiceAccountToken"] == ("automount" in account)


def test_without_persistence_the_data_is_in_an_empty_dir():
    objects = render({"persistence": {"enabled": False}})
    assert "volumeClaimTemplates" not in objects["StatefulSet/a-leveret"]["spec"]
    assert {"name": "data", "emptyDir": {}} in pod_of(objects)["volumes"]


def test_node_ports_and_source_ranges_apply_to_an_external_service():
    service = {"nodePorts": {"amqp": 30672, "mqtt": "31883"}, "loadBalancerSourceRanges": ["10.0.0.0/8"]}

    def spec_of(kind):
        return render({"protocols": {"mqtt": True}, "service": {"type": kind, **service}})["Service/a-leveret"]["spec"]

    external = spec_of("LoadBalancer")
    assert external["loadBalancerSourceRanges"] == ["10.0.0.0/8"]
    node_ports = [(port["name"], port.get("nodePort")) for port in external["ports"]]
    assert node_ports == [("amqp", 30672), ("mqtt", 31883), ("management", None)]
    assert not re.search("nodePort|loadBalancer", json.dumps(spec_of("ClusterIP")))


def test_the_ingress_follows_the_path_prefix_and_reaches_websocket_ports():
    hosts = [{"host": "mq.example"}, {"host": "*.example", "paths": [{"port": "web-mqtt"}]}]
    values = {"config": "management.path_prefix = /mq", "protocols": {"webMqtt": True}}
    rules = render({**values, "ingress": {"enabled": True, "hosts": hosts}})["Ingress/a-leveret"]["spec"]["rules"]
    routes = [(rule["host"], path["path"], path["backend"]["service"]["port"]["name"])
              for rule in rules for path in rule["http"]["paths"]]
    assert routes == [("mq.example", "/mq", "management"), ("*.example", "/ws", "web-mqtt")]


def test_the_network_policy_opens_every_port_but_the_cluster_port():
    clients = [{"podSelector": {"matchLabels": {"app": "shop"}}}]
    objects = render({"networkPolicy": {"enabled": True, "clientsFrom": clients},
                      "protocols": {"mqtt": True, "stream": True}, "tls": {"secretName": "a"}})
    policy = objects["NetworkPolicy/a-leveret"]["spec"]
    among_nodes, *others = policy["ingress"]
    assert among_nodes == {"from": [{"podSelector": policy["podSelector"]}]}
    sources = {port["port"]: rule.get("from") for rule in others for port in rule["ports"]}
    assert sources == {**dict.fromkeys([5672, 5671, 1883, 8883, 5552, 5551, 15672], clients), 15692: None}
    assert {port["containerPort"] for port in pod_of(objects)["containers"][0]["ports"]} == {*sources, 25672}


def test_service_bus_keys_are_only_in_a_secret_that_the_broker_reads():
    tomllib = pytest.importorskip("tomllib")
    given = 'quote " and \\ and <ü> in a key'
    entities = {"UserConfig": {"Namespaces": [{"Name": "shop"}]}}
    keys = {"app.one": {"key": given, "user": "shop", "vhost": "sales"}, "made": {}}
    objects = render({"serviceBus": {"keys": keys, "entities": entities}})
    data = objects.pop("Secret/a-leveret-service-bus")["data"]
    secret = {name: base64.b64decode(value).decode() for name, value in data.items()}
    made = {"key": secret["made.key"], "user": "admin", "vhost": ""}
    assert tomllib.loads(secret["keys.toml"]) == {"service_bus": {"keys": {**keys, "made": made}}}
    assert f"sb://a-leveret.shop.svc.cluster.local:5672;SharedAccessKeyName=made;SharedAccessKey={made['key']};" in (
        secret["made.connection-string"])
    assert "quote" not in json.dumps(objects)
    assert json.loads(objects["ConfigMap/a-leveret-service-bus"]["data"]["Config.json"]) == entities
    (container,) = pod_of(objects)["containers"]
    variables = {variable["name"]: variable.get("value") for variable in container["env"]}
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    assert variables["LEVERET_CONFIG"] == f"{mounts['service-bus-keys']}/keys.toml"
    assert variables["LEVERET_SERVICE_BUS_ENTITIES"] == f"{mounts['service-bus-entities']}/Config.json"


def test_service_bus_administration_reaches_the_tls_port_on_443():
    objects = render({"serviceBus": {"existingSecret": "own"}, "tls": {"secretName": "a"}})
    port = {"name": "service-bus-https", "port": 443, "targetPort": "amqps"}
    assert port in objects["Service/a-leveret"]["spec"]["ports"]
    assert {"name": "service-bus-keys", "secret": {"secretName": "own"}} in pod_of(objects)["volumes"]


def test_the_alert_rules_are_those_of_the_file_for_the_pods_of_the_release(tmp_path):
    values = {"enabled": True, "disabled": ["LeveretBacklog"], "alertLabels": {"team": "shop"}}
    spec = render({"prometheusRule": values})["PrometheusRule/a-leveret"]["spec"]
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump(spec))
    output("promtool", "check", "rules", str(tmp_path / "rules.yaml"))
    shipped = rules_of(yaml.safe_load(Path(CHART, "files/prometheus-alerts.yaml").read_text())["groups"])
    del shipped["LeveretBacklog"]
    rendered = rules_of(spec["groups"])
    assert list(rendered) == list(shipped)
    selector = 'namespace="shop",pod=~"a-leveret-[0-9]+"'
    for name, rule in rendered.items():
        # No series, whatever its prefix, is left without matchers.
        assert not re.search(r"\b[a-z]+(_[a-z]+){2,}\b(?![({])", re.sub(r'"[^"]*"', "", rule["expr"]))
        original = shipped[name]
        unscoped = rule["expr"].replace(f"{{{selector}}}", "").replace(f"{selector},", "")
        assert unscoped == original["expr"].replace('{job=~".*leveret.*"}', "") != rule["expr"]
        assert rule == {**original, "expr": rule["expr"], "labels": {**original["labels"], "team": "shop"}}


@pytest.mark.parametrize(("values", "reason"), [
    ({"podLabels": {"app.kubernetes.io/name": "other"}}, "podLabels cannot change"),
    ({"image": {"digest": "latest"}}, "digest"),
    ({"fullnameOverride": "Not.A.Name"}, "fullnameOverride"),
    ({"service": {"type": "NodePort", "nodePorts": {"mqtt": 31883}}}, "not an open port"),
    ({"service": {"type": "NodePort", "loadBalancerSourceRanges": ["10.0.0.0/8"]}}, "would not restrict"),
    ({"ingress": {"enabled": True, "hosts": [{"paths": [{"port": "web-mqtt"}]}]}}, "not open"),
    ({"prometheusRule": {"enabled": True, "disabled": ["Backlog"]}}, "do not exist: Backlog"),
    ({"serviceBus": {"keys": {"app": {"key": "short"}}}}, "keys/app/key"),
    ({"serviceBus": {"keys": {"app": {}}}, "auth": {"existingSecret": "a"}}, "set serviceBus.keys.app.user"),
    ({"serviceBus": {"existingSecret": "a"}, "extraEnv": [{"name": "LEVERET_CONFIG"}]}, "extraEnv sets too"),
])
def test_values_that_cannot_work_are_refused(values, reason):
    with pytest.raises(OSError, match=reason):
        render(values)
