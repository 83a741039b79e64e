//! Checks that the relative links of a Markdown file lead to existing files and headings.

use std::path::Path;

use super::Finding;

pub(super) fn check(root: &Path, path: &str, text: &str) -> Vec<Finding> {
    let page = root.join(path);
    let mut findings = Vec::new();
    for (number, line) in prose_lines(text) {
        for target in targets(line) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let linked = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let found = match anchor {
                "" => linked.exists(),
                _ => std::fs::read_to_string(&linked).is_ok_and(|text| has_heading(&text, anchor)),
            };
            if !found {
                findings.push(Finding::new(path, number, format!("broken link to `{target}`")));
            }
        }
    }
    findings
}

/// Returns the numbered lines outside code blocks.
pub(super) fn prose_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_block = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        in_block ^= line.trim_start().starts_with("```");
        !in_block
    })
}

/// Returns the relative link targets of a line, ignoring inline code.
fn targets(line: &str) -> impl Iterator<Item = &str> {
    let prose = line.split('`').step_by(2);
    let links = prose.flat_map(|text| text.split("](").skip(1));
    links.filter_map(|rest| Some(rest.split_once(')')?.0)).filter(|target| !target.contains(':'))
}

/// Whether a heading has this anchor under GitHub's rules.
fn has_heading(text: &str, anchor: &str) -> bool {
    prose_lines(text).filter_map(|(_, line)| line.strip_prefix('#')).any(|heading| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).eq(anchor.chars())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_relative_links_outside_code_are_targets() {
        let line = "[a](a.md#x), [`b`](../b.md), [c](https://example.com), `d[0](e)`";
        assert_eq!(targets(line).collect::<Vec<_>>(), ["a.md#x", "../b.md"]);
    }

    #[test]
    fn anchors_follow_headings_but_not_comments_in_code_blocks() {
        let text = "## The `x-expires` argument, again\n```sh\n# comment\n```\n";
        assert!(has_heading(text, "the-x-expires-argument-again"));
        assert!(!has_heading(text, "comment"));
    }

    #[test]
    fn missing_file_is_reported() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let findings = check(root, "a.md", "[here](Cargo.toml)\n[gone](gone.md)");
        assert_eq!(findings, [Finding::new("a.md", 2, "broken link to `gone.md`")]);
    }
}
