//! `cargo xtask book`: builds the manual as a searchable static site, with mdBook.

use anyhow::Context;

use crate::checkout::Checkout;
use crate::package::Tree;
use crate::{conda, manual, process};

const MDBOOK_VERSION: &str = "0.5";

/// The table of contents.
const SUMMARY: &str = "SUMMARY.md";

pub(crate) fn run(checkout: &Checkout) -> anyhow::Result<()> {
    let mut files = manual::collect(checkout.root())?;
    let summary = complete_summary(&files)?;
    files.insert(SUMMARY.to_owned(), summary.into_bytes());
    let sources = Tree::new(checkout.scratch("book-sources")?);
    sources.write_all("docs", &files)?;
    sources.copy(&checkout.root().join("book.toml"), "book.toml")?;
    let site = checkout.scratch("book")?;
    let mut mdbook = process::command(conda::program(checkout, "mdbook", MDBOOK_VERSION)?);
    process::show(mdbook.arg("build").arg(sources.root()).arg("--dest-dir").arg(&site))?;
    println!("\n{}", site.join("index.html").display());
    Ok(())
}

/// Returns the table of contents with an appendix of the pages that it lacks. mdBook renders only
/// listed pages, so links to the others would break.
fn complete_summary(files: &manual::Files) -> anyhow::Result<String> {
    let summary = files.get(SUMMARY).with_context(|| format!("docs/{SUMMARY} is missing"))?;
    let summary = String::from_utf8_lossy(summary);
    let mut appendix = String::new();
    for (path, bytes) in files {
        if path.ends_with(".md") && path != SUMMARY && !summary.contains(&format!("]({path})")) {
            let text = String::from_utf8_lossy(bytes);
            let title = text.lines().find_map(|line| line.strip_prefix("# ")).unwrap_or(path);
            appendix += &format!("- [{title}]({path})\n");
        }
    }
    let heading = if appendix.is_empty() { "" } else { "\n# Appendix\n\n" };
    Ok(format!("{summary}{heading}{appendix}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlisted_pages_form_an_appendix() {
        let files = [(SUMMARY, "- [A](a.md)\n"), ("a.md", ""), ("b/a.md", "# B\n"), ("c.png", "")];
        let files = files.map(|(path, text)| (path.to_owned(), text.as_bytes().to_vec()));
        let summary = complete_summary(&files.into()).unwrap();
        assert_eq!(summary, "- [A](a.md)\n\n# Appendix\n\n- [B](b/a.md)\n");
    }
}
