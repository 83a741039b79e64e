//! Writes a JSON response in chunks, each when the client is ready for it.

use super::Rows;
use super::columns::Columns;
use super::rows::Row;
use crate::budget::{Reservation, Workers};
use crate::json::write_json;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse as _, Response};
use http_body::Frame;
use leveret_api::to_json;
use leveret_model::view::BoxFuture;
use serde::Serialize;
use serde_json::Value;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// The threads that select, sort and write lists.
pub(crate) static LISTING: Workers = Workers::new(4);

/// The size at which a chunk ends.
const CHUNK_BYTES: usize = 256 * 1024;

/// The number of items at which a chunk ends, so that a list with few columns shares its thread.
const CHUNK_ITEMS: usize = 1024;

/// A JSON text whose lists are not written yet.
#[derive(Default)]
pub(crate) struct JsonStream(VecDeque<Part>);

/// A text that is written in pieces of bounded size.
pub(crate) trait Pieces: Send + Sync {
    /// Appends the next piece, and returns whether more follow.
    fn write_next(&mut self, out: &mut Vec<u8>) -> bool;
}

enum Part {
    Text(String),
    Pieces(Box<dyn Pieces>),
    /// The remaining items of a list, separated by commas.
    Items(std::vec::IntoIter<Box<dyn Row>>, Columns),
    /// The memory of the whole text, which its last chunk takes over.
    Memory(Reservation),
}

/// Builds the [`JsonStream`] of an object, field by field.
#[derive(Default)]
pub(crate) struct JsonObject(JsonStream);

impl JsonObject {
    pub(crate) fn field(&mut self, key: &str, value: impl Serialize) {
        self.key(key);
        self.0.text(to_json(&value).to_string());
    }

    /// Adds the fields of a struct, except the one called `omitted`.
    pub(crate) fn fields_except(&mut self, all: &impl Serialize, omitted: &str) {
        let all = to_json(all);
        let fields = all.as_object().into_iter().flatten();
        fields.filter(|(key, _)| *key != omitted).for_each(|(key, value)| self.field(key, value));
    }

    pub(crate) fn list(&mut self, key: &str, rows: Rows) {
        self.projected_list(key, rows, Columns::default());
    }

    pub(super) fn projected_list(&mut self, key: &str, rows: Rows, columns: Columns) {
        self.key(key);
        self.0.0.extend(JsonStream::projected_list(rows, columns).0);
    }

    fn key(&mut self, key: &str) {
        let before = if self.0.0.is_empty() { '{' } else { ',' };
        self.0.text(format!("{before}{}:", Value::from(key)));
    }

    pub(crate) fn finish(mut self) -> JsonStream {
        self.0.text(if self.0.0.is_empty() { "{}" } else { "}" }.to_owned());
        self.0
    }
}

impl JsonStream {
    pub(super) fn projected_list(rows: Rows, columns: Columns) -> Self {
        let items = Part::Items(rows.0.into_iter(), columns);
        Self([Part::Text("[".to_owned()), items, Part::Text("]".to_owned())].into())
    }

    pub(crate) fn pieces(text: impl Pieces + 'static) -> Self {
        Self([Part::Pieces(Box::new(text))].into())
    }

    /// Keeps a reservation until the client has been sent the whole text.
    pub(crate) fn holding(mut self, reservation: Reservation) -> Self {
        self.0.push_back(Part::Memory(reservation));
        self
    }

    fn text(&mut self, text: String) {
        self.0.push_back(Part::Text(text));
    }

    /// Writes the first chunk and returns the response, so call it on a blocking thread. A text of
    /// one chunk is sent with its length.
    pub(crate) fn begin(mut self) -> Response {
        let first = self.next_chunk();
        let body = match self.0.is_empty() {
            true => Body::from(first),
            false => Body::new(Chunks(Some(Box::pin(async { (first, self) })))),
        };
        let json = HeaderValue::from_static("application/json");
        ([(header::CONTENT_TYPE, json)], body).into_response()
    }

    pub(super) fn next_chunk(&mut self) -> Bytes {
        let mut chunk = Vec::new();
        let mut n_items = 0;
        while let Some(part) = self.0.front_mut() {
            match part {
                Part::Text(text) => chunk.extend_from_slice(text.as_bytes()),
                Part::Pieces(_) if chunk.len() >= CHUNK_BYTES => break,
                Part::Pieces(text) => {
                    if text.write_next(&mut chunk) {
                        continue;
                    }
                }
                Part::Memory(reservation) => {
                    let last = std::mem::take(reservation).attach(chunk.into());
                    self.0.pop_front();
                    return last;
                }
                Part::Items(rows, _) if rows.len() == 0 => {}
                Part::Items(..) if chunk.len() >= CHUNK_BYTES || n_items >= CHUNK_ITEMS => break,
                Part::Items(rows, columns) => {
                    if let Some(row) = rows.next() {
                        write(&*row, columns, &mut chunk);
                    }
                    chunk.extend((rows.len() > 0).then_some(b','));
                    n_items += 1;
                    continue;
                }
            }
            self.0.pop_front();
        }
        chunk.into()
    }
}

fn write(row: &dyn Row, columns: &Columns, out: &mut Vec<u8>) {
    match columns.selects_all() {
        true => row.write(out),
        false => write_json(&columns.project(row.to_json()), out),
    }
}

/// A response body: the next chunk and the text after it, or `None` at the end.
struct Chunks(Option<BoxFuture<'static, (Bytes, JsonStream)>>);

impl HttpBody for Chunks {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(next) = &mut self.0 else { return Poll::Ready(None) };
        let (chunk, mut rest) = ready!(next.as_mut().poll(context));
        self.0 = match rest.0.is_empty() {
            true => None,
            false => Some(Box::pin(LISTING.finish(move || (rest.next_chunk(), rest)))),
        };
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }
}
