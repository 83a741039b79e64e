//! Test support: keeps the generated pages in `docs/` equal to the output of their generators.

use std::path::Path;

/// The environment variable that, set to `1`, makes the tests rewrite the pages.
const UPDATE: &str = "LEVERET_UPDATE_DOCS";

/// Asserts that the page at `path`, relative to the repository, contains `generated`.
pub(crate) fn assert_up_to_date(path: &str, generated: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    if std::env::var_os(UPDATE).is_some_and(|value| value == "1") {
        std::fs::write(&file, generated).unwrap();
    }
    assert!(
        std::fs::read_to_string(&file).is_ok_and(|page| page == generated),
        "{path} is out of date; run `{UPDATE}=1 cargo test -p leveret-server --lib up_to_date`"
    );
}
