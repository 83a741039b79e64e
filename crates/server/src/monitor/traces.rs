//! Exports the broker's spans of distributed traces every second as OTLP/HTTP JSON. A temporary
//! failure is retried a few times. The spans are then dropped, because a gap in a trace is better
//! than unbounded buffering.
// opentelemetry: OTLP/HTTP; semantic conventions for RabbitMQ

use super::post::{PostError, post};
use crate::config::Traces;
use crate::random::random;
use leveret_client::http::address::{Address, AddressError};
use leveret_client::http::header::{HeaderMap, HeaderName, HeaderValue};
use leveret_client::http::{Redirects, Trust};
use leveret_engine::drops::DropSite;
use leveret_engine::{Timestamp, TraceContext, TraceSampler};
use leveret_node::{DropSpan, Node, Span, Spans, Step};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use tracing::{info, warn};

/// The export interval.
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The pauses before the retries of one request, unless `Retry-After` asks for more.
const RETRY_PAUSES_MS: [u64; 4] = [500, 1000, 2000, 4000];

/// The longest pause that a `Retry-After` header can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// The maximum number of spans per request, as in OpenTelemetry's own exporters; about 300 kB.
const POST_SPANS_MAX: usize = 512;

/// The span kind `INTERNAL`. With `PRODUCER` or `CONSUMER`, service graphs would hide the edge
/// between the publishing and consuming services.
const SPAN_KIND_INTERNAL: u8 = 1;

/// The span status `ERROR`, which makes a dropped message stand out in its trace.
const STATUS_ERROR: u8 = 2;

/// An invalid `[traces]` configuration.
#[derive(Debug, thiserror::Error)]
pub enum TracesError {
    /// `traces.url` is invalid.
    #[error("traces.url: {0}")]
    Url(#[from] AddressError),
    /// `traces.header` is invalid.
    #[error("traces.header: expected NAME: VALUE")]
    Header,
}

/// A client for the trace collector.
pub(crate) struct Exporter {
    address: Address,
    headers: HeaderMap,
    share: TraceSampler,
}

impl Exporter {
    /// Returns `None` if `traces.url` is not set.
    pub(crate) fn new(config: &Traces) -> Result<Option<Self>, TracesError> {
        if config.url.is_empty() {
            return Ok(None);
        }
        let trust = Trust::file_or_system(&config.cacertfile, "traces.cacertfile");
        let address = Address::parse(&config.url, trust, Redirects::SameRequest)?;
        let header = Some(&*config.header.0).filter(|text| !text.is_empty()).map(header);
        Ok(Some(Self {
            address,
            headers: header.transpose()?.into_iter().collect(),
            share: TraceSampler::new(config.share),
        }))
    }

