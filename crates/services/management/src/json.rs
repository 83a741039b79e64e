//! Converts argument tables, parameter values and names to and from JSON.

pub(crate) use leveret_engine::json::{
    definition, optional_text, parameter, reject_null, table, term, to_definition, to_parameter,
    to_table,
};

/// Converts names or tags to strings.
pub(crate) fn strings<T: ToString>(items: impl IntoIterator<Item = T>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}
