//! Builds the description of a dropped message. Its texts are short strings, or are cut to that
//! length.

use leveret_engine::drops::DropCause;
use leveret_engine::view::{DropPublisher, DropSample, Properties};
use leveret_engine::{Record, Timestamp};

use crate::state::ConnectionHandle;

/// The largest headers that are kept, in bytes.
pub(super) const HEADER_BYTES_MAX: usize = 1024;

/// Describes a message. `publisher` has sent a batch to the place of the drop.
pub(super) fn describe(
    record: &Record<'_>,
    cause: DropCause,
    publisher: Option<&ConnectionHandle>,
    at: Timestamp,
) -> DropSample {
    let properties = Properties::new(record.properties());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    // A route test needs the headers to repeat the mistake.
    let headers =
        if is_unroutable(cause) { properties.headers().map(|it| it.as_bytes()) } else { None };
    // A batch also makes a queue drop the older messages of other publishers.
    let is_on_arrival =
        matches!(cause, DropCause::Unroutable | DropCause::Refused | DropCause::Duplicate);
    DropSample {
        at,
        exchange: text(record.exchange()),
        routing_key: text(record.routing_key()),
        message_id: properties.message_id().map(text),
        correlation_id: properties.correlation_id().map(text),
        user_id: properties.user_id().map(text),
        app_id: properties.app_id().map(text),
        headers: headers.filter(|bytes| bytes.len() <= HEADER_BYTES_MAX).map(<[u8]>::to_vec),
        body_bytes: record.body_len() as u64,
        publisher: if is_on_arrival { publisher.and_then(client_of) } else { None },
    }
}

/// Whether the message's own routing key or headers found no queue.
pub(super) fn is_unroutable(cause: DropCause) -> bool {
    matches!(cause, DropCause::Unroutable | DropCause::DelayedUnroutable)
}

/// Describes a connection. Returns `None` in its first turn.
pub(in crate::stats) fn client_of(handle: &ConnectionHandle) -> Option<DropPublisher> {
    let details = handle.details()?;
    let info = &details.connection;
    let cut = |text: &str| text[..text.floor_char_boundary(u8::MAX.into())].to_owned();
    Some(DropPublisher {
        connection: format!("{} -> {}", info.peer, handle.endpoints.local),
        name: info.user_provided_name.as_deref().map(cut),
        user: cut(&info.user),
    })
}