    /// Posts one request, with retries.
    async fn post(&self, body: &str) -> Result<(), PostError> {
        let mut n_retries = 0;
        loop {
            let Err(error) = post(&self.address, &self.headers, body).await else { return Ok(()) };
            tokio::time::sleep(retry_pause(&error, n_retries).ok_or(error)?).await;
            n_retries += 1;
        }
    }
}

/// Returns the pause before the next retry, or `None` if the spans are to be dropped.
// opentelemetry: OTLP/HTTP, retryable response codes
fn retry_pause(error: &PostError, n_retries: usize) -> Option<Duration> {
    let backoff = Duration::from_millis(*RETRY_PAUSES_MS.get(n_retries)?);
    let is_temporary = error.status.is_none_or(|status| matches!(status.as_u16(), 429 | 502..=504));
    is_temporary.then(|| error.retry_after.unwrap_or_default().clamp(backoff, RETRY_AFTER_MAX))
}

fn header(text: &str) -> Result<(HeaderName, HeaderValue), TracesError> {
    let (name, value) = text.split_once(':').ok_or(TracesError::Header)?;
    let name = name.trim().parse().map_err(|_| TracesError::Header)?;
    let mut value =
        HeaderValue::from_bytes(value.trim().as_bytes()).map_err(|_| TracesError::Header)?;
    value.set_sensitive(true);
    Ok((name, value))
}

/// Enables span collection on the node and exports the spans. Runs until it is dropped.
pub(crate) async fn run(exporter: Exporter, node: Arc<Node>, name: String) {
    node.follow_traces(exporter.share);
    let mut interval = tokio::time::interval(EXPORT_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_healthy = true;
    loop {
        interval.tick().await;
        // Drops are taken first, so that none is exported before the span of its publish.
        let drops = node.browser().take_drop_spans();
        let Spans { spans, dropped } = node.take_spans();
        if dropped > 0 {
            warn!(dropped, "span buffer overflowed; lower traces.sample_ratio");
        }
        let mut all = spans.iter().map(span_json).chain(drops.iter().map(drop_json)).peekable();
        while all.peek().is_some() {
            let batch = all.by_ref().take(POST_SPANS_MAX).collect();
            let posted = exporter.post(&body(batch, &name).to_string()).await;
            match &posted {
                Ok(()) if !is_healthy => {
                    info!(url = %exporter.address.origin(), "span export recovered")
                }
                Err(reason) if is_healthy => {
                    warn!(url = %exporter.address.origin(), %reason, "span export failed; dropping spans");
                }
                _ => {}
            }
            is_healthy = posted.is_ok();
            // The other batches would each wait as long, while newer spans overflow the buffer.
            if posted.is_err_and(|error| retry_pause(&error, 0).is_some()) {
                break;
            }
        }
    }
}

/// Builds an `ExportTraceServiceRequest`.
fn body(spans: Vec<Value>, node: &str) -> Value {
    let version = env!("CARGO_PKG_VERSION");
    let resource = [
        text("service.name", "leveret"),
        text("service.version", version),
        text("service.instance.id", node),
    ];
    json!({"resourceSpans": [{
        "resource": {"attributes": resource},
        "scopeSpans": [{"scope": {"name": "leveret", "version": version}, "spans": spans}],
    }]})
}

fn span_json(span: &Span) -> Value {
    let mut attributes =
        message_attributes(&span.vhost, &span.exchange, &span.routing_key, span.body_bytes);
    let operation = match &span.step {
        Step::Published { queues } => {
            attributes.push(number("leveret.queues", *queues));
            ("publish", exchange_name(&span.exchange))
        }
        Step::Delivered { queue, redelivered } => {
            let value = json!({"boolValue": redelivered});
            attributes.push(json!({"key": "leveret.redelivered", "value": value}));
            ("deliver", &**queue)
        }
    };
    operation_json(span.context, span.at, operation, attributes)
}

fn drop_json(span: &DropSpan) -> Value {
    let mut attributes =
        message_attributes(&span.vhost, &span.exchange, &span.routing_key, span.body_bytes);
    let (kind, name) = match &span.site {
        DropSite::Queue(name) => ("queue", &**name),
        DropSite::Exchange(name) => ("exchange", exchange_name(name)),
    };
    let reason = span.cause.as_str();
    attributes.extend([text("leveret.drop.reason", reason), text("leveret.drop.place", kind)]);
    let mut json = operation_json(span.context, span.at, ("drop", name), attributes);
    json["status"] = json!({"code": STATUS_ERROR, "message": reason});
    json
}

fn message_attributes(vhost: &str, exchange: &str, key: &str, body_bytes: usize) -> Vec<Value> {
    vec![
        text("messaging.system", "rabbitmq"),
        text("messaging.rabbitmq.destination.routing_key", key),
        text("leveret.vhost", vhost),
        text("leveret.exchange", exchange),
        number("messaging.message.body.size", body_bytes),
    ]
}

fn operation_json(
    context: TraceContext,
    at: Timestamp,
    (operation, destination): (&str, &str),
    mut attributes: Vec<Value>,
) -> Value {
    attributes.push(text("messaging.operation.name", operation));
    attributes.push(text("messaging.destination.name", destination));
    // The clock has millisecond resolution, so a span covers the millisecond of its event.
    let nanoseconds = |ms: u64| format!("{ms}000000");
    json!({
        "traceId": format!("{:032x}", context.trace),
        "spanId": format!("{:016x}", u64::from_ne_bytes(random())),
        "parentSpanId": format!("{:016x}", context.parent),
        "name": format!("{operation} {destination}"),
        "kind": SPAN_KIND_INTERNAL,
        "startTimeUnixNano": nanoseconds(at.0),
        "endTimeUnixNano": nanoseconds(at.0 + 1),
        "attributes": attributes,
    })
}

fn exchange_name(name: &str) -> &str {
    if name.is_empty() { "amq.default" } else { name }
}

fn text(key: &str, value: &str) -> Value {
    json!({"key": key, "value": {"stringValue": value}})
}

/// Builds an integer attribute. Protobuf's JSON mapping encodes 64-bit integers as strings.
fn number(key: &str, value: usize) -> Value {
    json!({"key": key, "value": {"intValue": value.to_string()}})
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::StatusCode;
    use parking_lot::Mutex;

    #[tokio::test]
    async fn only_temporary_failures_are_retried() {
        let statuses = Arc::new(Mutex::new([503, 200, 400, 429].into_iter()));
        let router = axum::Router::new().fallback(async move |headers: HeaderMap, body: String| {
            assert_eq!((&*body, headers["authorization"].as_bytes()), ("{}", &b"Basic dTpw"[..]));
            let status = StatusCode::from_u16(statuses.lock().next().unwrap()).unwrap();
            (status, [("retry-after", if status == 503 { "0" } else { "30" })])
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://u:p@{}/v1/traces", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, router).await });
        let exporter = Exporter::new(&Traces { url, ..Traces::default() }).unwrap().unwrap();
        exporter.post("{}").await.unwrap();
        assert_eq!(exporter.post("{}").await.unwrap_err().status, Some(StatusCode::BAD_REQUEST));

        let mut busy = post(&exporter.address, &HeaderMap::new(), "{}").await.unwrap_err();
        assert_eq!(retry_pause(&busy, 0), Some(Duration::from_secs(30)));
        assert_eq!(retry_pause(&busy, RETRY_PAUSES_MS.len()), None);
        busy.retry_after = Some(Duration::MAX);
        assert_eq!(retry_pause(&busy, 0), Some(RETRY_AFTER_MAX));
    }

    #[test]
    fn invalid_settings_are_rejected() {
        let set = |url: &str, header: &str| {
            let header = crate::config::Secret(header.to_owned());
            Exporter::new(&Traces { url: url.to_owned(), header, ..Traces::default() })
        };
        assert!(set("", "").is_ok_and(|none| none.is_none()));
        let exporter = set("http://127.0.0.1:4318/v1/traces", "api-key: a b").ok().flatten();
        assert_eq!(exporter.unwrap().headers["api-key"], "a b");
        assert!(matches!(set("localhost:4318", ""), Err(TracesError::Url(_))));
        assert!(matches!(set("http://127.0.0.1/", "secret"), Err(TracesError::Header)));
    }

    #[test]
    fn header_value_may_have_any_text_but_control_characters() {
        assert_eq!(header("x-team: Büro").unwrap().1, "Büro".as_bytes());
        assert!(header("x-team: a\nb").is_err());
    }
}
