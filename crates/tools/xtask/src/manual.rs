//! Collects the manual for the packages and the site: all of `docs`, and the files that it links
//! to elsewhere in the repository, with every link rewritten to the new places.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Context;

use crate::tidy;

/// The manual's directory for linked files from outside `docs`.
const OUTSIDE: &str = "repository";

/// The contents of the manual's files, by their paths in the manual.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

/// Reads the manual from the checkout at `root`.
///
/// A link to a directory leads to its `README.md`, or else becomes plain text. So does a broken
/// link, which `cargo xtask tidy` reports.
///
/// # Errors
/// Fails if a file cannot be read.
pub(crate) fn collect(root: &Path) -> anyhow::Result<Files> {
    let mut pending = Vec::new();
    tidy::list_files(root, &root.join("docs"), &mut pending)?;
    let mut files = Files::new();
    while let Some(path) = pending.pop() {
        let place = place_of(&path);
        if files.contains_key(&place) {
            continue;
        }
        let mut bytes =
            fs::read(root.join(&path)).with_context(|| format!("cannot read {path}"))?;
        if path.ends_with(".md") {
            let text = rewrite_links(&String::from_utf8_lossy(&bytes), |target| {
                let linked = resolve(&path, target)?;
                let readme = format!("{linked}/README.md");
                let linked = [linked, readme].into_iter().find(|file| root.join(file).is_file())?;
                let target = relative(&place, &place_of(&linked));
                pending.push(linked);
                Some(target)
            });
            bytes = text.into_bytes();
        }
        files.insert(place, bytes);
    }
    Ok(files)
}

/// Returns the path in the manual of a file of the repository.
fn place_of(path: &str) -> String {
    path.strip_prefix("docs/").map_or_else(|| format!("{OUTSIDE}/{path}"), str::to_owned)
}

/// Returns the path that a link on `page` leads to, or `None` if it leaves the repository.
fn resolve(page: &str, target: &str) -> Option<String> {
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in target.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." {
            parts.pop()?;
        } else {
            parts.push(part);
        }
    }
    (!parts.is_empty()).then(|| parts.join("/"))
}

/// Returns the link that leads from `page` to `file`.
fn relative(page: &str, file: &str) -> String {
    let mut folders: Vec<&str> = page.split('/').collect();
    folders.pop();
    let parts: Vec<&str> = file.split('/').collect();
    let n_common = folders.iter().zip(&parts).take_while(|(ours, theirs)| ours == theirs).count();
    "../".repeat(folders.len() - n_common) + &parts[n_common..].join("/")
}

/// Replaces the file of each relative link outside code. A link for which `replace` returns `None`
/// is reduced to its text.
fn rewrite_links(text: &str, mut replace: impl FnMut(&str) -> Option<String>) -> String {
    let mut in_block = false;
    let rewrite = |line: &str| {
        in_block ^= line.trim_start().starts_with("```");
        if in_block { line.to_owned() } else { rewrite_line(line, &mut replace) }
    };
    text.split_inclusive('\n').map(rewrite).collect()
}

fn rewrite_line(line: &str, replace: &mut impl FnMut(&str) -> Option<String>) -> String {
    let mut output = String::new();
    // The positions in `output` of the brackets that are still open.
    let mut brackets = Vec::new();
    let mut rest = line;
    let mut in_code = false;
    while let Some(character) = rest.chars().next() {
        rest = &rest[character.len_utf8()..];
        in_code ^= character == '`';
        if !in_code && character == '[' {
            brackets.push(output.len());
        }
        if !in_code
            && character == ']'
            && let Some(bracket) = brackets.pop()
            && let Some((target, after)) = rest.strip_prefix('(').and_then(|it| it.split_once(')'))
            && let (file, anchor) = target.split_at(target.find('#').unwrap_or(target.len()))
            && !file.is_empty()
            && !file.contains(':')
        {
            match replace(file) {
                Some(file) => output += &format!("]({file}{anchor})"),
                None => output.replace_range(bracket..=bracket, ""),
            }
            rest = after;
        } else {
            output.push(character);
        }
    }
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_relative_links_outside_code_are_rewritten() {
        let kept = "[é](#x) [c](https://example.com) `d[0](e)` [f]\n```\n[g](g.md)\n```\n";
        let text = format!("{kept}[`a`](a.md#x) ![b](b.png) [gone](gone).");
        let rewritten = rewrite_links(&text, |file| (file != "gone").then(|| format!("n/{file}")));
        assert_eq!(rewritten, format!("{kept}[`a`](n/a.md#x) ![b](n/b.png) gone."));
    }

    #[test]
    fn link_above_the_repository_has_no_path() {
        assert_eq!(resolve("docs/a/b.md", "./../../c/").as_deref(), Some("c"));
        assert_eq!(resolve("docs/b.md", "../../c"), None);
    }

    #[test]
    fn linked_files_outside_docs_join_the_manual_and_link_back() {
        let root = std::env::temp_dir().join(format!("leveret-manual-{}", std::process::id()));
        for (path, text) in [
            ("docs/guide/a.md", "[image](../../docker) [tests](../../tests) [b](../b.md)"),
            ("docs/b.md", ""),
            ("docker/README.md", "[a](../docs/guide/a.md#x) [file](compose.yaml)"),
            ("docker/compose.yaml", "[not](markdown)"),
            ("tests/unlinked.md", ""),
        ] {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text).unwrap();
        }
        let files = collect(&root).unwrap();
        fs::remove_dir_all(&root).unwrap();
        let files = files.iter().map(|(path, text)| (path.as_str(), str::from_utf8(text).unwrap()));
        let expected = [
            ("b.md", ""),
            ("guide/a.md", "[image](../repository/docker/README.md) tests [b](../b.md)"),
            ("repository/docker/README.md", "[a](../../guide/a.md#x) [file](compose.yaml)"),
            ("repository/docker/compose.yaml", "[not](markdown)"),
        ];
        assert_eq!(files.collect::<Vec<_>>(), expected);
    }
}
