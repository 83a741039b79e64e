//! Translates the values of a Helm chart for RabbitMQ into its container.
//!
//! The keys are those of the charts of Bitnami, CloudPirates and groundhog2k, and of the former
//! `stable/rabbitmq` and `stable/rabbitmq-ha`. They do not conflict, so any chart's apply.

use super::container::{Container, FILES_BYTES_MAX};
use super::objects::Objects;
use super::{Document, pod, releases};
use crate::deployment::PLACEHOLDER;
use crate::paths::lower_name;
use crate::report::Report;
use crate::yaml::{self, at, flag_at, items, pairs, text_at};
use crate::{commands, dockerfile};
use leveret_config::files::has_extension;
use serde_json::{Value, json};
use std::fmt::Write as _;

/// The keys that only a chart for RabbitMQ has.
const OWN_KEYS: &str = "auth.erlangCookie auth.existingErlangSecret authentication.erlangCookie \
    clustering.forceBoot communityPlugins loadDefinition memoryHighWatermark rabbitmqUsername \
    rabbitmqErlangCookie rabbitmq.erlangCookie managementPlugin";

/// The keys that tell a chart's values from the settings of an application that uses RabbitMQ.
const CHART_KEYS: &str = "additionalPlugins advancedConfiguration auth clustering customConfig \
    extraConfiguration extraEnvVars extraPlugins persistence plugins replicaCount";

/// The keys that Bitnami's chart lacks.
const OTHER_CHART_KEYS: &str = "additionalPlugins authentication config customConfig extraConfig \
    managementPlugin peerDiscoveryK8sPlugin rabbitmqUsername";

/// The keys with lines of `rabbitmq.conf`, in the order in which they apply.
const CONFIGURATION: &str = "configuration rabbitmq.configuration extraConfiguration \
    rabbitmq.extraConfiguration config.extraConfiguration customConfig extraConfig";

/// The keys with `advanced.config`.
const ADVANCED: &str = "advancedConfiguration rabbitmq.advancedConfiguration \
    config.advancedConfiguration customAdvancedConfig advancedConfig";

/// The keys with names of plugins.
const PLUGINS: &str =
    "plugins extraPlugins rabbitmq.plugins rabbitmq.extraPlugins additionalPlugins";

/// The sections with `enabled` and `config`, and the plugin that each enables.
const SECTIONS: [(&str, &str); 8] = [
    ("rabbitmqAmqpsSupport", ""),
    ("rabbitmqAuth", "rabbitmq_auth_mechanism_ssl"),
    ("rabbitmqAuthHTTP", "rabbitmq_auth_backend_http"),
    ("rabbitmqLDAPPlugin", "rabbitmq_auth_backend_ldap"),
    ("rabbitmqMQTTPlugin", "rabbitmq_mqtt"),
    ("rabbitmqSTOMPPlugin", "rabbitmq_stomp"),
    ("rabbitmqWebMQTTPlugin", "rabbitmq_web_mqtt"),
    ("rabbitmqWebSTOMPPlugin", "rabbitmq_web_stomp"),
];

/// Describes the brokers that a file of values configures as a chart or as a dependency of one.
pub(super) fn of_file(
    document: &Document,
    is_named: bool,
    objects: &Objects<'_>,
    report: &mut Report,
) -> Vec<Container> {
    let file = document.file.display().to_string();
    let mut found = Vec::new();
    if !has_extension(&document.file, "json") {
        let is_values = is_named || lower_name(&document.file).contains("values");
        let has_hint = (is_values && file.to_ascii_lowercase().contains("rabbit"))
            || (is_named
                && has_any(&document.root, "auth clustering extraConfiguration extraPlugins"));
        find(&document.root, file, (is_values, has_hint), &mut found);
    }
    describe(document, found, objects, report)
}

/// Like [`of_file`], for the releases of a document.
pub(super) fn of_releases(
    document: &Document,
    objects: &Objects<'_>,
    report: &mut Report,
) -> Vec<Container> {
    let mut containers = Vec::new();
    for release in releases::read(document, *objects) {
        let label = document.label();
        let mut found = Vec::new();
        let is_suggested = dockerfile::suggests_broker(&release.chart);
        if !release.is_local && dockerfile::is_broker(&release.chart) {
            found.push((label.clone(), release.values));
        } else {
            find(&release.values, label.clone(), (true, is_suggested), &mut found);
        }
        if !found.is_empty() {
            release.files.iter().for_each(|file| file.is_read.set(true));
            release.gaps.iter().for_each(|gap| report.skip(&format!("{label}: {gap}")));
        } else if is_suggested {
            document.is_read.set(true);
            report.skip(&format!("{label}: the chart {}, whose keys are unknown", release.chart));
        }
        containers.extend(describe(document, found, objects, report));
    }
    containers
}

/// Describes the container of each name and its values.
fn describe(
    document: &Document,
    found: Vec<(String, Value)>,
    objects: &Objects<'_>,
    report: &mut Report,
) -> Vec<Container> {
    let describe = |(name, values): (String, Value)| {
        let generated = generated_objects(document, &values);
        container(name, &values, &objects.with_generated(&generated), report)
    };
    found.into_iter().map(describe).collect()
}

