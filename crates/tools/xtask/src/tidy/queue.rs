//! Structure rule of the engine's queue: `impl Queue` is in its coordinator, so that the parts keep
//! their own methods.

use super::Finding;
use super::imports::{checked_module, without_comments_and_tests};

const SOURCES: &str = "crates/engine/src/";

pub(super) fn check(path: &str, text: &str) -> Vec<Finding> {
    let Some(module) = checked_module(SOURCES, path) else { return Vec::new() };
    if module.starts_with(&["queue", "coordinator"]) {
        return Vec::new();
    }
    let text = without_comments_and_tests(text);
    let impls = (1..).zip(text.lines()).filter(|(_, line)| is_queue_impl(line));
    let finding = |number| Finding::new(path, number, "`impl Queue` belongs in queue/coordinator");
    impls.map(|(number, _)| finding(number)).collect()
}

fn is_queue_impl(line: &str) -> bool {
    line.starts_with("impl") && (line.ends_with(" Queue {") || line.ends_with("::Queue {"))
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
}
