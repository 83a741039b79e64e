//! Structure rule of the engine's queue: each of its main types has its methods in its own module.
//! The import order of the crate decides which of them may know another.

use super::Finding;
use super::imports::{checked_module, without_comments_and_tests};

const SOURCES: &str = "crates/engine/src/";

/// The types, each with its module.
const HOMES: [(&str, &[&str]); 4] = [
    ("Queue", &["queue", "coordinator"]),
    ("Log", &["queue", "log"]),
    ("WorkDelivery", &["queue", "delivery", "work"]),
    ("StreamDelivery", &["queue", "delivery", "stream"]),
];

pub(super) fn check(path: &str, text: &str) -> Vec<Finding> {
    let Some(module) = checked_module(SOURCES, path) else { return Vec::new() };
    let text = without_comments_and_tests(text);
    let mut findings = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        for (name, home) in HOMES {
            if implemented_type(line) == Some(name) && !module.starts_with(home) {
                let what = format!("`impl {name}` belongs in {}", home.join("/"));
                findings.push(Finding::new(path, number, what));
            }
        }
    }
    findings
}

fn implemented_type(line: &str) -> Option<&str> {
    line.strip_prefix("impl")?.strip_suffix(" {")?.rsplit([' ', ':']).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_impls_belong_in_the_coordinator() {
        let text = "impl Queue {\n}\nimpl QueueMeta {\n}";
        assert_eq!(check("crates/engine/src/queue/features/groups.rs", text).len(), 1);
        assert_eq!(check("crates/engine/src/queue/coordinator/log.rs", text).len(), 0);
    }

    #[test]
    fn delivery_adds_no_method_to_the_log() {
        let text = "impl Log {\n}\nimpl OpLog {\n}";
        assert_eq!(check("crates/engine/src/queue/delivery/work.rs", text).len(), 1);
        assert_eq!(check("crates/engine/src/queue/log/ops.rs", text).len(), 0);
    }
}