/// Collects the values of charts for RabbitMQ. `has_hint` is whether their name suggests one.
fn find(
    values: &Value,
    name: String,
    (is_values, has_hint): (bool, bool),
    found: &mut Vec<(String, Value)>,
) {
    if flag_at(values, "enabled") == Some(false) {
        return;
    }
    let repository = text_at(values, "image.repository");
    let has_plugins = is_values && texts(values, PLUGINS).any(|list| list.contains("rabbitmq_"));
    let has_keys = has_hint && has_any(values, CHART_KEYS);
    // A parent chart has the plugins below its dependency's name.
    let is_suggested =
        repository.is_empty() && has_keys || has_plugins && !values["rabbitmq"].is_object();
    let is_chart = is_suggested || has_any(values, OWN_KEYS) || dockerfile::is_broker(repository);
    if is_chart {
        return found.push((name, values.clone()));
    }
    for (key, inner) in pairs(values).filter(|(_, inner)| inner.is_object()) {
        let has_hint = is_values && dockerfile::is_broker(key);
        find(inner, format!("{key} in {name}"), (is_values, has_hint), found);
    }
}

fn container(
    name: String,
    values: &Value,
    objects: &Objects<'_>,
    report: &mut Report,
) -> Container {
    let repository = text_at(values, "image.repository");
    let is_bitnami = match repository {
        "" => !has_any(values, OTHER_CHART_KEYS),
        _ => repository.contains("bitnami"),
    };
    let repository = match (repository, is_bitnami) {
        ("", true) => "bitnami/rabbitmq",
        ("", false) => "rabbitmq",
        (named, _) => named,
    };
    let image = format!("{repository}:{}", text_at(values, "image.tag"));
    report.skip(&format!(
        "{name}: the chart's own templates; `helm template CHART -f VALUES | leveret doctor -` \
         covers them"
    ));
    let mut container = Container::new(name, &image);
    container.is_partial = true;
    container.set_replicas(texts(values, "replicaCount replicas").next().unwrap_or("1"));
    for name in ["RABBITMQ_DEFAULT_USER", "RABBITMQ_DEFAULT_PASS"] {
        container.set(name, PLACEHOLDER);
    }
    if flag_at(values, "clustering.enabled") != Some(false) {
        container.set("RABBITMQ_ERLANG_COOKIE", PLACEHOLDER);
    }
    add_configuration(&mut container, values, report);
    add_plugins(&mut container, values, report);
    let is_kept = flag_at(values, "persistence.enabled")
        .or_else(|| flag_at(values, "persistentVolume.enabled"))
        .unwrap_or_else(|| {
            let storage = "storage.requestedSize storage.persistentVolumeClaimName";
            is_bitnami || has_any(values, "persistence") || texts(values, storage).count() > 0
        });
    if is_kept {
        container.deployment.volumes.push("/var/lib/rabbitmq".into());
    }
    // The former `stable/rabbitmq` has its values below `rabbitmq`.
    let is_current = is_bitnami && values.get("rabbitmq").is_none();
    if is_current && flag_at(values, "global.security.allowInsecureImages") != Some(true) {
        let summary = "current releases of Bitnami's chart refuse an image that is not Bitnami's";
        let next = "set global.security.allowInsecureImages to true, along with image.registry, \
                    image.repository and image.tag";
        report.differs("image", summary, next).at(&container.deployment.name);
    }
    for script in pairs(&values["initScripts"]).filter_map(|(_, script)| script.as_str()) {
        container.add_mount_point("/docker-entrypoint-initdb.d");
        commands::in_container(script, &container.deployment.name, report);
    }
    let pod = pod_of(values);
    pod::add(&mut container, (&pod, &pod), &[], objects, report);
    container
}

fn add_configuration(container: &mut Container, values: &Value, report: &mut Report) {
    let mut own = String::new();
    if flag_at(values, "loadDefinition.enabled") == Some(true) {
        let file = texts(values, "loadDefinition.file").next();
        let _ = writeln!(own, "load_definitions = {}", file.unwrap_or("/app/load_definition.json"));
    }
    container.add_file("/etc/rabbitmq/rabbitmq.conf", own);
    let enabled = SECTIONS.iter().filter(|(key, _)| flag_at(&values[key], "enabled") == Some(true));
    let sections: Vec<String> = enabled.map(|(key, _)| format!("{key}.config")).collect();
    let keys = CONFIGURATION.split(' ').chain(sections.iter().map(String::as_str));
    for (index, key) in keys.enumerate() {
        let path = format!("/etc/rabbitmq/conf.d/{index:02}-{key}.conf");
        container.add_file(path, without_templates(text_at(values, key)));
    }
    for text in texts(values, ADVANCED) {
        if text.contains("{{ ") || text.contains("{{-") || text.contains(".Values") {
            let name = &container.deployment.name;
            report.skip(&format!("{name}: the advanced configuration, which is a template"));
        } else {
            container.add_file("/etc/rabbitmq/advanced.config", text);
        }
    }
}

