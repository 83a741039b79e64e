//! Adapts [`TextEncoder`] to the three cases in which RabbitMQ's output differs from the library's.
//!
//! - RabbitMQ declares a family even when it has no series. The encoder rejects such a family.
//! - RabbitMQ exports a few metrics as `untyped`. The encoder panics on that type.
//! - RabbitMQ's dashboards compare the `le` label of message sizes as a string, in Erlang's float
//!   notation (`1e+06`). The encoder writes `1000000`.

use prometheus::TextEncoder;
use prometheus::proto::{self, MetricFamily, MetricType};

/// The upper bounds of the message size buckets in bytes, each with RabbitMQ's `le` label.
pub(super) const MESSAGE_SIZE_BOUNDS: [(f64, &str); 8] = [
    (1e2, "100.0"),
    (1e3, "1000.0"),
    (1e4, "10000.0"),
    (1e5, "100000.0"),
    (1e6, "1e+06"),
    (1e7, "1e+07"),
    (5e7, "5e+07"),
    (1e8, "1e+08"),
];

const MESSAGE_SIZE: &str = "rabbitmq_message_size_bytes";

/// Appends `family` to `text` in the Prometheus text format.
///
/// The series of an untyped family must hold their values as gauges.
pub(super) fn encode(mut family: MetricFamily, text: &mut String) -> prometheus::Result<()> {
    let is_empty = family.get_metric().is_empty();
    let is_untyped = family.get_field_type() == MetricType::UNTYPED;
    let is_message_size = family.name() == MESSAGE_SIZE;
    if !(is_empty || is_untyped || is_message_size) {
        return TextEncoder::new().encode_utf8(&[family], text);
    }

    if is_empty {
        // A placeholder series, which is dropped again below.
        family.set_metric(vec![proto::Metric::default()]);
    }
    if is_untyped {
        family.set_field_type(MetricType::GAUGE);
    }
    let type_line = format!("# TYPE {} ", family.name());
    let mut encoded = TextEncoder::new().encode_to_string(&[family])?;
    if is_empty {
        encoded = encoded.split_inclusive('\n').filter(|line| line.starts_with('#')).collect();
    }
    if is_untyped {
        encoded = encoded.replacen(&format!("{type_line}gauge"), &format!("{type_line}untyped"), 1);
    }
    if is_message_size {
        for (bound, label) in MESSAGE_SIZE_BOUNDS {
            encoded = encoded.replace(&format!("le=\"{bound}\""), &format!("le=\"{label}\""));
        }
    }
    text.push_str(&encoded);
    Ok(())
}
