//! The reading routes of the workbench, below `/leveret/queues/V/Q`: `browse`, `summary` and
//! `messages/ID`. None of them changes the queue.
//!
//! The queue's leader serves each request with one scan of bounded time and size. The response has
//! a cursor for the next request, so the server keeps no state and a client cancels by stopping.

pub(super) mod export;
pub(super) mod filter;
mod json_path;
pub(super) mod replay;
mod summary;

use self::filter::Filter;
use self::summary::Summary;
use super::messages::amqp10::Amqp10Form;
use super::messages::list::PageText;
use super::messages::{self, Encoding, FETCHED, compressed};
use super::{ApiResult, App, Request, lookup};
use crate::admin::{Admin, Feature};
use crate::aggregate::RequestHead;
use crate::budget::{Workers, fetch_bytes_max};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json::write_json;
use axum::body::Bytes;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_api::{self as api, BrowseParameters};
use leveret_model::browse::{BrowsedMessage, Cursor, MessageId, Selection};
use leveret_model::record::Body;
use leveret_model::view::payload::COPIED_BYTES_MAX;
use leveret_model::view::{
    AdminMessage, MessageFilter as _, Properties, Scan, Scanned, ValueView, WorkbenchError,
};
use leveret_model::{QueueMeta, Seq, Timestamp};
use std::ops::ControlFlow;
use std::sync::Arc;

/// The threads that scan queues.
pub(super) static SCANNING: Workers = Workers::new(2);

/// The time after which a scan ends, in milliseconds. A peer must respond within three seconds.
pub(super) const SCAN_MS: u64 = 1000;

const PAGE_MESSAGES_DEFAULT: usize = 50;
const PAGE_MESSAGES_MAX: usize = 1000;

/// The divisor of a page's reservation that gives the size of its JSON at which it ends. The last
/// message may exceed that.
const PAGE_SHARE: usize = 4;

/// The maximum number of ids in a query string.
const QUERY_IDS_MAX: usize = 100;

/// The headers in which a consumer explains why it rejected a message.
const REASON_HEADER: &str = "x-dead-letter-reason";
const DESCRIPTION_HEADER: &str = "x-dead-letter-description";

pub(super) async fn browse(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, .. } = &request;
    page(app, caller, (&vhost, &name), head, request.parse_query()?).await
}

/// Returns one page of messages, from this node or from the queue's leader.
async fn page(
    app: &App,
    caller: &Caller,
    (vhost, name): (&str, &str),
    head: &RequestHead,
    query: BrowseParameters,
) -> ApiResult {
    let queue = messages::find_readable(app, caller, vhost, name).await?;
    if let Some(node) = lookup::remote_leader(app, &queue) {
        return app.forward_download(&node, caller, head).await;
    }
    let count = query.count.unwrap_or(PAGE_MESSAGES_DEFAULT);
    if !(1..=PAGE_MESSAGES_MAX).contains(&count) {
        let reason = format!("count must be between 1 and {PAGE_MESSAGES_MAX}, got {count}");
        return Err(ApiError::bad_request(reason));
    }
    let scanner = Scanner::new(app, &queue, &query)?;
    let format = Format::of(&query)?;
    let work = move || {
        let mut page = PageText::default();
        page.text.extend(b"{\"messages\":[");
        let mut n = 0;
        let scanned = scanner.run(|message| {
            page.text.extend((n > 0).then_some(b','));
            format.write(message, &*scanner.admin, &mut page);
            n += 1;
            n < count && page.size() < fetch_bytes_max() / PAGE_SHARE
        })?;
        // The remaining fields continue the object.
        page.text.extend(b"],");
        page.text.extend(&api::to_json(&scanner.progress(&scanned)).to_string().as_bytes()[1..]);
        Ok(page)
    };
    reply_text(SCANNING.run(work)).await
}

pub(super) async fn summary(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, .. } = &request;
    let queue = messages::find_readable(app, caller, &vhost, &name).await?;
    if let Some(node) = lookup::remote_leader(app, &queue) {
        return app.forward(&node, caller, head, Vec::new()).await;
    }
    let scanner = Scanner::new(app, &queue, &request.parse_query()?)?;
    let work = move || {
        let mut summary = Summary::default();
        let scanned = scanner.run(|message| {
            summary.add(message);
            true
        })?;
        Ok(api::Summary { progress: scanner.progress(&scanned), ..summary.into_api() })
    };
    super::reply(SCANNING.run(work).await?)
}

