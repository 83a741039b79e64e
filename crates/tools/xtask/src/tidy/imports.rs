//! In the crates of [`ORDERED_CRATES`], imports between modules point down the table in the crate's
//! header, which rules out import cycles.
//!
//! Test code and the deprecated aliases in `renamed.rs` are exempt.

use anyhow::ensure;

use super::Finding;

/// The source directories whose `lib.rs` lists the modules, highest first, in the first column of a
/// table.
pub(super) const ORDERED_CRATES: [&str; 8] = [
    "crates/engine/src/",
    "crates/frontend/src/",
    "crates/model/src/",
    "crates/node/src/",
    "crates/protocols/amqp10/src/",
    "crates/server/src/",
    "crates/services/config/src/",
    "crates/services/management/src/",
];

/// The import order of one crate's modules.
pub(super) struct ImportOrder {
    sources: &'static str,
    /// Module paths such as `proxy::origin`, highest first.
    order: Vec<String>,
    /// The names that the crate's root imports from other crates, which any module may use.
    foreign: Vec<String>,
}

impl ImportOrder {
    /// Reads the order from the text of the `lib.rs` in `sources`.
    pub(super) fn parse(sources: &'static str, lib: &str) -> anyhow::Result<Self> {
        let rows = lib.lines().filter_map(|line| line.strip_prefix("//! | "));
        // The name of a public module may be a link.
        let cells =
            rows.filter_map(|row| row.trim_start_matches('[').strip_prefix('`')?.split_once('`'));
        let order: Vec<_> = cells.map(|(cell, _)| module_path(cell).join("::")).collect();
        ensure!(
            order.len() > 1,
            "{sources}lib.rs: the header must have a table of modules in import order"
        );
        Ok(Self { sources, order, foreign: foreign_names(lib) })
    }

    pub(super) fn check(&self, path: &str, text: &str) -> Vec<Finding> {
        let Some(module) = checked_module(self.sources, path) else { return Vec::new() };
        let lib = format!("{}lib.rs", self.sources);
        let Some(rank) = self.rank(&module) else {
            return vec![Finding::new(path, None, format!("the module has no row in {lib}"))];
        };
        let code = without_comments_and_tests(text);
        let mut findings = Vec::new();
        for (number, import) in imports(&code, &module) {
            let problem = match self.rank(&import) {
                Some(target) if target >= rank => continue,
                Some(_) => "is higher in the import order",
                None if self.is_foreign(&import) => continue,
                None => "must be imported from its own module, which needs a row",
            };
            let what = format!("`crate::{}` {problem}; see {lib}", import.join("::"));
            findings.push(Finding::new(path, number, what));
        }
        findings
    }

    fn is_foreign(&self, import: &[&str]) -> bool {
        self.foreign.iter().any(|name| import.first() == Some(&name.as_str()))
    }

    /// Returns the row with the longest module path that contains `module`.
    fn rank(&self, module: &[&str]) -> Option<usize> {
        let rows = self.order.iter().map(|row| row.split("::").collect::<Vec<_>>()).enumerate();
        let containing = rows.filter(|(_, row)| module.starts_with(row));
        containing.max_by_key(|(_, row)| row.len()).map(|(rank, _)| rank)
    }
}

/// Returns the names that a `lib.rs` imports from the other crates of the workspace.
fn foreign_names(lib: &str) -> Vec<String> {
    let code = without_comments_and_tests(lib);
    let mut paths = Vec::new();
    for (start, _) in code.match_indices("use leveret_") {
        expand(&code[start + "use ".len()..], Vec::new(), &mut paths);
    }
    paths.iter().filter_map(|path| path.last()).map(|name| (*name).to_owned()).collect()
}

/// Returns the module of a Rust file below `sources`, unless it is exempt.
pub(super) fn checked_module<'a>(sources: &str, path: &'a str) -> Option<Vec<&'a str>> {
    let module = module_path(path.strip_prefix(sources).filter(|file| file.ends_with(".rs"))?);
    let is_exempt = |name: &&str| ["lib", "main", "renamed", "testing", "tests"].contains(name);
    (!module.iter().any(is_exempt)).then_some(module)
}

fn module_path(file: &str) -> Vec<&str> {
    file.trim_end_matches(".rs").split(['/', ':']).filter(|name| !name.is_empty()).collect()
}

/// Blanks comments and cuts off an inline test module, keeping the line numbers.
pub(super) fn without_comments_and_tests(text: &str) -> String {
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    lines.map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n")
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
        let findings = ImportOrder::parse("src/", lib).unwrap().check(&format!("src/{file}"), text);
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
    fn each_crate_has_its_own_order_and_rows_may_be_links() {
        let lib = "//! | Module | Job |\n//! | `cli` | a |\n//! | [`net`] | b |\n";
        let order = ImportOrder::parse("server/", lib).unwrap();
        let n_findings = |path, text| order.check(path, text).len();
        assert_eq!(n_findings("server/cli.rs", "use crate::net::Listener;"), 0);
        assert_eq!(n_findings("server/net/http.rs", "use crate::cli::Serve;"), 1);
        assert_eq!(n_findings("server/main.rs", "use crate::cli::Serve;"), 0);
        assert_eq!(n_findings("node/net.rs", "use crate::cli::Serve;"), 0);
    }

    #[test]
    fn modules_of_other_crates_need_no_row() {
        let lib = "//! | `browse` | a |\n//! | `queue` | b |\n\
            pub use leveret_model::{ids, time};\npub use browse::Slice;";
        let order = ImportOrder::parse("src/", lib).unwrap();
        let n_findings = |text| order.check("src/queue.rs", text).len();
        assert_eq!(n_findings("use crate::{ids::Seq, time};"), 0);
        assert_eq!(n_findings("use crate::Slice;"), 1);
    }

    #[test]
    fn unlisted_module_is_found_and_tests_are_exempt() {
        assert_eq!(check("extra.rs", "").len(), 1);
        assert_eq!(check("state/tests.rs", "use crate::node::Node;").len(), 0);
        assert_eq!(check("state.rs", "mod tests {\n    use crate::node::Node;\n}").len(), 0);
    }
}
