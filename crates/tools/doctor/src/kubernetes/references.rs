//! Recognises RabbitMQ in the YAML documents that no reader has understood, so that the report
//! lists them as not examined. The address of a broker in an application's settings does not count.

use super::Document;
use crate::dockerfile::suggests_broker;
use crate::paths::OWN_FILES;
use crate::report::Report;
use crate::yaml::{at, flag_at, items, pairs, text_at};
use serde_json::Value;

/// The keys whose value names an image, a chart or a service.
const NAMING_KEYS: [&str; 7] =
    ["chart", "image", "images", "newName", "repoURL", "repository", "services"];

/// The keys whose entries name one in their `name`.
const NAMING_PARENTS: [&str; 8] =
    ["chart", "chartRef", "dependencies", "helmCharts", "image", "images", "services", "target"];

/// The kinds whose `path` is a directory of manifests.
const KINDS_WITH_PATHS: [&str; 3] = ["Application", "ApplicationSet", "Kustomization"];

/// Lists a document as not examined, if it deploys or configures RabbitMQ.
pub(super) fn report_unread(document: &Document, report: &mut Report) {
    let file = document.file.display();
    if text_at(&document.root, "apiVersion").contains("rabbitmq") {
        let kind = document.kind();
        return report
            .skip(&format!("{file}: the objects of kind {kind}, which an operator applies"));
    }
    let has_paths = KINDS_WITH_PATHS.contains(&document.kind());
    let key = find(&document.root, "", has_paths).or_else(|| is_patch(document).then_some("name"));
    if let Some(key) = key {
        let place = document.label();
        report.skip(&format!("{place}: `{key}` refers to RabbitMQ in a form that is not read"));
    }
}

/// Returns whether a workload has a broker's name, and leaves its image to another file.
fn is_patch(document: &Document) -> bool {
    let containers = items(at(&document.root, "spec.template.spec.containers"));
    matches!(document.kind(), "Deployment" | "StatefulSet")
        && suggests_broker(document.name())
        && containers.iter().all(|container| container.get("image").is_none())
}

/// Returns the first key that refers to RabbitMQ. `parent` is the key of `value`.
fn find<'a>(value: &'a Value, parent: &str, has_paths: bool) -> Option<&'a str> {
    if flag_at(value, "enabled") == Some(false) {
        return None;
    }
    pairs(value).find_map(|(key, inner)| {
        let refers = |text: &str| match key {
            "containerPort" => text == "5672",
            "kind" => text == "RabbitmqCluster",
            "name" => NAMING_PARENTS.contains(&parent) && suggests_broker(text),
            "path" => has_paths && suggests_broker(text),
            "url" => text.starts_with("oci://") && suggests_broker(text),
            _ if NAMING_KEYS.contains(&key) => suggests_broker(text),
            _ if key.to_ascii_lowercase().contains("plugins") => text.contains("rabbitmq_"),
            _ => OWN_FILES.contains(&key) || is_embedded_configuration(text),
        };
        items(inner).iter().find_map(|item| match item.as_str() {
            Some(text) => refers(text).then_some(key),
            None => find(item, key, has_paths),
        })
    })
}

/// Returns whether a text is YAML of its own that deploys a broker or enables plugins.
fn is_embedded_configuration(text: &str) -> bool {
    let mut entries = text.lines().filter_map(|line| line.split_once(": "));
    entries.any(|(key, value)| match key.trim_start_matches([' ', '-']) {
        "image" | "repository" => suggests_broker(value),
        "kind" => value == "RabbitmqCluster",
        key => key.ends_with("lugins") && value.contains("rabbitmq_"),
    })
}
