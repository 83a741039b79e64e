//! Structure rules of `crates/node`: `impl Node` is in one file, and imports between its top-level
//! modules point down the table in the crate's header, which rules out import cycles.
//!
//! Test code and the deprecated aliases in `renamed.rs` are exempt.

use anyhow::ensure;

use super::Finding;

const SOURCES: &str = "crates/node/src/";

/// The file whose header lists the modules, highest first, in the first column of a table.
pub(super) const LIB: &str = "crates/node/src/lib.rs";

/// The import order of the node's top-level modules.
pub(super) struct Rules {
    /// Module paths such as `proxy::origin`, highest first.
    order: Vec<String>,
}

impl Rules {
    /// Reads the order from the text of [`LIB`].
    pub(super) fn parse(lib: &str) -> anyhow::Result<Self> {
        let cells = lib.lines().filter_map(|line| line.strip_prefix("//! | `")?.split_once('`'));
        let order: Vec<_> = cells.map(|(cell, _)| module_path(cell).join("::")).collect();
        ensure!(order.len() > 1, "{LIB}: the header must have a table of modules in import order");
        Ok(Self { order })
    }

    pub(super) fn check(&self, path: &str, text: &str) -> Vec<Finding> {
        let Some(file) = path.strip_prefix(SOURCES) else { return Vec::new() };
        let module = module_path(file);
        let exempt = |name: &&str| ["lib", "renamed", "testing", "tests"].contains(name);
        if module.iter().any(exempt) {
            return Vec::new();
        }
        let Some(rank) = self.rank(&module) else {
            return vec![Finding::new(path, None, format!("the module has no row in {LIB}"))];
        };
        let code = without_comments_and_tests(text);
        let mut findings = Vec::new();
        for (number, line) in (1..).zip(code.lines()) {
            if module != ["node"] && is_node_impl(line) {
                findings.push(Finding::new(path, number, "`impl Node` belongs in node.rs"));
            }
            if line.contains("leveret_protocol") {
                findings.push(Finding::new(path, number, "use `leveret_frontend` instead"));
            }
        }
        for (number, import) in imports(&code, &module) {
            let problem = match self.rank(&import) {
                Some(target) if target >= rank => continue,
                Some(_) => "is higher in the import order",
                None => "must be imported from its own module, which needs a row",
            };
            let what = format!("`crate::{}` {problem}; see {LIB}", import.join("::"));
            findings.push(Finding::new(path, number, what));
        }
        findings
    }

    /// Returns the row with the longest module path that contains `module`.
    fn rank(&self, module: &[&str]) -> Option<usize> {
        let rows = self.order.iter().map(|row| row.split("::").collect::<Vec<_>>()).enumerate();
        let containing = rows.filter(|(_, row)| module.starts_with(row));
        containing.max_by_key(|(_, row)| row.len()).map(|(rank, _)| rank)
    }
}

fn module_path(file: &str) -> Vec<&str> {
    file.trim_end_matches(".rs").split(['/', ':']).filter(|name| !name.is_empty()).collect()
}

/// Blanks comments and cuts off an inline test module, keeping the line numbers.
fn without_comments_and_tests(text: &str) -> String {
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    lines.map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n")
}

fn is_node_impl(line: &str) -> bool {
    line.starts_with("impl") && (line.ends_with(" Node {") || line.ends_with("::Node {"))
}

/// Returns each `crate::` and `super::` path in `code` as an absolute path, with its line.
fn imports<'a>(code: &'a str, module: &[&'a str]) -> Vec<(usize, Vec<&'a str>)> {
    let mut found = Vec::new();
    for (start, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        let before = &code[..start];
        if before.ends_with(':') || before.ends_with("pub(in ") {
            continue;
        }
        let mut paths = Vec::new();
        expand(&code[start..], module.to_vec(), &mut paths);
        found.extend(paths.into_iter().map(|path| (before.matches('\n').count() + 1, path)));
    }
    found
}

/// Resolves the use tree at the start of `text` against `prefix`. Returns the remaining text.
fn expand<'a>(text: &'a str, mut prefix: Vec<&'a str>, paths: &mut Vec<Vec<&'a str>>) -> &'a str {
    let mut rest = text.trim_start();
    loop {
        if let Some(mut group) = rest.strip_prefix('{') {
            while !group.is_empty() && !group.trim_start().starts_with('}') {
                // Skips an `as` clause and the separator.
                group =
                    expand(group, prefix.clone(), paths).trim_start_matches(|c| !",}".contains(c));
                group = group.strip_prefix(',').unwrap_or(group);
            }
            return group.trim_start().strip_prefix('}').unwrap_or_default();
        }
        let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        match &rest[..end] {
            "crate" => prefix.clear(),
            "super" => drop(prefix.pop()),
            "self" | "" => {}
            name => prefix.push(name),
        }
        let Some(next) = rest[end..].strip_prefix("::") else {
            paths.push(prefix);
            return &rest[end..];
        };
        rest = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(file: &str, text: &str) -> Vec<String> {
        let lib = "//! | `node.rs` | a |\n//! | `proxy/origin/` | b |\n\
            //! | `proxy/leader/` | c |\n//! | `state/` | d |\n";
        let findings = Rules::parse(lib).unwrap().check(&format!("{SOURCES}{file}"), text);
        findings.into_iter().map(|finding| finding.what).collect()
    }

    #[test]
    fn downward_and_sibling_imports_pass() {
        let text = "use crate::{proxy::leader::A as B, state::{self, C}};\nuse super::D;";
        assert_eq!(check("proxy/origin/credit.rs", text), [""; 0]);
    }

    #[test]
    fn upward_imports_are_found_in_every_form() {
        for text in [
            "use crate::proxy::origin::A;",
            "use crate::{\n    state::A as B,\n    node::Node,\n};",
            "use super::super::origin::A;",
            "fn a(node: &crate::Node) {}",
        ] {
            assert_eq!(check("proxy/leader/handlers.rs", text).len(), 1, "{text}");
        }
    }

    #[test]
    fn node_impls_belong_in_one_file() {
        let text = "impl Node {\n}\nimpl StateMachine for Node {\n}\nimpl NodeState {\n}";
        assert_eq!(check("state.rs", text).len(), 2);
        assert_eq!(check("node.rs", text).len(), 0);
    }

    #[test]
    fn unlisted_module_is_found_and_tests_are_exempt() {
        assert_eq!(check("extra.rs", "").len(), 1);
        assert_eq!(check("state/tests.rs", "use crate::node::Node;").len(), 0);
        assert_eq!(check("state.rs", "mod tests {\n    use crate::node::Node;\n}").len(), 0);
    }
}
