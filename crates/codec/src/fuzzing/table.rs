//! Checks that table validation, iterators, copying, owned tables and amq-protocol are consistent.

use amq_protocol::types::FieldTable;
use amq_protocol::types::parsing::parse_field_table;

use crate::method::has_irregular_keys;
use crate::{DecodeError, TABLE_DEPTH_MAX, Table, TableView, TableWriter, ValueView};

/// Fuzzes an encoded table without its length prefix.
pub fn fuzz_table(data: &[u8]) {
    let view = TableView::new(data);
    let checked = view.check();
    assert_eq!(
        checked,
        walk(ValueView::Table(view), TABLE_DEPTH_MAX),
        "check and iterators differ"
    );
    let parsed = Table::try_from(view);
    assert_eq!(parsed.as_ref().err(), checked.as_ref().err(), "check and parser differ");
    let Ok(table) = parsed else { return };
    check_copy(view);
    lookups(view);
    let Ok(irregular_keys) = has_irregular_keys(view) else { return };
    owned(&table);
    if !irregular_keys {
        oracle(data, &table);
    }
}

/// Validates a value like `TableView::check`, but with the iterators.
fn walk(value: ValueView<'_>, levels: usize) -> Result<(), DecodeError> {
    match value {
        ValueView::Table(table) => {
            let levels = levels.checked_sub(1).ok_or(DecodeError::TableTooDeep)?;
            table.iter().try_for_each(|field| walk(field?.1, levels))
        }
        ValueView::Array(array) => {
            let levels = levels.checked_sub(1).ok_or(DecodeError::TableTooDeep)?;
            array.iter().try_for_each(|value| walk(value?, levels))
        }
        _ => Ok(()),
    }
}

/// Checks that copying every field reproduces the input.
fn check_copy(view: TableView<'_>) {
    let mut out = Vec::new();
    let mut writer = TableWriter::new(&mut out);
    view.fields().flatten().for_each(|field| writer.copy(&field));
    assert_eq!(out, view.as_bytes());
}

/// Checks that a lookup finds the first field with its key.
fn lookups(view: TableView<'_>) {
    let Some(Ok(first)) = view.fields().next() else { return };
    let found = view.get(first.key).map(ValueView::kind);
    assert_eq!(found, Some(first.value.kind()));
}

/// Checks that an owned table round-trips to the same bytes.
fn owned(table: &Table) {
    assert_eq!(table.check(), Ok(()));
    let bytes = table.to_bytes();
    let again = Table::try_from(TableView::new(&bytes));
    assert_eq!(again.map(|again| again.to_bytes()), Ok(bytes));
}

/// Checks that amq-protocol reads the same table. Keys must be unique and UTF-8, and the depth
/// within the limit.
fn oracle(data: &[u8], table: &Table) {
    let counted = [&(data.len() as u32).to_be_bytes(), data].concat();
    let Ok(([], oracle)) = parse_field_table(counted.as_slice()) else {
        panic!("amq-protocol rejects accepted input");
    };
    let ours = Table::from(FieldTable::from(table));
    assert_eq!(ours.to_bytes(), Table::from(oracle).to_bytes());
}