fn add_plugins(container: &mut Container, values: &Value, report: &mut Report) {
    texts(values, PLUGINS).for_each(|list| container.add_plugins(&without_templates(list)));
    for (key, plugin) in SECTIONS {
        if flag_at(&values[key], "enabled") == Some(true) {
            container.add_plugins(plugin);
        }
    }
    if texts(values, "communityPlugins installPlugins").count() > 0 {
        let summary = "downloaded plugins are not loaded; only built-in ones run";
        let next =
            "remove communityPlugins or installPlugins; each enabled plugin has its own finding";
        report.differs("plugins", summary, next).at(&container.deployment.name);
    }
}

/// Blanks the lines that have a template expression or depend on one, and keeps the line numbers.
fn without_templates(text: &str) -> String {
    let mut depth = 0_usize;
    let mut result = String::new();
    for line in text.lines() {
        for action in line.split("{{").skip(1) {
            match action.trim_start_matches(['-', ' ']).split([' ', '}', '-']).next() {
                Some("if" | "range" | "with") => depth += 1,
                Some("end") => depth = depth.saturating_sub(1),
                _ => {}
            }
        }
        result.extend([if depth == 0 && !line.contains("{{") { line } else { "" }, "\n"]);
    }
    result
}

/// Returns the parts of the values that a chart copies into its pod and container, as one object.
fn pod_of(values: &Value) -> Value {
    let mut variables = Vec::new();
    for list in ["extraEnvVars", "env", "rabbitmq.env"].map(|key| at(values, key)) {
        variables.extend(list.as_array().into_iter().flatten().cloned());
        variables.extend(pairs(list).map(|(name, value)| json!({"name": name, "value": value})));
    }
    variables.retain(|entry| !text_at(entry, "value").contains("{{"));
    let config_maps =
        texts(values, "extraEnvVarsCM").map(|it| json!({"configMapRef": {"name": it}}));
    let secrets = texts(values, "extraEnvVarsSecret extraEnvSecrets");
    let sources = config_maps.chain(secrets.map(|it| json!({"secretRef": {"name": it}})));
    let mut volumes = items(&values["extraVolumes"]).to_vec();
    let mut mounts = items(&values["extraVolumeMounts"]).to_vec();
    for (key, path) in [
        ("loadDefinition.existingSecret", "/app"),
        ("configurationExistingSecret", "/etc/rabbitmq"),
        ("advancedConfigurationExistingSecret", "/etc/rabbitmq"),
        ("extraConfigurationExistingSecret", "/etc/rabbitmq/conf.d"),
    ] {
        for name in texts(values, key) {
            volumes.push(json!({"name": key, "secret": {"secretName": name}}));
            mounts.push(json!({"name": key, "mountPath": path}));
        }
    }
    let probe = |custom: &str, usual: &str| {
        Some(&values[custom])
            .filter(|it| it.get("exec").is_some())
            .unwrap_or_else(|| &values[usual])
    };
    let hook = |name: &str| {
        let script = || json!({"exec": values["customScripts"][name]});
        values["lifecycleHooks"].get(name).cloned().unwrap_or_else(script)
    };
    json!({
        "env": variables,
        "envFrom": sources.collect::<Vec<_>>(),
        "volumes": volumes,
        "volumeMounts": mounts,
        "command": values["command"],
        "args": values["args"],
        "lifecycle": {"postStart": hook("postStart"), "preStop": hook("preStop")},
        "livenessProbe": probe("customLivenessProbe", "livenessProbe"),
        "readinessProbe": probe("customReadinessProbe", "readinessProbe"),
        "startupProbe": probe("customStartupProbe", "startupProbe"),
    })
}

/// Returns the Secrets and other objects that the values ask for, but for those with templates.
fn generated_objects(document: &Document, values: &Value) -> Vec<Document> {
    let secrets = pairs(&values["extraSecrets"]).map(
        |(name, data)| json!({"kind": "Secret", "metadata": {"name": name}, "stringData": data}),
    );
    let listed = ["extraDeploy", "extraObjects"].into_iter().flat_map(|key| items(&values[key]));
    let listed = listed.filter_map(|it| match it.as_str() {
        Some(text) => yaml::parse(text).ok()?.pop(),
        None => Some(it.clone()),
    });
    // Each text has a limit of its own on aliases, so their sum needs one too.
    let mut room = FILES_BYTES_MAX;
    let plain = secrets.chain(listed).map_while(|root| {
        let text = root.to_string();
        room = room.checked_sub(text.len())?;
        Some((!text.contains("{{")).then_some(root))
    });
    let plain = plain.flatten();
    plain.map(|root| Document::new(&document.file, root)).collect()
}

fn has_any(values: &Value, keys: &str) -> bool {
    keys.split(' ').any(|key| !at(values, key).is_null())
}

/// Returns the scalars that are not empty at these keys, and in lists at them.
fn texts<'a>(values: &'a Value, keys: &'a str) -> impl Iterator<Item = &'a str> {
    let all = keys.split(' ').flat_map(|key| items(at(values, key))).filter_map(Value::as_str);
    all.filter(|text| !text.trim().is_empty())
}
