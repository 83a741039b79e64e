//! The product does not use the released forms of a connection, which are adapters. Comments and
//! tests are exempt.

use super::Finding;
use super::imports::{checked_module, without_comments_and_tests};

/// Each released name, with that of the product.
const FORMS: [(&str, &str); 3] = [
    ("ConnectionConfig", "ConnectionSettings"),
    ("InternalClient", "LocalClient"),
    ("leveret_protocol::Connection", "leveret_protocol::connection::Connection"),
];

/// `NodeConfig` has a released field, and the benchmark implements the released `Broker`.
const EXEMPT: [&str; 3] =
    ["crates/node/src/node/config.rs", "crates/protocols/amqp091/benches/", "crates/tools/xtask/"];

pub(super) fn check(path: &str, text: &str) -> Vec<Finding> {
    if checked_module("crates/", path).is_none() || EXEMPT.iter().any(|it| path.starts_with(it)) {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for (number, line) in (1..).zip(without_comments_and_tests(text).lines()) {
        for (released, current) in FORMS {
            if line.contains(released) && !line.starts_with("pub use renamed::") {
                findings.push(Finding::new(path, number, format!("use `{current}` instead")));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_forms_are_found_outside_their_adapters() {
        let text = "use leveret_protocol::Connection;\nuse leveret_frontend::LocalClient;";
        assert_eq!(check("crates/server/src/net.rs", text).len(), 1);
        assert_eq!(check("crates/node/src/renamed.rs", text).len(), 0);
    }
}
