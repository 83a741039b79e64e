//! Judges the features that a deployment uses: definitions, plugins and the size of its cluster.

use super::report::{Report, Status};
use super::{Host, links};
use leveret_api::DefinitionNote;
use leveret_config::plugins::{Support, support};
use leveret_model::Topology;
use leveret_text::decode_text;
use serde_json::Value;

/// The queue arguments, without `x-`, and policy keys that only tune RabbitMQ's implementation.
pub(super) const TUNING: [&str; 8] = [
    "consumer-disconnected-timeout",
    "max-in-memory-bytes",
    "max-in-memory-length",
    "queue-mode",
    "queue-version",
    "quorum-target-group-size",
    "stream-filter-size-bytes",
    "target-group-size",
];

/// The parts of the names of plugins whose use shows in definitions or in the configuration.
const SEEN_IN_USE: [&str; 3] = ["jms", "peer_discovery", "sharding"];

/// The plugin whose clients have only the addresses of RabbitMQ 3.x.
const AMQP_1_0_PLUGIN: &str = "rabbitmq_amqp1_0";

const PERMIT_OLD_ADDRESSES: &str = "set deprecated_features.permit.amqp_address_v1 = true, or \
                                    LEVERET_AMQP10_PERMIT_ADDRESS_V1=true";

/// Judges an enabled plugin. If its use would cause a finding of its own, it is only a difference.
pub(super) fn plugin(name: &str, report: &mut Report) {
    let is_use_visible = SEEN_IN_USE.iter().any(|part| name.contains(part));
    let (status, next_step) = match support(name) {
        Support::BuiltIn if name == AMQP_1_0_PLUGIN => return old_addresses(name, report),
        Support::BuiltIn => return report.works("plugins", "built in").at(name),
        Support::Missing(step) if !is_use_visible => (Status::Unsupported, step),
        Support::Missing(step) | Support::Unneeded(step) => (Status::Differs, step),
    };
    report.add(status, "plugins", "enabled, but not available in leveret", next_step).at(name);
}

/// Like [`plugin`], for a broker whose AMQP 1.0 clients can keep their addresses.
pub(super) fn plugin_with_addresses(name: &str, report: &mut Report) {
    if name == AMQP_1_0_PLUGIN {
        report.works("plugins", "built in").at(name);
    } else {
        plugin(name, report);
    }
}

/// Reports AMQP 1.0 clients that may use the addresses of RabbitMQ 3.x.
pub(super) fn old_addresses(object: &str, report: &mut Report) {
    let summary = "as in RabbitMQ 4.3, the AMQP 1.0 addresses of 3.x, such as /amq/queue/NAME or a \
                   bare queue name, are refused by default";
    report.differs("protocols", summary, PERMIT_OLD_ADDRESSES).at(object);
}

/// Notes the same for the releases that have AMQP 1.0 without a plugin and permit those addresses.
pub(super) fn possible_old_addresses(version: &str, report: &mut Report) {
    let mut numbers = version.split(['.', '-']);
    if numbers.next() == Some("4") && matches!(numbers.next(), Some("0" | "1" | "2")) {
        report.skip(&format!(
            "whether AMQP 1.0 clients use the addresses of 3.x, which RabbitMQ 4.0 to 4.2 permit; \
             if so, {PERMIT_OLD_ADDRESSES}"
        ));
    }
}

/// Judges the version of the RabbitMQ that is replaced, such as `3.13.7` or `3-management`.
pub(super) fn version(version: &str, report: &mut Report) {
    if version.split(['.', '-']).next() == Some("3") {
        let summary = "the source is RabbitMQ 3.x; as in 4.3, a quorum queue drops or dead-letters \
                       a message after 20 failed deliveries by default, and basic.nack does not \
                       count towards a limit";
        let next = "set amqp.product_version = \"3.13.7\" on every node to keep the rules of 3.x";
        report.differs("queues", summary, next);
    }
}

/// Returns the version in the tag of RabbitMQ's image, or an empty text.
pub(super) fn image_version(image: &str) -> &str {
    let name = image.rsplit('/').next().unwrap_or_default();
    name.split_once(':').filter(|(name, _)| name.contains("rabbitmq")).map_or("", |(_, tag)| tag)
}

/// Judges the number of nodes in a cluster.
pub(super) fn cluster(n_nodes: usize, report: &mut Report) {
    match n_nodes {
        0 | 1 => {}
        2 => {
            let summary = "a cluster of two nodes needs both for a majority, so it does not \
                           survive the loss of either";
            let next = "add a third node; a witness (cluster.role = witness) stores no messages";
            report.differs("cluster", summary, next);
        }
        _ => {
            let n_lost = (n_nodes - 1) / 2;
            let summary = format!("a cluster of {n_nodes} nodes survives the loss of {n_lost}");
            report.works("cluster", &summary);
        }
    }
}

