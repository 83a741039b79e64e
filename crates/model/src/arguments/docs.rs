//! Checks `docs/generated/arguments.md` and the web UI's list against the argument table.
//!
//! With `LEVERET_UPDATE_DOCS=1`, the tests rewrite them instead.

use super::row::{ALL_KINDS, Allowed, Input, Merge, Row, kind_bit};
use super::table::{DESCRIPTIONS, FORMS, QUEUE_MASTER_LOCATOR, ROWS};
use super::validate::{Check, LOCATORS};
use crate::limits::{PRIORITY_MAX, TTL_MS_MAX};
use crate::settings::QueueKind;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/generated/arguments.md");
const SCRIPT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../services/management/web/argument-table.js");

const SCRIPT_HEAD: &str = "\
// The queue arguments and policy keys, generated from crates/model/src/arguments/table.rs.
// To update: LEVERET_UPDATE_DOCS=1 cargo test -p leveret-model --lib arguments::docs

/** @type {import(\"./settings.js\").Setting[]} Keys lack the `x-` prefix of queue arguments. */
export const ARGUMENT_TABLE = [
";

fn kind_names(mask: u8) -> Vec<&'static str> {
    let kinds = QueueKind::ALL.into_iter().filter(|kind| mask & kind_bit(*kind) != 0);
    kinds.map(QueueKind::name).collect()
}

fn kinds(mask: u8) -> String {
    if mask == ALL_KINDS { "all".into() } else { kind_names(mask).join(", ") }
}

fn one_of(names: &[&str]) -> String {
    format!("`{}`", names.join("`, `"))
}

fn argument_value(check: Check) -> String {
    match check {
        Check::Any => "not checked".into(),
        Check::Boolean => "boolean".into(),
        Check::DeadLetterRoutingKey => "string; needs `x-dead-letter-exchange`".into(),
        Check::DeadLetterStrategy => one_of(&["at-most-once", "at-least-once"]),
        Check::DeduplicationProperty => one_of(&["message_id"]),
        Check::Expiry => format!("1 to {TTL_MS_MAX}"),
        Check::HeaderName => "string of 1 to 255 bytes".into(),
        Check::LeaderLocator => one_of(LOCATORS),
        Check::MaxAge => "age".into(),
        Check::Multiplier => "number ≥ 1".into(),
        Check::NonNegative => "integer ≥ 0".into(),
        Check::Overflow => one_of(&["drop-head", "reject-publish", "reject-publish-dlx"]),
        Check::Percentage => "0 to 100".into(),
        Check::Positive => "integer ≥ 1".into(),
        Check::Priority => format!("0 to {PRIORITY_MAX}"),
        Check::QueueVersion => "1 or 2".into(),
        Check::Text => "string".into(),
        Check::Ttl => format!("0 to {TTL_MS_MAX}"),
    }
}

fn policy_value(allowed: Allowed) -> String {
    match allowed {
        Allowed::Any => "see meaning".into(),
        Allowed::AtLeast(i64::MIN) => "integer".into(),
        Allowed::AtLeast(min) => format!("integer ≥ {min}"),
        Allowed::Between(min, max) => format!("{min} to {max}"),
        Allowed::HeaderName => "string of 1 to 255 bytes".into(),
        Allowed::MaxAge => "age".into(),
        Allowed::OneOf(names) => one_of(names),
        Allowed::Promote => one_of(&["always", "when-synced"]),
        Allowed::Text => "string".into(),
    }
}

fn merge_rule(row: &Row) -> &'static str {
    match row.merge {
        Merge::PolicyWins if row.argument.is_some() => "policy",
        Merge::PolicyWins if row.policy.is_some_and(|key| key.operator) => "operator policy",
        Merge::PolicyWins => "",
        Merge::ArgumentWins => "argument",
        Merge::PolicyWinsOnQuorum => "classic: argument; quorum: policy",
        Merge::Smallest => "smallest",
        Merge::SmallestUnlessStream => "smallest; stream: the smaller policy",
        Merge::SmallestNonNegative => "smallest that is not negative",
        Merge::MostReplicas => "most replicas",
        Merge::OperatorDefault => "operator policy if it sets `ha-mode`, otherwise policy",
    }
}

fn argument_cells(row: &Row, description: &str) -> Option<Vec<String>> {
    let argument = row.argument?;
    let value = match argument.kinds & !argument.checked_kinds {
        // `queue_kind` checks the type, not the row's validator.
        _ if argument.name == super::QUEUE_TYPE => one_of(&QueueKind::ALL.map(QueueKind::name)),
        0 => argument_value(argument.check),
        mask => format!("{}; not checked on {}", argument_value(argument.check), kinds(mask)),
    };
    let key = row.policy.map(|key| one_of(&[key.name])).unwrap_or_default();
    Some(vec![one_of(&[argument.name]), key, kinds(argument.kinds), value, description.into()])
}

