//! Words that no file may contain: markers of deferred work, and paths of a developer's machine.

use super::Finding;

/// A forbidden word, split in two so that this file does not contain it, and the reason.
struct Refused {
    halves: [&'static str; 2],
    why: &'static str,
}

const LATER: &str = "do the work, or document the limitation";
const MACHINE: &str = "the path exists only on one machine";

const REFUSED: [Refused; 6] = [
    Refused { halves: ["TO", "DO"], why: LATER },
    Refused { halves: ["FIX", "ME"], why: LATER },
    Refused { halves: ["/wo", "rk/"], why: MACHINE },
    Refused { halves: ["/ro", "ot/"], why: MACHINE },
    Refused { halves: ["/tmp/", "brief"], why: MACHINE },
    Refused { halves: ["shar", "ed/"], why: "the path is outside the repository" },
];

pub(super) fn check(path: &str, text: &str) -> Vec<Finding> {
    // Lock files are generated, and the licence text is fixed.
    if path.ends_with(".lock") || path.ends_with("-lock.json") || path == "LICENSE" {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        for Refused { halves, why } in &REFUSED {
            let word = halves.concat();
            if contains_word(line, &word) {
                findings.push(Finding::new(path, number, format!("`{word}`: {why}")));
            }
        }
    }
    findings
}

/// Whether the line contains `word` other than as part of a longer word.
fn contains_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(start, _)| {
        let part_of_word = |c: char| c.is_alphanumeric() || c == '_';
        let glued_before = word.starts_with(part_of_word)
            && line[..start].ends_with(|c: char| part_of_word(c) || c == '-');
        let glued_after =
            word.ends_with(part_of_word) && line[start + word.len()..].starts_with(part_of_word);
        !glued_before && !glued_after
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_line(path: &str, line: &str) -> usize {
        check(path, line).len()
    }

    #[test]
    fn deferred_work_is_found() {
        let word = ["TO", "DO"].concat();
        assert_eq!(check_line("a.rs", &format!("// {word}: later")), 1);
        assert_eq!(check_line("a.rs", &format!("let {word}S = 1;")), 0);
    }

    #[test]
    fn machine_paths_are_found() {
        let path = ["/wo", "rk/main"].concat();
        assert_eq!(check_line("docs/a.md", &format!("see {path}")), 1);
        assert_eq!(check_line("Cargo.lock", &format!("see {path}")), 0);
    }

    #[test]
    fn paths_outside_the_repository_are_found() {
        let line = ["../shar", "ed/x"].concat();
        assert_eq!(check_line("docs/a.md", &line), 1);
        assert_eq!(check_line("docs/a.md", "an un\u{73}hared/x path"), 0);
    }
}
