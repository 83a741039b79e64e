//! Judges shovels and federation: their definitions, and their state on a running leveret.

use super::features::{field, label, text};
use super::report::Report;
use serde_json::Value;

const SHOVELS: &str = "shovels";
const FEDERATION: &str = "federation";

/// Judges a parameter that defines a shovel, an upstream or a set of upstreams. `skipped` is the
/// reason for which an import skips it.
pub(super) fn parameter(entry: &Value, skipped: Option<&str>, report: &mut Report) {
    let topic = if text(entry, "component") == "shovel" { SHOVELS } else { FEDERATION };
    let protocols = ["src-protocol", "dest-protocol"].map(|key| text(field(entry, "value"), key));
    match skipped {
        Some(reason) => {
            let reason = reason.replace('\n', "; ");
            let next = "correct the definition, or remove it if it is obsolete";
            report.lacks(topic, &format!("skipped: {reason}"), next).at(label(entry));
        }
        None if topic == SHOVELS => shovel(&label(entry), protocols, report),
        None => federation(&label(entry), report),
    }
}

/// Judges a shovel by the protocols of its two ends.
pub(super) fn shovel(name: &str, protocols: [&str; 2], report: &mut Report) {
    let version = if protocols.contains(&"amqp10") { "1.0" } else { "0-9-1" };
    report.works(SHOVELS, &format!("shovels over AMQP {version}")).at(name);
}

/// Records an upstream, a set of upstreams or a policy that federates.
pub(super) fn federation(name: &str, report: &mut Report) {
    report.works(FEDERATION, "federated exchanges and queues").at(name);
}

/// Retracts the verdicts that definitions work, because on a leveret only running links do.
pub(super) fn await_status(report: &mut Report) {
    report.retract_works(SHOVELS);
    report.retract_works(FEDERATION);
}

/// Judges a row of `/api/shovels`.
pub(super) fn shovel_status(row: &Value, report: &mut Report) {
    // RabbitMQ's static shovels are not among the definitions.
    if text(row, "type") == "static" && text(row, "leveret_state").is_empty() {
        shovel(&label(row), protocols_of(row), report);
    }
    state(SHOVELS, row, &label(row), report);
}

fn protocols_of(row: &Value) -> [&str; 2] {
    ["src_protocol", "dest_protocol"].map(|key| text(row, key))
}

/// Judges a row of `/api/federation-links`.
pub(super) fn federation_status(row: &Value, report: &mut Report) {
    let kind = text(row, "type");
    let mut name = format!("{kind} {} from {}", text(row, kind), text(row, "upstream"));
    if text(row, "vhost") != "/" {
        name = format!("{name} in {}", text(row, "vhost"));
    }
    state(FEDERATION, row, &name, report);
}

/// Judges a link of a running leveret.
fn state(topic: &'static str, row: &Value, name: &str, report: &mut Report) {
    let reason = [text(row, "reason"), text(row, "error")].concat();
    let (restart, start) = if topic == SHOVELS {
        ("restart_shovel", "start_shovel")
    } else {
        ("restart_federation_link", "start_federation_upstream")
    };
    let found = match text(row, "leveret_state") {
        "running" if topic == SHOVELS => return shovel(name, protocols_of(row), report),
        "running" => return federation(name, report),
        "starting" => return report.skip(&format!("{topic}: {name} is starting")),
        "failed" => {
            let next = format!(
                "correct the cause or the definition; `leveret ctl {restart}` retries at once"
            );
            report.lacks(topic, &format!("failing: {reason}"), &next)
        }
        "stopped" if reason.contains(start) => {
            let next =
                format!("make sure that it runs nowhere else, then run `leveret ctl {start}`");
            report.lacks(topic, &format!("stopped: {reason}"), &next)
        }
        "stopped" => {
            report.lacks(topic, &format!("stopped: {reason}"), "remove the cause, or delete it")
        }
        "blocked" => {
            let next = "clear the destination's alarm, or make room in its queues";
            report.differs(topic, &format!("blocked: {reason}"), next)
        }
        _ => return,
    };
    found.at(name);
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Returns the status, summary, first object and next step of each finding.
    fn findings(report: &Report) -> Vec<String> {
        let line = |it: &Value| {
            let [status, summary, next] =
                ["status", "summary", "next_step"].map(|key| text(it, key));
            format!("{status} | {summary} | {} | {next}", it["objects"][0].as_str().unwrap())
        };
        report.json()["findings"].as_array().unwrap().iter().map(line).collect()
    }

    #[test]
    fn only_invalid_definitions_are_unsupported() {
        for (component, protocol, skipped, start) in [
            ("shovel", "amqp091", None, "works | shovels"),
            ("shovel", "local", None, "works | shovels"),
            ("shovel", "amqp10", None, "works | shovels over AMQP 1.0"),
            ("shovel", "amqp10", Some("no URI"), "unsupported | skipped: no URI"),
            ("shovel", "amqp091", Some("no URI"), "unsupported | skipped: no URI"),
            ("federation-upstream", "", None, "works | federated"),
        ] {
            let value = json!({"dest-protocol": protocol});
            let entry = json!({"name": "n", "component": component, "value": value});
            let mut report = Report::new("");
            parameter(&entry, skipped, &mut report);
            let found = findings(&report);
            assert!(found.len() == 1 && found[0].starts_with(start), "{found:?}");
        }
    }

    #[test]
    fn links_that_move_no_messages_are_reported_with_the_remedy() {
        let mut report = Report::new("");
        shovel("failed", ["", ""], &mut report);
        federation("old", &mut report);
        await_status(&mut report);
        for (state, reason) in
            [("running", ""), ("stopped", "run start_shovel"), ("blocked", "disk")]
        {
            let row =
                json!({"name": state, "vhost": "/", "leveret_state": state, "reason": reason});
            shovel_status(&row, &mut report);
        }
        let row = json!({
            "type": "queue", "queue": "q", "upstream": "old", "vhost": "shop",
            "leveret_state": "failed", "error": "refused",
        });
        federation_status(&row, &mut report);
        let expected = [
            (
                "unsupported | failing: refused | queue q from old in shop",
                "restart_federation_link",
            ),
            ("unsupported | stopped: run start_shovel | stopped", "`leveret ctl start_shovel`"),
            ("differs | blocked: disk | blocked", "alarm"),
            ("works | shovels over AMQP 0-9-1 | running", ""),
        ];
        let found = findings(&report);
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (line, (start, remedy)) in found.iter().zip(expected) {
            assert!(line.starts_with(start) && line.contains(remedy), "{line}");
        }
    }
}
