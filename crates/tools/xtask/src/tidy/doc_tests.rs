//! Finds Rust examples in the documentation of a crate that does not run its doc tests.
//!
//! rustdoc takes seconds to find no example in a crate, so most crates have `doctest = false`.

use std::path::Path;

use super::Finding;

pub(super) fn check(root: &Path, path: &str, text: &str) -> Option<Finding> {
    let line = first_example(text)?;
    let read_manifest = |dir: &Path| std::fs::read_to_string(dir.join("Cargo.toml")).ok();
    let manifest = root.join(path).ancestors().find_map(read_manifest)?;
    let what = "this example is not tested; remove `doctest = false` from the crate's manifest";
    manifest.contains("doctest = false").then(|| Finding::new(path, line, what))
}

/// Returns the line at which the first code block of a doc comment starts that rustdoc would test.
fn first_example(text: &str) -> Option<usize> {
    let fences = (1..).zip(text.lines()).filter_map(|(number, line)| {
        let line = line.trim_start();
        let comment = line.strip_prefix("///").or_else(|| line.strip_prefix("//!"))?;
        Some((number, comment.trim().strip_prefix("```")?))
    });
    let is_rust =
        |language| ["", "rust", "no_run", "should_panic", "compile_fail"].contains(&language);
    // Every second fence ends a block.
    fences.step_by(2).find(|(_, language)| is_rust(*language)).map(|(number, _)| number)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "//! ```text\n//! a\n//! ```\n";
    const EXAMPLE: &str = "/// ```\n/// assert!(true);\n/// ```\n";

    #[test]
    fn only_rust_blocks_are_examples() {
        assert_eq!(first_example(TEXT), None);
        assert_eq!(first_example(&[TEXT, EXAMPLE].concat()), Some(4));
    }

    #[test]
    fn an_example_is_reported_only_in_a_crate_without_doc_tests() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        assert!(check(&root, "crates/engine/src/a.rs", EXAMPLE).is_some());
        assert!(check(&root, "crates/support/expression/src/a.rs", EXAMPLE).is_none());
    }
}