pub(super) async fn one(request: Request) -> ApiResult {
    let [vhost, name, id] = request.path();
    let Request { app, caller, head, .. } = &request;
    let queue = messages::find_readable(app, caller, &vhost, &name).await?;
    let query: BrowseParameters = request.parse_query()?;
    if let Some(node) = lookup::remote_leader(app, &queue) {
        return app.forward_download(&node, caller, head).await;
    }
    let id = parse_id(&id)?;
    let format = Format::of(&query)?;
    let admin = Arc::clone(app.admin_for(Feature::Workbench)?);
    let text = read_one(app, &queue, id, move |message| {
        let mut page = PageText::default();
        format.write(message, &*admin, &mut page);
        page
    });
    reply_text(text).await
}

/// Returns the result of `read` on the message with this id, in a queue that this node leads.
async fn read_one<T: Send + 'static>(
    app: &App,
    queue: &QueueMeta,
    id: MessageId,
    read: impl Fn(&BrowsedMessage<'_>) -> T + Send + 'static,
) -> Result<T, ApiError> {
    let mut scanner = Scanner::new(app, queue, &BrowseParameters::default())?;
    scanner.scan.only = Some(Arc::new(Selection::of_ids(&[id])));
    let work = move || {
        let mut found = None;
        scanner.run(|message| found.replace(read(message)).is_none())?;
        Ok(found.ok_or(WorkbenchError::MessageGone)?)
    };
    SCANNING.run(work).await
}

/// A scan that is ready to run on a blocking thread.
struct Scanner {
    admin: Arc<dyn Admin>,
    scan: Scan,
    filter: Option<Filter>,
}

impl Scanner {
    fn new(app: &App, queue: &QueueMeta, query: &BrowseParameters) -> Result<Self, ApiError> {
        lookup::check_leader(app, queue)?;
        let filter = query.filter.as_deref().filter(|text| !text.is_empty());
        let filter = filter.map(|text| Filter::parse_text(text, app.admin.now())).transpose()?;
        let invalid = |key| ApiError::bad_request(format!("{key} is not from an earlier response"));
        let from = query.from.as_deref().map(|it| Cursor::parse(it).ok_or_else(|| invalid("from")));
        let until = query.until.as_deref().map(|it| parse_ends(it).ok_or_else(|| invalid("until")));
        let ids = query.ids.as_deref().map(|ids| parse_ids(ids.split(','), QUERY_IDS_MAX));
        let scan = Scan {
            queue: queue.id,
            from: from.transpose()?,
            skip: query.skip,
            until: until.transpose()?,
            only: ids.transpose()?.map(|ids| Arc::new(Selection::of_ids(&ids))),
        };
        if scan.skip > 0 && scan.only.is_some() {
            return Err(ApiError::bad_request("skip and ids exclude each other"));
        }
        Ok(Self { admin: Arc::clone(app.admin_for(Feature::Workbench)?), scan, filter })
    }

    /// Passes the matching messages to `take` while it returns true, for [`SCAN_MS`] at most.
    fn run(&self, mut take: impl FnMut(&BrowsedMessage<'_>) -> bool) -> Result<Scanned, ApiError> {
        let visit = |message: &BrowsedMessage<'_>| {
            self.filter.as_ref().is_some_and(|filter| !filter.matches(message)) || take(message)
        };
        let mut visit = time_limited(|| self.admin.now(), visit);
        Ok(self.admin.scan(&self.scan, &mut visit)?)
    }

    /// Returns the fields that tell how far a scan got.
    fn progress(&self, Scanned { outline, n_visited, next }: &Scanned) -> api::ScanProgress {
        let ends: Vec<_> = outline.ends.iter().map(|end| format!("{:x}", end.0)).collect();
        api::ScanProgress {
            next: next.map(|cursor| cursor.to_string()),
            until: ends.join("-"),
            scanned: *n_visited,
            unsearched: self.filter.as_ref().map_or(0, Filter::n_unsearched),
            ready: outline.counts.ready,
            unacked: outline.counts.unacked,
            delayed: outline.counts.delayed,
        }
    }
}

