//! The model, the queue and the publisher name behaviours, never a client protocol. Comments and
//! tests are exempt.

use super::Finding;
use super::imports::{checked_module, without_comments_and_tests};

const SOURCES: [&str; 3] =
    ["crates/engine/src/", "crates/frontend/src/publisher", "crates/model/src/"];

/// The protocols, in lower case and without separators. AMQP 0-9-1 is the stored form of messages.
const PROTOCOLS: [&str; 4] = ["amqp10", "mqtt", "servicebus", "stomp"];

/// The file that translates released names into behaviours.
const TRANSLATION: &str = "crates/model/src/behaviour.rs";

/// The files that define released names. They may name a protocol in constants, but not in logic.
const DEFINITIONS: [&str; 5] = [
    "crates/model/src/arguments/table.rs",
    "crates/model/src/exchange/rules.rs",
    "crates/model/src/names.rs",
    "crates/model/src/parameter/links.rs",
    "crates/model/src/record/sections.rs",
];

/// The parts of released error texts that name an argument.
const ERROR_TEXTS: [&str; 2] = ["and x-service-bus, ", "the argument 'x-service-bus'"];

pub(super) fn check(path: &str, text: &str) -> Vec<Finding> {
    let is_checked = SOURCES.iter().any(|sources| checked_module(sources, path).is_some());
    if !is_checked || path == TRANSLATION {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for (number, line) in (1..).zip(without_comments_and_tests(text).lines()) {
        let plain = line.to_ascii_lowercase().replace(['_', '-'], "");
        let names_protocol = PROTOCOLS.iter().any(|protocol| plain.contains(protocol));
        let is_allowed = DEFINITIONS.contains(&path) && is_definition(line)
            || ERROR_TEXTS.iter().any(|text| line.contains(text));
        if names_protocol && !is_allowed {
            let what = format!("name a behaviour instead of a protocol; see {TRANSLATION}");
            findings.push(Finding::new(path, number, what));
        }
    }
    findings
}

/// Whether a line defines a constant or a row of the argument table.
fn is_definition(line: &str) -> bool {
    line.contains("const ") || line.contains(" = Row::")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_is_found_in_code_only() {
        let constant = "pub const MQTT_STORE: &str = \"amq.mqtt.store\";";
        for (path, text, n_findings) in [
            ("crates/engine/src/queue.rs", "if self.service_bus.is_enabled() {", 1),
            ("crates/engine/src/queue.rs", "use leveret_amqp10::Head;", 1),
            ("crates/engine/src/queue.rs", "// As in Service Bus.", 0),
            ("crates/engine/src/queue.rs", constant, 1),
            ("crates/engine/src/queue/tests.rs", constant, 0),
            ("crates/frontend/src/publisher.rs", "name.starts_with(\"mqtt-\")", 1),
            ("crates/frontend/src/publisher/route.rs", "name.starts_with(MQTT_PREFIX)", 1),
            ("crates/model/src/names.rs", constant, 0),
            ("crates/model/src/names.rs", "name == MQTT_STORE", 1),
            (TRANSLATION, "name == MQTT_STORE", 0),
        ] {
            assert_eq!(check(path, text).len(), n_findings, "{path}: {text}");
        }
    }
}
