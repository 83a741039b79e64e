//! The tests that run only with `--all`, as arguments that make a test runner leave them out.

/// Lines of the form `GROUP TEST`.
const LIST: &str = include_str!("../long-runs.txt");

/// Returns the arguments for the Rust test harness, which cargo-nextest also accepts.
pub(crate) fn skip_arguments() -> impl Iterator<Item = &'static str> {
    tests_of("rust").flat_map(|test| ["--skip", test])
}

/// Returns the options that make pytest leave out the long tests of a directory.
pub(crate) fn pytest_options(directory: &str) -> String {
    tests_of(directory).map(|test| format!(" --deselect={test}")).collect()
}

/// Returns whether a test of any group has this name.
pub(crate) fn contains(name: &str) -> bool {
    entries().any(|(_, test)| test == name)
}

fn tests_of(group: &str) -> impl Iterator<Item = &'static str> {
    entries().filter(move |(name, _)| *name == group).map(|(_, test)| test)
}

fn entries() -> impl Iterator<Item = (&'static str, &'static str)> {
    LIST.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::tidy;

    #[test]
    fn every_listed_test_exists() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).unwrap();
        let mut paths = Vec::new();
        tidy::list_files(root, root, &mut paths).unwrap();
        paths.retain(|path| path.ends_with(".rs") || path.ends_with(".py"));
        let read = |path| std::fs::read_to_string(root.join(path)).unwrap();
        let sources: String = paths.iter().map(read).collect();
        for (_, test) in entries() {
            let function = test.rsplit("::").next().unwrap().split('[').next().unwrap();
            assert!(sources.contains(&format!(" {function}(")), "{test}");
        }
    }
}
