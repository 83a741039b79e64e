//! The broker's part of distributed traces: what happened to their messages, posted every second as OTLP in JSON. What is
//! not taken is left out, since a trace with a gap is better than a broker that keeps what nobody takes.
// opentelemetry: OTLP/HTTP; semantic conventions for RabbitMQ

use crate::config::Traces;
use crate::net::http_client::{Address, AddressError};
use crate::startup::random;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Method, Request};
use leveret_engine::TraceShare;
use leveret_node::{Node, Span, Spans, Step};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use tracing::{info, warn};

/// How often spans are posted.
const EVERY: Duration = Duration::from_secs(1);

/// How long one post may take.
const POST_TIME_MAX: Duration = Duration::from_secs(10);

/// Spans in one post, as OpenTelemetry's own exporters send them; about 300 KB.
const POST_SPANS_MAX: usize = 512;

/// Bytes that are read of an answer; what is in it is not looked at.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

/// Neither end of a message's way. As producer or consumer the broker would hide the edge between both in drawings of
/// services.
const SPAN_KIND_INTERNAL: u8 = 1;

/// Why spans cannot be posted at all.
#[derive(Debug, thiserror::Error)]
pub enum TracesError {
    /// The address.
    #[error("traces.url: {0}")]
    Url(#[from] AddressError),
    /// The header.
    #[error("traces.header: it is NAME: VALUE")]
    Header,
}

/// Where spans are posted.
pub(crate) struct Exporter {
    address: Address,
    header: Option<(HeaderName, HeaderValue)>,
    share: TraceShare,
}

impl Exporter {
    /// `None` if none is configured.
    pub(crate) fn of(config: &Traces) -> Result<Option<Self>, TracesError> {
        if config.url.is_empty() {
            return Ok(None);
        }
        let address = Address::of(&config.url, &config.cacertfile, "traces.cacertfile")?;
        let header = Some(&*config.header.0).filter(|text| !text.is_empty()).map(header);
        Ok(Some(Self {
            address,
            header: header.transpose()?,
            share: TraceShare::new(config.share),
        }))
    }

    async fn post(&self, spans: &[Span], node: &str) -> Result<(), String> {
        let mut request =
            Request::builder().method(Method::POST).header(CONTENT_TYPE, "application/json");
        if let Some((name, value)) = &self.header {
            request = request.header(name, value);
        }
        let sent = self.address.send(request, body(spans, node).to_string(), ANSWER_BYTES_MAX);
        let answer = tokio::time::timeout(POST_TIME_MAX, sent).await;
        let (status, _) = answer.map_err(|_| "it takes too long")??;
        if status.is_success() { Ok(()) } else { Err(format!("it answered {status}")) }
    }
}

fn header(text: &str) -> Result<(HeaderName, HeaderValue), TracesError> {
    let (name, value) = text.split_once(':').ok_or(TracesError::Header)?;
    let name = name.trim().parse().map_err(|_| TracesError::Header)?;
    let mut value: HeaderValue = value.trim().parse().map_err(|_| TracesError::Header)?;
    value.set_sensitive(true);
    Ok((name, value))
}

/// Posts what happens to messages of traces. Runs until it is dropped.
pub(crate) async fn run(exporter: Exporter, node: Arc<Node>, name: String) {
    node.follow_traces(exporter.share);
    let mut interval = tokio::time::interval(EVERY);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut works = true;
    loop {
        interval.tick().await;
        let Spans { spans, dropped } = node.take_spans();
        if dropped > 0 {
            warn!(dropped, "more spans than are kept (traces.share)");
        }
        for some in spans.chunks(POST_SPANS_MAX) {
            let posted = exporter.post(some, &name).await;
            match &posted {
                Ok(()) if !works => info!(url = %exporter.address.uri, "spans are taken again"),
                Err(reason) if works => {
                    warn!(url = %exporter.address.uri, %reason, "spans are not taken and left out");
                }
                _ => {}
            }
            works = posted.is_ok();
        }
    }
}

/// An `ExportTraceServiceRequest`.
fn body(spans: &[Span], node: &str) -> Value {
    let version = env!("CARGO_PKG_VERSION");
    let resource = [
        text("service.name", "leveret"),
        text("service.version", version),
        text("service.instance.id", node),
    ];
    let spans: Vec<Value> =
        spans.iter().map(|span| show(span, u64::from_ne_bytes(random()))).collect();
    json!({"resourceSpans": [{
        "resource": {"attributes": resource},
        "scopeSpans": [{"scope": {"name": "leveret", "version": version}, "spans": spans}],
    }]})
}

fn show(span: &Span, id: u64) -> Value {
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
    // The clock has milliseconds: a span is the one in which it happened.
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

/// Numbers of 64 bits are texts in protobuf's JSON.
fn number(key: &str, value: usize) -> Value {
    json!({"key": key, "value": {"intValue": value.to_string()}})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_cannot_work_are_named() {
        let set = |url: &str, header: &str| {
            let header = crate::config::Secret(header.to_owned());
            Exporter::of(&Traces { url: url.to_owned(), header, ..Traces::default() })
        };
        assert!(set("", "").is_ok_and(|none| none.is_none()));
        let exporter = set("http://127.0.0.1:4318/v1/traces", "api-key: a b").ok().flatten();
        let (name, value) = exporter.and_then(|exporter| exporter.header).unwrap();
        assert_eq!((name.as_str(), value.as_bytes()), ("api-key", &b"a b"[..]));
        assert!(matches!(set("localhost:4318", ""), Err(TracesError::Url(_))));
        assert!(matches!(set("http://127.0.0.1/", "secret"), Err(TracesError::Header)));
    }
}
