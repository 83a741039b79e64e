//! The lines of RabbitMQ's log that Testcontainers and start scripts wait for.
//!
//! They bypass the log, because it has a level and goes to standard error, which some of those
//! tools do not read. Each appears once per start, because others count them.

use crate::config::LogFormat;
use crate::startup::{Protocol, ServerInfo};
use serde_json::json;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

/// Returns the lines for a broker whose listeners are open.
// rabbitmq: tcp_listener and the end of the boot
pub(super) fn text(info: &ServerInfo, format: LogFormat) -> String {
    let listeners = info.listeners.iter().filter_map(|(protocol, address)| match protocol {
        Protocol::Amqp => Some(format!("started TCP listener on {address}")),
        Protocol::Amqps => Some(format!("started TLS (SSL) listener on {address}")),
        Protocol::Http | Protocol::Https | Protocol::Prometheus | Protocol::PrometheusTls => None,
    });
    let messages = listeners.chain(["Server startup complete".to_owned()]);
    let lines = messages.map(|message| match format {
        LogFormat::Plain => message,
        LogFormat::Json => as_log_event(&message),
    });
    lines.map(|line| line + "\n").collect()
}

/// Returns a JSON object with the fields of the log's events.
fn as_log_event(message: &str) -> String {
    let mut timestamp = String::new();
    // Writing into a String cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut timestamp));
    json!({"timestamp": timestamp, "level": "INFO", "message": message, "target": module_path!()})
        .to_string()
}
