//! `/leveret/queues/V/Q/export`: streams the matching messages as JSON lines.
//!
//! The node that receives the request reads page after page, each when the client is ready for it.
//! An error after the first page aborts the response, so a short export never looks complete.

use super::{BrowseParameters, PAGE_MESSAGES_MAX, SCANNING, page};
use crate::aggregate::RequestHead;
use crate::api::{ApiResult, App, Request};
use crate::caller::Caller;
use crate::error::ApiError;
use axum::body::{Body, Bytes, HttpBody, to_bytes};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse as _, Response};
use http_body::Frame;
use leveret_api::openapi::JSON_LINES;
use leveret_model::view::BoxFuture;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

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
    let body = Body::new(Lines(Some(Box::pin(export.convert(first)))));
    let headers = [(CONTENT_TYPE, JSON_LINES.to_owned()), (CONTENT_DISPOSITION, file)];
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
struct Page<'a> {
    #[serde(borrow)]
    messages: Vec<&'a RawValue>,
    next: Option<String>,
    until: String,
}

/// The lines of a page, which keep its reserved memory until they are sent.
struct PageLines {
    lines: String,
    _page: Bytes,
}

impl AsRef<[u8]> for PageLines {
    fn as_ref(&self) -> &[u8] {
        self.lines.as_bytes()
    }
}

/// The lines of one page, and the rest of the export.
type Step = Result<(Bytes, Option<Export>), ApiError>;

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
        let (head, queue) = (self.head.with_query(text), (&*self.vhost, &*self.name));
        page(&self.app, &self.caller, queue, &head, self.query.clone()).await
    }

    async fn advance(self) -> Step {
        loop {
            match self.fetch().await {
                // A download that has begun waits for as long as the others take.
                Err(error) if error == crate::budget::busy() => {}
                response => return self.convert(response?).await,
            }
        }
    }

    async fn convert(mut self, response: Response) -> Step {
        let is_success = response.status().is_success();
        let text = to_bytes(response.into_body(), usize::MAX).await;
        let text = text.map_err(|error| ApiError::unavailable(error.to_string()))?;
        let work = move || {
            let page = serde_json::from_slice::<Page<'_>>(&text).ok().filter(|_| is_success);
            let page = page.ok_or_else(|| ApiError::unavailable(String::from_utf8_lossy(&text)))?;
            let lines: String = page.messages.iter().flat_map(|line| [line.get(), "\n"]).collect();
            // Messages that arrive during the export are left out, so that it ends.
            self.query.until.get_or_insert(page.until);
            (self.query.from, self.query.skip) = (page.next, 0);
            let lines = Bytes::from_owner(PageLines { lines, _page: text });
            Ok((lines, self.query.from.is_some().then_some(self)))
        };
        SCANNING.finish(work).await
    }
}

/// The response body: the next step, or `None` at the end.
struct Lines(Option<BoxFuture<'static, Step>>);

impl HttpBody for Lines {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Some(step) = &mut self.0 else { return Poll::Ready(None) };
        let step = ready!(step.as_mut().poll(context));
        self.0 = None;
        Poll::Ready(Some(match step {
            Ok((lines, rest)) => {
                self.0 = rest.map(|rest| Box::pin(rest.advance()) as _);
                Ok(Frame::data(lines))
            }
            Err(error) => {
                tracing::warn!(reason = error.reason(), "an export of messages was aborted");
                Err(io::Error::other(error.reason()))
            }
        }))
    }
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