/// Returns a visitor that accepts messages until `visit` has returned false or [`SCAN_MS`] have
/// passed. It always accepts the first one, so that a series of scans makes progress.
fn time_limited(
    now: impl Fn() -> Timestamp,
    mut visit: impl FnMut(&BrowsedMessage<'_>) -> bool,
) -> impl FnMut(&BrowsedMessage<'_>) -> ControlFlow<()> {
    let deadline = now().plus(SCAN_MS);
    let mut goes_on = true;
    move |message| {
        if !goes_on {
            return ControlFlow::Break(());
        }
        goes_on = visit(message) && now() < deadline;
        ControlFlow::Continue(())
    }
}

/// The way in which messages are written.
#[derive(Clone, Copy)]
struct Format {
    encoding: Encoding,
    body_bytes_max: usize,
    is_lossless: bool,
}

impl Format {
    fn of(query: &BrowseParameters) -> Result<Self, ApiError> {
        Ok(Self {
            encoding: messages::encoding(query.encoding.as_deref().unwrap_or("auto"))?,
            body_bytes_max: query.truncate.unwrap_or(usize::MAX),
            is_lossless: query.lossless,
        })
    }

    /// Appends a message. A large payload moves to a file before the scan goes on: what a scan
    /// reads from disk is outside the node's budget, and only the number of threads bounds it.
    fn write(self, message: &BrowsedMessage<'_>, admin: &dyn Admin, page: &mut PageText) {
        let body = message.record.body();
        let kept = truncate(body.bytes(), self.body_bytes_max);
        if kept.len() <= COPIED_BYTES_MAX {
            return write_json(&self.to_api(message, kept), &mut page.text);
        }
        let is_text = matches!(self.encoding, Encoding::Auto) && str::from_utf8(kept).is_ok();
        let encoding = if is_text { Encoding::Auto } else { Encoding::Base64 };
        write_json(&Self { encoding, ..self }.to_api(message, &[]), &mut page.text);
        if let Some(file) = admin.spool(kept) {
            return page.fill(file, is_text, COPIED_BYTES_MAX);
        }
        let payload = match body {
            Body::Shared(bytes) => bytes.slice_ref(kept),
            Body::Inline(_) => Bytes::copy_from_slice(kept),
        };
        page.fill(Arc::new(payload), is_text, body.len());
    }

    fn to_api(self, message: &BrowsedMessage<'_>, payload: &[u8]) -> api::BrowsedMessage {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let record = message.record;
        let body = message.record.body().bytes();
        let shown = AdminMessage {
            redelivered: message.redelivered,
            exchange: text(record.exchange()),
            routing_key: text(record.routing_key()),
            message_count: 0,
            properties: message.properties().into_owned(),
            body: payload.to_vec(),
            body_bytes: body.len() as u64,
        };
        let preview = || compressed::preview(record.properties(), body, self.body_bytes_max);
        let sections = record.sections().carried();
        let amqp10 = || Amqp10Form::new(&shown.properties, body, sections);
        api::BrowsedMessage {
            id: message.id().to_string(),
            time: message.time().start().0,
            death: death_to_api(message),
            dead_letter_reason: header_text(message, REASON_HEADER).map(text),
            dead_letter_description: header_text(message, DESCRIPTION_HEADER).map(text),
            delayed_until: message.delayed_until.map(|at| at.0),
            truncated: self.body_bytes_max < body.len(),
            offset: message.from_stream.then(|| message.cursor.seq.index()),
            message: api::Message {
                message_count: None,
                decompressed: if self.is_lossless { None } else { preview() },
                ..messages::to_api(&shown, self.encoding)
            },
            properties_base64: self.is_lossless.then(|| STANDARD.encode(&shown.properties)),
            sections_base64: (self.is_lossless && !sections.is_empty())
                .then(|| STANDARD.encode(sections.as_bytes())),
            amqp10: if self.is_lossless { None } else { amqp10().to_api(self.body_bytes_max) },
        }
    }
}

pub(super) fn death_to_api(message: &BrowsedMessage<'_>) -> Option<api::Death> {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    message.death().map(|death| api::Death {
        queue: death.queue.to_owned(),
        reason: death.reason.to_owned(),
        exchange: text(death.exchange),
        routing_key: text(death.routing_key),
        time: death.at.map(|at| at.0),
    })
}