fn policy_cells(row: &Row, description: &str) -> Option<Vec<String>> {
    let key = row.policy?;
    let mut cells = vec![one_of(&[key.name]), kinds(key.kinds), policy_value(key.allowed)];
    cells.push(if key.operator { "yes" } else { "no" }.into());
    cells.push(merge_rule(row).into());
    cells.extend(row.argument.is_none().then(|| description.into()));
    Some(cells)
}

/// Replaces the text between the markers of `section` with a table, sorted by its first column.
fn with_table(
    page: &str,
    section: &str,
    header: &str,
    cells: impl Fn(&Row, &str) -> Option<Vec<String>>,
) -> String {
    let rows = ROWS.iter().zip(DESCRIPTIONS).filter_map(|(row, text)| cells(row, text.trim()));
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by_key(|cells| cells[0].replace('`', ""));
    let lines: Vec<_> = rows.iter().map(|cells| format!("| {} |", cells.join(" | "))).collect();
    let rule = "|---".repeat(header.split('|').count());
    let begin = format!("<!-- generated: {section} -->");
    let end = "<!-- end generated -->";
    let (before, rest) = page.split_once(&begin).expect("the page has the section's marker");
    let (_, after) = rest.split_once(end).expect("the section has an end marker");
    format!("{before}{begin}\n| {header} |\n{rule}|\n{}\n{end}{after}", lines.join("\n"))
}

#[test]
fn reference_page_is_up_to_date() {
    let current = std::fs::read_to_string(PAGE).unwrap();
    let header = "Argument | Policy key | Queue types | Value | Meaning";
    let page = with_table(&current, "arguments", header, argument_cells);
    let header = "Policy key | Queue types | Value | Operator policy | Winner";
    let page = with_table(&page, "policy keys", header, |row, description| {
        if row.argument.is_some() { policy_cells(row, description) } else { None }
    });
    let page =
        with_table(&page, "policy-only keys", &format!("{header} | Meaning"), |row, text| {
            if row.argument.is_none() { policy_cells(row, text) } else { None }
        });
    assert_up_to_date(PAGE, &page);
}

/// Returns a row as a `Setting` of `settings.js`.
fn web_setting(row: &Row, label: &str, input: Input, description: &str) -> String {
    let key = row.name().trim_start_matches("x-");
    assert!(row.policy.is_none_or(|policy| policy.name == key), "the UI derives `x-{key}`");
    let input = match input {
        Input::Choice(names) => format!("{names:?}"),
        other => format!("\"{other:?}\"").to_lowercase(),
    };
    let mut fields = format!("key: {key:?}, label: {label:?}, type: {input}");
    // Some policy keys are accepted for queue types on which they have no effect.
    let (mask, only) = match (row.argument, row.policy) {
        (Some(argument), Some(_)) => (argument.kinds, ""),
        (Some(argument), None) => (argument.kinds, ", only: \"argument\""),
        (None, _) if key.starts_with("ha-") => (kind_bit(QueueKind::Classic), ", only: \"policy\""),
        (None, policy) => (policy.unwrap().kinds, ", only: \"policy\""),
    };
    if mask != ALL_KINDS {
        fields += &format!(", kinds: {:?}", kind_names(mask));
    }
    fields += only;
    if row.policy.is_some_and(|policy| policy.operator) {
        fields += ", operator: true";
    }
    format!("  {{ {fields}, help: {:?} }},\n", description.trim().replace('`', ""))
}

#[test]
fn web_ui_offers_every_setting_that_has_an_effect() {
    // The type has an input of its own, and the older locator has a successor.
    let left_out = [super::QUEUE_TYPE, QUEUE_MASTER_LOCATOR.name()];
    let mut script = SCRIPT_HEAD.to_owned();
    for (row, description) in ROWS.iter().zip(DESCRIPTIONS) {
        let name = row.name();
        let Some(&(_, label, input)) = FORMS.iter().find(|(offered, ..)| *offered == name) else {
            let has_no_effect = description.trim().starts_with("No effect.");
            assert!(has_no_effect || left_out.contains(&name), "{name} needs a `#[form]`");
            continue;
        };
        if let Input::Choice(choices) = input
            && let Some(Allowed::OneOf(allowed)) = row.policy.map(|key| key.allowed)
        {
            assert!(choices.iter().all(|choice| allowed.contains(choice)), "{name}");
        }
        script += &web_setting(row, label, input, description);
    }
    assert_up_to_date(SCRIPT, &(script + "];\n"));
}

fn assert_up_to_date(path: &str, generated: &str) {
    if std::env::var("LEVERET_UPDATE_DOCS").is_ok_and(|value| value == "1") {
        return std::fs::write(path, generated).unwrap();
    }
    let current = std::fs::read_to_string(path).unwrap();
    assert!(current == generated, "{path} is out of date; rerun with LEVERET_UPDATE_DOCS=1");
}