/// Imports a document into `topology` and judges its entries. `file` is its name, or empty for the
/// export of a running broker. Returns the resulting topology, unless the document is invalid.
pub(super) fn definitions(
    topology: Topology,
    file: &str,
    bytes: &[u8],
    host: Host,
    report: &mut Report,
) -> Option<Topology> {
    let (topology, notes) = match (host.examine_definitions)(topology, bytes) {
        Ok(examined) => examined,
        Err(reason) => {
            report.lacks("definitions", &reason, "correct the file").at(file);
            return None;
        }
    };
    let document: Value = serde_json::from_str(&decode_text(bytes)).unwrap_or_default();
    for note in &notes {
        refused_entry(note, &document, file, report);
    }
    let counts =
        ["vhosts", "users", "exchanges", "queues", "bindings", "policies"].map(|section| {
            let n_refused = notes.iter().filter(|note| note.section == section).count();
            format!("{section}: {}", entries(&document, section).len().saturating_sub(n_refused))
        });
    let imported = report.works("definitions", &format!("importable {}", counts.join(", ")));
    if !file.is_empty() {
        imported.at(file);
        version(text(&document, "rabbit_version"), report);
    }
    for exchange in entries(&document, "exchanges") {
        let vhost = text(exchange, "vhost");
        let name = text(exchange, "name");
        match text(exchange, "type") {
            "x-local-random" => {
                let summary =
                    "x-local-random picks any bound queue, not one on the publisher's node";
                report
                    .differs("exchanges", summary, "check that consumers need no locality")
                    .at(label(exchange));
            }
            kind if topology.exchange(vhost, name).is_some() => {
                report.works("exchanges", "exchange types").at(kind);
            }
            _ => {}
        }
    }
    entries(&document, "queues").iter().for_each(|entry| queue(entry, report));
    for entry in entries(&document, "policies") {
        policy(field(entry, "definition"), &label(entry), report);
    }
    entries(&document, "parameters").iter().for_each(|entry| parameter(entry, &notes, report));
    Some(topology)
}

fn refused_entry(note: &DefinitionNote, document: &Value, file: &str, report: &mut Report) {
    // An error may quote the value that it refuses.
    let users = if note.section == "users" { entries(document, "users") } else { &[] };
    let secrets =
        users.iter().flat_map(|user| [text(user, "password"), text(user, "password_hash")]);
    let secrets = secrets.filter(|secret| !secret.is_empty());
    let reason = secrets.fold(note.reason.clone(), |reason, secret| reason.replace(secret, "***"));
    let name = note.name.as_deref().unwrap_or("an entry");
    let mut place = format!("{name} in {}", note.section);
    if !file.is_empty() {
        place = format!("{place} ({file}:{})", note.line);
    }
    match (note.is_fatal, note.section) {
        (true, _) => {
            let next = "replace or remove it; one refused entry fails the whole import";
            report.lacks("definitions", &format!("refused: {reason}"), next).at(place);
        }
        // Shovels and upstreams have findings of their own.
        (false, "parameters") => {}
        (false, _) => {
            let next = "correct the entry, or remove it if it is obsolete";
            report.differs("definitions", &format!("skipped: {reason}"), next).at(place);
        }
    }
}

/// Judges the type and the arguments of a queue.
pub(super) fn queue(entry: &Value, report: &mut Report) {
    let arguments = field(entry, "arguments");
    let kinds = [text(arguments, "x-queue-type"), text(entry, "type")];
    let kind = kinds.into_iter().find(|kind| !kind.is_empty()).unwrap_or("classic");
    if matches!(kind, "classic" | "quorum" | "stream") {
        report.works("queues", "queue types").at(kind);
    }
    for name in keys(arguments) {
        if name.strip_prefix("x-").is_some_and(|name| TUNING.contains(&name)) {
            tuning("queues", name, &label(entry), report);
        }
    }
}

fn policy(definition: &Value, name: &str, report: &mut Report) {
    for key in keys(definition) {
        match key {
            _ if key.starts_with("federation-upstream") => links::federation(name, report),
            "shards-per-node" => {
                let next = "declare the queues, and bind them to a consistent hash exchange";
                report.lacks("policies", "shards-per-node creates no queues", next).at(name);
            }
            "ha-mode" if field(definition, "ha-promote-on-failure").is_null() => {
                let summary = "queues are mirrored, but by default a mirror that is not in sync is \
                               not promoted";
                let next = "set ha-promote-on-failure to always if availability matters more than \
                            the messages";
                report.differs("policies", summary, next).at(name);
            }
            _ if TUNING.contains(&key) => tuning("policies", key, name, report),
            _ => {}
        }
    }
}

fn parameter(entry: &Value, notes: &[DefinitionNote], report: &mut Report) {
    match text(entry, "component") {
        "shovel" | "federation-upstream" | "federation-upstream-set" => {
            let name = Some(text(entry, "name"));
            let mut skipped = notes.iter().filter(|it| it.section == "parameters" && !it.is_fatal);
            let note = skipped.find(|note| note.name.as_deref() == name);
            links::parameter(entry, note.map(|note| &*note.reason), report);
        }
        "operator_policy" => policy(&field(entry, "value")["definition"], &label(entry), report),
        _ => {}
    }
}

fn tuning(topic: &'static str, key: &str, name: &str, report: &mut Report) {
    let next = "none; it tunes RabbitMQ's storage or replication and may stay";
    report.differs(topic, &format!("{key} is accepted and has no effect"), next).at(name);
}

/// Returns the name of an entry with its vhost.
pub(super) fn label(entry: &Value) -> String {
    match (text(entry, "name"), text(entry, "vhost")) {
        (name, "" | "/") => name.to_owned(),
        (name, vhost) => format!("{name} in {vhost}"),
    }
}

/// Returns a field as an import finds it: in any letter case.
pub(super) fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut fields = object.as_object().into_iter().flatten();
    fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).map_or(&Value::Null, |(_, value)| value)
}

pub(super) fn text<'a>(object: &'a Value, name: &str) -> &'a str {
    field(object, name).as_str().unwrap_or_default()
}

pub(super) fn entries<'a>(object: &'a Value, name: &str) -> &'a [Value] {
    field(object, name).as_array().map_or(&[], Vec::as_slice)
}

fn keys(object: &Value) -> impl Iterator<Item = &str> {
    object.as_object().into_iter().flatten().map(|(key, _)| key.as_str())
}
