//! Translates a `RabbitmqCluster` into the container that RabbitMQ's cluster operator creates.

use super::container::Container;
use super::objects::Objects;
use super::{Document, pod};
use crate::deployment::PLACEHOLDER;
use crate::report::Report;
use crate::yaml::{at, items, text_at};
use serde_json::{Value, json};

const PLUGINS: &str = "rabbitmq_management rabbitmq_peer_discovery_k8s rabbitmq_prometheus";

/// The fields of `spec.rabbitmq` that hold a file, and its path below `/etc/rabbitmq`.
const FILES: [(&str, &str); 3] = [
    ("additionalConfig", "conf.d/90-userDefinedConfiguration.conf"),
    ("advancedConfig", "advanced.config"),
    ("envConfig", "rabbitmq-env.conf"),
];

const TLS: &str = "listeners.ssl.default = 5671
ssl_options.certfile = /etc/rabbitmq-tls/tls.crt
ssl_options.keyfile = /etc/rabbitmq-tls/tls.key
";

const MUTUAL_TLS: &str = "ssl_options.cacertfile = /etc/rabbitmq-tls/ca.crt
ssl_options.verify = verify_peer
";

pub(super) fn read(document: &Document, objects: &Objects<'_>, report: &mut Report) -> Container {
    let spec = &document.root["spec"];
    let mut container = Container::new(document.label(), text_at(spec, "image"));
    container.set_replicas(text_at(spec, "replicas"));
    for name in ["RABBITMQ_DEFAULT_USER", "RABBITMQ_DEFAULT_PASS", "RABBITMQ_ERLANG_COOKIE"] {
        container.set(name, PLACEHOLDER);
    }
    container.add_plugins(PLUGINS);
    for name in items(at(spec, "rabbitmq.additionalPlugins")).iter().filter_map(Value::as_str) {
        container.add_plugins(name);
    }
    for (field, path) in FILES {
        container.add_file(format!("/etc/rabbitmq/{path}"), text_at(&spec["rabbitmq"], field));
    }
    let mut defaults = "cluster_formation.peer_discovery_backend = k8s\n".to_owned();
    for (field, lines) in [("tls.secretName", TLS), ("tls.caSecretName", MUTUAL_TLS)] {
        if let Some(name) = at(spec, field).as_str().filter(|name| !name.is_empty()) {
            defaults += lines;
            let mount =
                json!({"volumeMounts": [{"name": "tls", "mountPath": "/etc/rabbitmq-tls"}]});
            let volume = json!({"volumes": [{"name": "tls", "secret": {"secretName": name}}]});
            pod::add(&mut container, (&volume, &mount), &[], objects, report);
        }
    }
    container.add_file("/etc/rabbitmq/conf.d/10-operatorDefaults.conf", defaults);
    for field in
        ["rabbitmq.erlangInetConfig", "secretBackend.externalSecret.name", "secretBackend.vault"]
    {
        if !at(spec, field).is_null() {
            report.skip(&format!("{}: its {field}", document.label()));
        }
    }
    let size = text_at(spec, "persistence.storage");
    if size.trim_end_matches(char::is_alphabetic) != "0" {
        container.deployment.volumes.push("/var/lib/rabbitmq/mnesia".into());
    }
    let set = at(spec, "override.statefulSet.spec");
    let pod = at(set, "template.spec");
    let claims = items(&set["volumeClaimTemplates"]);
    let own = items(&pod["containers"]).iter().find(|it| it["name"] == "rabbitmq");
    pod::add(&mut container, (pod, own.unwrap_or(&Value::Null)), claims, objects, report);
    container
}
