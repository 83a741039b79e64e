//! Exports the broker's spans of distributed traces every second as OTLP/HTTP JSON. Spans that the
//! collector does not accept are dropped, because a gap in a trace is better than unbounded
//! buffering.
// opentelemetry: OTLP/HTTP; semantic conventions for RabbitMQ

use crate::config::Traces;
use crate::net::http_client::{Address, AddressError};
use crate::startup::random;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Method, Request};
use leveret_engine::TraceSampler;
use leveret_node::{Node, Span, Spans, Step};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use tracing::{info, warn};

/// The export interval.
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout of one export request.
const POST_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of spans per request, as in OpenTelemetry's own exporters; about 300 kB.
const POST_SPANS_MAX: usize = 512;

/// The size limit of a response in bytes. Its body is ignored.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// The span kind `INTERNAL`. With `PRODUCER` or `CONSUMER`, service graphs would hide the edge
/// between the publishing and consuming services.
const SPAN_KIND_INTERNAL: u8 = 1;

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
    header: Option<(HeaderName, HeaderValue)>,
    share: TraceSampler,
}

impl Exporter {
    /// Returns `None` if `traces.url` is not set.
    pub(crate) fn new(config: &Traces) -> Result<Option<Self>, TracesError> {
        if config.url.is_empty() {
            return Ok(None);
        }
        let address = Address::parse(&config.url, &config.cacertfile, "traces.cacertfile")?;
        let header = Some(&*config.header.0).filter(|text| !text.is_empty()).map(header);
        Ok(Some(Self {
            address,
            header: header.transpose()?,
            share: TraceSampler::new(config.share),
        }))
    }

    async fn post(&self, spans: &[Span], node: &str) -> Result<(), String> {
        let mut request =
            Request::builder().method(Method::POST).header(CONTENT_TYPE, "application/json");
        if let Some((name, value)) = &self.header {
            request = request.header(name, value);
        }
        let sent = self.address.send(request, body(spans, node).to_string(), RESPONSE_BYTES_MAX);
        let response = tokio::time::timeout(POST_TIMEOUT, sent).await;
        let (status, _) = response.map_err(|_| "timed out")??;
        if status.is_success() { Ok(()) } else { Err(format!("HTTP status {status}")) }
    }
}

fn header(text: &str) -> Result<(HeaderName, HeaderValue), TracesError> {
    let (name, value) = text.split_once(':').ok_or(TracesError::Header)?;
    let name = name.trim().parse().map_err(|_| TracesError::Header)?;
    let mut value: HeaderValue = value.trim().parse().map_err(|_| TracesError::Header)?;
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
        let Spans { spans, dropped } = node.take_spans();
        if dropped > 0 {
            warn!(dropped, "span buffer overflowed; lower traces.sample_ratio");
        }
        for batch in spans.chunks(POST_SPANS_MAX) {
            let posted = exporter.post(batch, &name).await;
            match &posted {
                Ok(()) if !is_healthy => {
                    info!(url = %exporter.address.uri, "span export recovered")
                }
                Err(reason) if is_healthy => {
                    warn!(url = %exporter.address.uri, %reason, "span export failed; dropping spans");
                }
                _ => {}
            }
            is_healthy = posted.is_ok();
        }
    }
}

/// Builds an `ExportTraceServiceRequest`.
fn body(spans: &[Span], node: &str) -> Value {
    let version = env!("CARGO_PKG_VERSION");
    let resource = [
        text("service.name", "leveret"),
        text("service.version", version),
        text("service.instance.id", node),
    ];
    let spans: Vec<Value> =
        spans.iter().map(|span| span_json(span, u64::from_ne_bytes(random()))).collect();
    json!({"resourceSpans": [{
        "resource": {"attributes": resource},
        "scopeSpans": [{"scope": {"name": "leveret", "version": version}, "spans": spans}],
    }]})
}

fn span_json(span: &Span, id: u64) -> Value {
    let mut attributes = vec![
        text("messaging.system", "rabbitmq"),
        text("messaging.rabbitmq.destination.routing_key", &span.routing_key),
        text("leveret.vhost", &span.vhost),
        text("leveret.exchange", &span.exchange),
        number("messaging.message.body.size", span.body_bytes),
    ];
    let (operation, destination) = match &span.step {
        Step::Published { queues } => {
            attributes.push(number("leveret.queues", *queues));
            ("publish", if span.exchange.is_empty() { "amq.default" } else { &span.exchange })
        }
        Step::Delivered { queue, redelivered } => {
            let value = json!({"boolValue": redelivered});
            attributes.push(json!({"key": "leveret.redelivered", "value": value}));
            ("deliver", &**queue)
        }
    };
    attributes.push(text("messaging.operation.name", operation));
    attributes.push(text("messaging.destination.name", destination));
    // The clock has millisecond resolution, so a span covers the millisecond of its event.
    let nanoseconds = |ms: u64| format!("{ms}000000");
    json!({
        "traceId": format!("{:032x}", span.context.trace),
        "spanId": format!("{id:016x}"),
        "parentSpanId": format!("{:016x}", span.context.parent),
        "name": format!("{operation} {destination}"),
        "kind": SPAN_KIND_INTERNAL,
        "startTimeUnixNano": nanoseconds(span.at.0),
        "endTimeUnixNano": nanoseconds(span.at.0 + 1),
        "attributes": attributes,
    })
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

    #[test]
    fn invalid_settings_are_rejected() {
        let set = |url: &str, header: &str| {
            let header = crate::config::Secret(header.to_owned());
            Exporter::new(&Traces { url: url.to_owned(), header, ..Traces::default() })
        };
        assert!(set("", "").is_ok_and(|none| none.is_none()));
        let exporter = set("http://127.0.0.1:4318/v1/traces", "api-key: a b").ok().flatten();
        let (name, value) = exporter.and_then(|exporter| exporter.header).unwrap();
        assert_eq!((name.as_str(), value.as_bytes()), ("api-key", &b"a b"[..]));
        assert!(matches!(set("localhost:4318", ""), Err(TracesError::Url(_))));
        assert!(matches!(set("http://127.0.0.1/", "secret"), Err(TracesError::Header)));
    }
}
