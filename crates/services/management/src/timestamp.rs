//! Formats the broker's timestamps for responses.

use leveret_model::Timestamp;

/// Formats a timestamp as `2026-12-01T14:03:42.123+00:00`.
pub(crate) fn rfc3339(at: Timestamp) -> String {
    leveret_api::format_unix_ms(at.0)
}

/// Formats a timestamp as RabbitMQ does in the status of a link: `2026-12-01 4:03:42`, in UTC.
pub(crate) fn date_and_time(at: Timestamp) -> String {
    leveret_api::format_link_time(at.0)
}
