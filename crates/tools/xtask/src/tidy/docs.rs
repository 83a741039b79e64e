//! Checks that the repository paths quoted in docs and Rust comments exist.

use super::Finding;
use super::links::prose_lines;

/// Prefixes that mark a quoted word as a path in this repository.
const FOLDERS: [&str; 9] = [
    ".cargo/",
    ".ci/",
    ".config/",
    ".github/",
    "crates/",
    "docker/",
    "docs/",
    "interop-tests/",
    "tests/",
];

pub(super) fn is_checked(path: &str) -> bool {
    path.ends_with(".md")
        && (path.starts_with("docs/") || path == "README.md" || path == "CONTRIBUTING.md")
}

pub(super) fn check(path: &str, text: &str, exists: impl Fn(&str) -> bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (number, line) in prose_lines(text) {
        // Every second piece of a split at backticks is quoted text.
        for quoted in line.split('`').skip(1).step_by(2) {
            if let Some(named) = as_path(quoted)
                && !exists(named)
            {
                findings.push(Finding::new(path, number, format!("`{named}` does not exist")));
            }
        }
    }
    findings
}

/// Checks the pages that the comments of a Rust file refer to.
pub(super) fn check_comments(
    path: &str,
    text: &str,
    exists: impl Fn(&str) -> bool,
) -> Vec<Finding> {
    let comments = (1..).zip(text.lines()).filter(|(_, line)| line.trim_start().starts_with("//"));
    let words = comments.flat_map(|(number, line)| {
        line.split([' ', '`', '(', ')', '#', ',', ';', ':'])
            .map(move |word| (number, word.trim_end_matches('.')))
    });
    words
        .filter(|(_, word)| word.starts_with("docs/") && !exists(word))
        .map(|(number, word)| Finding::new(path, number, format!("`{word}` does not exist")))
        .collect()
}

/// Returns the path in a quoted word, without its line number; `None` for commands and patterns.
fn as_path(quoted: &str) -> Option<&str> {
    let pattern = |c: char| " *<>{}$:|".contains(c);
    let path = match quoted.split_once(':') {
        Some((path, line)) if line.bytes().all(|b| b.is_ascii_digit()) => path,
        _ => quoted,
    };
    let ours = FOLDERS.iter().any(|folder| path.starts_with(folder));
    (ours && !path.contains(pattern)).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_line(line: &str) -> Vec<String> {
        let exists = |path: &str| path == "crates/codec";
        check("docs/a.md", line, exists).into_iter().map(|finding| finding.what).collect()
    }

    #[test]
    fn a_path_that_is_gone_is_found() {
        assert_eq!(
            check_line("see `crates/gone.rs` and `crates/codec`"),
            ["`crates/gone.rs` does not exist"]
        );
        assert_eq!(check_line("`crates/gone.rs:12`"), ["`crates/gone.rs` does not exist"]);
    }

    #[test]
    fn commands_patterns_and_blocks_are_not_paths() {
        assert!(
            check_line("`cargo run crates/x`, `crates/*/src`, `basic/ack`, crates/x").is_empty()
        );
        assert!(check_line("```\n`crates/gone.rs`\n```").is_empty());
    }

    #[test]
    fn missing_page_in_a_comment_is_found() {
        let text = "let a = \"docs/x.md\";\n// See docs/gone.md and `docs/here.md#part`.";
        let findings = check_comments("a.rs", text, |path| path == "docs/here.md");
        assert_eq!(findings, [Finding::new("a.rs", 2, "`docs/gone.md` does not exist")]);
    }

    #[test]
    fn only_documentation_is_read() {
        assert!(is_checked("docs/operations/backup.md") && is_checked("README.md"));
        assert!(!is_checked("docs/picture.svg") && !is_checked("CHANGELOG.md"));
    }
}
