//! `/leveret/queues/V/Q/export`: streams the matching messages as JSON lines.
//!
//! The node that receives the request reads page after page, each when the client is ready for it.
//! An error after the first page aborts the response, so a short export never looks complete.

use super::{BrowseParameters, PAGE_MESSAGES_MAX, page};
use crate::aggregate::RequestHead;
use crate::api::{ApiResult, App, Request};
use crate::budget::busy;
use crate::caller::Caller;
use crate::download;
use crate::error::ApiError;
use axum::body::{Body, HttpBody as _, to_bytes};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::IntoResponse as _;
use leveret_api::openapi::JSON_LINES;
use leveret_model::view::BoxFuture;
use leveret_model::view::payload::{Download, NextPiece};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use std::future::poll_fn;
use std::pin::Pin;

pub(in crate::api) async fn get(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let query: BrowseParameters = request.parse_query()?;
    let Request { app, caller, head, .. } = request;
    if query.count.is_some() || query.truncate.is_some() {
        return Err(ApiError::bad_request(
            "an export is complete; count and truncate do not apply",
        ));
    }
    let file = format!("attachment; filename*=UTF-8''{}.jsonl", encoded(&name));
    let path = format!("/api/leveret/queues/{}/{}/browse", encoded(&vhost), encoded(&name));
    let query = BrowseParameters { count: Some(PAGE_MESSAGES_MAX), lossless: true, ..query };
    let export = Export { app, caller, vhost, name, head: head.for_path(&path), query };
    let first = export.fetch().await?;
    if !first.status().is_success() {
        return Ok(first);
    }
    let lines = Lines { export, page: first.into_body(), splitter: Splitter::default() };
    let body = download::to_body(Box::new(lines));
    let headers = [(CONTENT_TYPE, JSON_LINES.as_bytes()), (CONTENT_DISPOSITION, file.as_bytes())];
    Ok((headers, body).into_response())
}

/// The request for the next page of an export.
struct Export {
    app: App,
    caller: Caller,
    vhost: String,
    name: String,
    head: RequestHead,
    query: BrowseParameters,
}

#[derive(Deserialize)]
struct Progress {
    next: Option<String>,
    until: String,
}

impl Export {
    async fn fetch(&self) -> ApiResult {
        let BrowseParameters { filter, ids, from, until, skip, encoding, .. } = &self.query;
        let mut text = format!("count={PAGE_MESSAGES_MAX}&lossless=true&skip={skip}");
        let optional = [
            ("filter", filter),
            ("ids", ids),
            ("from", from),
            ("until", until),
            ("encoding", encoding),
        ];
        for (key, value) in optional {
            text.extend(value.as_deref().map(|value| format!("&{key}={}", encoded(value))));
        }
        let head = self.head.with_query(text);
        let queue = (&*self.vhost, &*self.name);
        page(&self.app, &self.caller, queue, &head, self.query.clone()).await
    }

    /// Returns the page after the one that made this progress, if there is one.
    async fn advance(&mut self, progress: Progress) -> Result<Option<Body>, String> {
        let Some(next) = progress.next else { return Ok(None) };
        // Messages that arrive during the export are left out, so that it ends.
        self.query.until.get_or_insert(progress.until);
        self.query.from = Some(next);
        self.query.skip = 0;
        loop {
            let response = self.fetch().await.into_response();
            if response.status().is_success() {
                return Ok(Some(response.into_body()));
            }
            let text = to_bytes(response.into_body(), usize::MAX).await;
            let text = text.map_err(|error| error.to_string())?;
            let error: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
            // A download that has begun waits for as long as the others take, on any node.
            if error["reason"] != busy().reason() {
                return Err(String::from_utf8_lossy(&text).into_owned());
            }
        }
    }
}

/// The unsent rest of an export.
struct Lines {
    export: Export,
    page: Body,
    splitter: Splitter,
}

impl Lines {
    async fn read(&mut self) -> NextPiece {
        loop {
            while let Some(frame) = poll_fn(|cx| Pin::new(&mut self.page).poll_frame(cx)).await {
                let frame = frame.map_err(|error| error.to_string())?;
                let lines = self.splitter.split(&frame.into_data().unwrap_or_default());
                if !lines.is_empty() {
                    return Ok(Some(lines.into()));
                }
            }
            let progress = self.splitter.progress()?;
            let Some(page) = self.export.advance(progress).await? else { return Ok(None) };
            self.page = page;
            self.splitter = Splitter::default();
        }
    }
}

impl Download for Lines {
    fn next_piece(&mut self) -> BoxFuture<'_, NextPiece> {
        Box::pin(async {
            let piece = self.read().await;
            piece.inspect_err(|reason| tracing::warn!(reason, "an export of messages was aborted"))
        })
    }
}

/// The nesting depth of the list of messages, which is the only list of objects in a page.
const LIST_DEPTH: usize = 2;

/// Turns the pieces of a page into lines, without holding a whole message.
#[derive(Default)]
struct Splitter {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
    /// The page without the content of its list.
    outline: Vec<u8>,
}

impl Splitter {
    /// Returns the parts of `piece` that belong to messages, with a newline after each message.
    fn split(&mut self, piece: &[u8]) -> Vec<u8> {
        let mut lines = Vec::with_capacity(piece.len());
        for &byte in piece {
            let before = self.depth;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                b'{' | b'[' if !self.is_in_string => self.depth += 1,
                b'}' | b']' if !self.is_in_string => self.depth = before.saturating_sub(1),
                _ => {}
            }
            if self.depth > LIST_DEPTH {
                lines.push(byte);
            } else if before > LIST_DEPTH {
                lines.extend([byte, b'\n']);
            } else if before.min(self.depth) < LIST_DEPTH {
                self.outline.push(byte);
            }
        }
        lines
    }

    fn progress(&self) -> Result<Progress, String> {
        serde_json::from_slice(&self.outline).map_err(|error| format!("incomplete page: {error}"))
    }
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_becomes_lines_wherever_it_is_cut_and_a_short_one_fails() {
        let message = r#"{"a":[{"next":"x"}],"payload":"}],\"{\\"}"#;
        let page = format!(r#"{{"messages":[{message},{message}],"next":"n","until":"7"}}"#);
        for at in 0..page.len() {
            let mut splitter = Splitter::default();
            let mut lines = splitter.split(&page.as_bytes()[..at]);
            assert!(splitter.progress().is_err());
            lines.extend(splitter.split(&page.as_bytes()[at..]));
            assert_eq!(lines, format!("{message}\n{message}\n").as_bytes());
            assert_eq!(splitter.progress().unwrap().next.as_deref(), Some("n"));
        }
    }
}