/// Returns at most `bytes_max` bytes of a body. Text is not cut inside a character.
fn truncate(body: &[u8], bytes_max: usize) -> &[u8] {
    let Some(kept) = body.get(..bytes_max).filter(|kept| kept.len() < body.len()) else {
        return body;
    };
    match str::from_utf8(kept) {
        Err(error) if error.error_len().is_none() => &kept[..error.valid_up_to()],
        _ => kept,
    }
}

fn header_text<'a>(message: &BrowsedMessage<'a>, name: &str) -> Option<&'a [u8]> {
    Properties::new(message.record.properties()).headers()?.get(name).and_then(ValueView::as_bytes)
}

fn parse_ends(text: &str) -> Option<Vec<Seq>> {
    let ends = text.split_terminator('-').map(|end| u64::from_str_radix(end, 16).ok().map(Seq));
    // A queue has one end per priority.
    ends.collect::<Option<Vec<_>>>().filter(|ends| ends.len() <= 256)
}

fn parse_id(text: &str) -> Result<MessageId, ApiError> {
    let reason = || format!("'{text}' is not a message id; browse the queue to see its ids");
    MessageId::parse(text).ok_or_else(|| ApiError::bad_request(reason()))
}

pub(super) fn parse_ids<'a>(
    texts: impl Iterator<Item = &'a str>,
    n_max: usize,
) -> Result<Vec<MessageId>, ApiError> {
    let ids = texts.take(n_max + 1).map(parse_id).collect::<Result<Vec<_>, _>>()?;
    if ids.is_empty() || ids.len() > n_max {
        return Err(ApiError::bad_request(format!("ids must have between 1 and {n_max} entries")));
    }
    Ok(ids)
}

/// Fails for a stream, whose messages leave only by retention.
pub(super) fn check_not_stream(queue: &QueueMeta) -> Result<(), ApiError> {
    if queue.settings.stream.is_none() {
        return Ok(());
    }
    Err(ApiError::bad_request("the messages of a stream can only be browsed and exported"))
}

/// Reserves memory and builds a JSON response, which keeps its share until it is written.
async fn reply_text(build: impl Future<Output = Result<PageText, ApiError>>) -> ApiResult {
    let mut reservation = FETCHED.reserve(fetch_bytes_max()).await?;
    let text = build.await?;
    reservation.shrink_to(text.memory());
    messages::reply_messages(text, reservation).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_keeps_text_valid() {
        assert_eq!(truncate("aü".as_bytes(), 2), b"a");
        assert_eq!(truncate(b"\xff\xfe\xfd", 2), b"\xff\xfe");
        assert_eq!(truncate(b"a\xc3", 2), b"a\xc3");
    }

    #[test]
    fn scan_ends_after_a_second_and_visits_at_least_one_message() {
        let n_visited = |ms_each| {
            let now = std::cell::Cell::new(Timestamp(0));
            filter::tests::with_message(&leveret_model::Table::new(), |message| {
                let slow = |_: &BrowsedMessage<'_>| {
                    now.set(now.get().plus(ms_each));
                    true
                };
                let mut visit = time_limited(|| now.get(), slow);
                (0..1000).take_while(|_| visit(message).is_continue()).count()
            })
        };
        assert_eq!([0, 100, 5000].map(n_visited), [1000, 10, 1]);
    }

    #[test]
    fn number_of_ids_is_limited() {
        let id = "0".repeat(32);
        let parse = |n| parse_ids(std::iter::repeat_n(&*id, n), QUERY_IDS_MAX).is_ok();
        assert_eq!([0, 1, QUERY_IDS_MAX, QUERY_IDS_MAX + 1].map(parse), [false, true, true, false]);
    }
}
