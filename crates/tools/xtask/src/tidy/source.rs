//! Rules for every Rust file: a header, a length limit, the comment width, and no `mod.rs`.

use super::Finding;

/// Maximum width of a comment line, in characters. Table rows and code blocks are exempt.
const COMMENT_WIDTH_MAX: usize = 100;

/// Maximum length of a file, excluding its tests.
const LINES_MAX: usize = 800;

pub(super) fn check(path: &str, text: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !text.starts_with("//! ") {
        let what = "the first line must be a `//!` header that states the file's job";
        findings.push(Finding::new(path, 1, what));
    }
    let lines = lines_without_tests(path, text);
    if lines > LINES_MAX {
        let what = format!("{lines} lines; the limit is {LINES_MAX}, so split it by concept");
        findings.push(Finding::new(path, None, what));
    }
    // In `tests/`, cargo treats every other file as a separate test binary.
    if path.ends_with("/mod.rs") && !path.contains("tests/") {
        findings.push(Finding::new(path, None, "use `name.rs` beside `name/`, not `mod.rs`"));
    }
    findings.extend(wide_comments(text).map(|number| {
        Finding::new(path, number, format!("wrap comments at {COMMENT_WIDTH_MAX} columns"))
    }));
    findings
}

/// Returns the numbers of the comment lines that exceed the width limit.
fn wide_comments(text: &str) -> impl Iterator<Item = usize> {
    let mut in_block = false;
    (1..).zip(text.lines()).filter_map(move |(number, line)| {
        let comment = line.trim_start().strip_prefix("//")?.trim_start_matches(['/', '!', ' ']);
        in_block ^= comment.starts_with("```");
        let exempt = in_block || comment.starts_with('|');
        (!exempt && line.chars().count() > COMMENT_WIDTH_MAX).then_some(number)
    })
}

/// Counts the lines before the test module; zero for a test file.
fn lines_without_tests(path: &str, text: &str) -> usize {
    let in_tests = |part: &str| part == "tests" || part == "tests.rs";
    if path.split('/').any(in_tests) {
        return 0;
    }
    text.lines().take_while(|line| *line != "mod tests {").count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_lines(path: &str, text: &str) -> usize {
        check(path, text).len()
    }

    #[test]
    fn a_header_is_on_the_first_line() {
        assert_eq!(check_lines("a.rs", "//! Owns a.\n"), 0);
        assert_eq!(check_lines("a.rs", "\n//! Owns a.\n"), 1);
        assert_eq!(check_lines("a.rs", "// Owns a.\n"), 1);
        assert_eq!(check_lines("a.rs", ""), 1);
    }

    #[test]
    fn a_long_file_is_found_unless_it_is_tests() {
        let code = format!("//! Owns a.\n{}", "fn a() {}\n".repeat(LINES_MAX));
        assert_eq!(check_lines("crates/a/src/a.rs", &code), 1);
        assert_eq!(check_lines("crates/a/src/a/tests.rs", &code), 0);
        assert_eq!(check_lines("crates/a/tests/a.rs", &code), 0);
        let tested = format!("//! Owns a.\n#[cfg(test)]\nmod tests {{\n{code}}}\n");
        assert_eq!(check_lines("crates/a/src/a.rs", &tested), 0);
    }

    #[test]
    fn wide_comments_are_found_outside_tables_and_code_blocks() {
        let wide = "word ".repeat(20);
        let text = format!("//! A.\n/// {wide}\n/// | {wide}\n/// ```\n/// {wide}\n/// ```\n");
        assert_eq!(wide_comments(&text).collect::<Vec<_>>(), [2]);
    }

    #[test]
    fn mod_rs_is_allowed_only_in_tests() {
        assert_eq!(check_lines("crates/a/src/b/mod.rs", "//! Owns b.\n"), 1);
        assert_eq!(check_lines("crates/a/tests/common/mod.rs", "//! Owns b.\n"), 0);
    }
}
