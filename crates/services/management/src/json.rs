//! Converts argument tables, parameter values and names to and from JSON, and makes JSON responses.

pub(crate) use leveret_model::json::{
    definition, optional_text, parameter, reject_null, table, term, to_definition, to_parameter,
    to_table,
};

use axum::http::HeaderValue;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use leveret_api::openapi::JSON;
use serde::Serialize;

/// Returns a 200 response with a JSON body. `axum::Json` has another writer than lists do, and
/// would compile the serialiser of each type again.
pub(crate) fn response(value: &impl Serialize) -> Response {
    let mut text = Vec::new();
    write_json(value, &mut text);
    ([(CONTENT_TYPE, HeaderValue::from_static(JSON))], text).into_response()
}

/// Converts names or tags to strings.
pub(crate) fn strings<T: ToString>(items: impl IntoIterator<Item = T>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

/// Appends a value as JSON text.
#[expect(
    clippy::expect_used,
    reason = "the API's types have string keys, and a Vec takes any write"
)]
pub(crate) fn write_json(value: &impl Serialize, out: &mut Vec<u8>) {
    serde_json::to_writer(out, value).expect("valid JSON");
}
