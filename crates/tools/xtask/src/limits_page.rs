//! Generates `docs/reference/limits.md` from `limits.md.in` and the constants in the source. With
//! `LEVERET_UPDATE_DOCS=1`, the test rewrites the page instead of checking it.
//!
//! | In the template | On the page |
//! |---|---|
//! | `{{TOKENS_MAX}}` | 4,096 |
//! | `{{stomp::HEAD_BYTES_MAX in KiB}}` | 64 KiB |
//! | `{{RESERVE_SHARE in fraction}}` | an eighth |
//!
//! A placeholder is an integer expression. A name that several constants have is qualified with
//! any folders or file names of its path.

mod constants;

use std::path::Path;

use anyhow::{Context, ensure};

use constants::Constants;

const TEMPLATE: &str = include_str!("../limits.md.in");

/// The units, in bytes or in milliseconds.
const UNITS: [(&str, u64); 8] = [
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("s", 1000),
    ("seconds", 1000),
    ("minutes", 60_000),
    ("hour", 3_600_000),
    ("days", 86_400_000),
    ("years", 365 * 86_400_000),
];

/// The names of fractions, by their divisor.
const FRACTIONS: [(u64, &str); 7] = [
    (2, "half"),
    (3, "a third"),
    (4, "a quarter"),
    (5, "a fifth"),
    (7, "a seventh"),
    (8, "an eighth"),
    (16, "a sixteenth"),
];

fn fill(template: &str, constants: &Constants) -> anyhow::Result<String> {
    let mut page = String::new();
    let mut rest = template;
    while let Some((text, after)) = rest.split_once("{{") {
        let (placeholder, after) = after.split_once("}}").context("a placeholder has no end")?;
        let (expression, unit) = placeholder.split_once(" in ").unwrap_or((placeholder, ""));
        let figure = constants.evaluate(expression).and_then(|value| in_unit(value, unit));
        page += text;
        page += &figure.with_context(|| format!("limits.md.in: {placeholder}"))?;
        rest = after;
    }
    Ok(page + rest)
}

/// Formats a value without rounding it.
fn in_unit(value: u64, unit: &str) -> anyhow::Result<String> {
    if unit.is_empty() {
        return Ok(with_commas(value));
    }
    if unit == "fraction" {
        return Ok(match FRACTIONS.iter().find(|(divisor, _)| *divisor == value) {
            Some((_, name)) => (*name).to_owned(),
            None => format!("1/{}", with_commas(value)),
        });
    }
    let &(_, size) = UNITS.iter().find(|(name, _)| *name == unit).context("unknown unit")?;
    ensure!((value * 10).is_multiple_of(size), "{value} needs a smaller unit");
    let whole = with_commas(value / size);
    Ok(match value % size * 10 / size {
        0 => format!("{whole} {unit}"),
        tenths => format!("{whole}.{tenths} {unit}"),
    })
}

fn with_commas(value: u64) -> String {
    match value / 1000 {
        0 => value.to_string(),
        thousands => format!("{},{:03}", with_commas(thousands), value % 1000),
    }
}

#[test]
fn page_is_up_to_date() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let page = fill(TEMPLATE, &Constants::read(&root.join("crates")).unwrap()).unwrap();
    let path = root.join("docs/reference/limits.md");
    if std::env::var("LEVERET_UPDATE_DOCS").is_ok_and(|value| value == "1") {
        return std::fs::write(path, page).unwrap();
    }
    let current = std::fs::read_to_string(path).unwrap();
    let difference = current.lines().zip(page.lines()).find(|(old, new)| old != new);
    assert!(
        current == page,
        "limits.md differs from limits.md.in; rerun with LEVERET_UPDATE_DOCS=1\n{difference:#?}"
    );
}

#[test]
fn figures_follow_their_constants() {
    let mut constants = Constants::default();
    constants.add("a/src/x.rs", "pub const N: u64 = if cfg!(test) { 2 } else { 1 << 9 + 1 };");
    constants.add("b/src/x.rs", "const N: Duration =\n    Duration::from_secs(90);");
    constants.add("c/src/x.rs", "use leveret_a::{N};\nconst M: usize = N as usize * (4 - 1);");
    let template = "{{M}}, {{M / 2 in KiB}}, {{b::N in s}}, {{a::N in fraction}}";
    assert_eq!(fill(template, &constants).unwrap(), "3,072, 1.5 KiB, 90 s, 1/1,024");
    for wrong in ["{{N}}", "{{GONE}}", "{{M in MiB}}", "{{M.pow(2)}}", "{{M"] {
        assert!(fill(wrong, &constants).is_err(), "{wrong}");
    }
}
