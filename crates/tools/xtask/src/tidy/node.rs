//! Structure rules of `crates/node`: `impl Node` is in one file, and the node knows no client
//! protocol.

use super::Finding;
use super::imports::{checked_module, without_comments_and_tests};

const SOURCES: &str = "crates/node/src/";

pub(super) fn check(path: &str, text: &str) -> Vec<Finding> {
    let Some(module) = checked_module(SOURCES, path) else { return Vec::new() };
    let mut findings = Vec::new();
    for (number, line) in (1..).zip(without_comments_and_tests(text).lines()) {
        if module != ["node"] && is_node_impl(line) {
            findings.push(Finding::new(path, number, "`impl Node` belongs in node.rs"));
        }
        if line.contains("leveret_protocol") {
            findings.push(Finding::new(path, number, "use `leveret_frontend` instead"));
        }
    }
    findings
}

fn is_node_impl(line: &str) -> bool {
    line.starts_with("impl") && (line.ends_with(" Node {") || line.ends_with("::Node {"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_impls_belong_in_one_file() {
        let text = "impl Node {\n}\nimpl StateMachine for Node {\n}\nimpl NodeState {\n}";
        assert_eq!(check("crates/node/src/state.rs", text).len(), 2);
        assert_eq!(check("crates/node/src/node.rs", text).len(), 0);
    }
}
