//! The sessions and links of an AMQP 1.0 connection, as `/connections/NAME/sessions` shows them.

use super::messages::amqp10::text;
use super::{ApiResult, App, reply};
use crate::error::ApiError;
use leveret_api::{Amqp10Session, IncomingLink, LinkFilter, OutgoingLink};
use leveret_model::ConnectionId;
use leveret_model::view::sessions::{IncomingLinkView, LinkState, OutgoingLinkView, SessionView};
use serde_json::Value;

/// Returns the container id of a local connection, if it uses AMQP 1.0.
pub(super) fn container_id(app: &App, connection: ConnectionId) -> Option<String> {
    app.admin.container_id(connection).as_deref().map(str::to_owned)
}

/// Returns the number by which the client of a local connection knows a channel or session.
pub(super) fn channel_number(app: &App, connection: ConnectionId, key_number: u16) -> u16 {
    // The keys of sessions count from 1, and their channels from 0.
    key_number.saturating_sub(container_id(app, connection).is_some().into())
}

/// Lists the sessions of a local connection that the caller may see.
pub(super) async fn list(app: &App, connection: ConnectionId) -> ApiResult {
    if app.admin.container_id(connection).is_none() {
        return Err(ApiError::bad_request("connection does not use AMQP 1.0"));
    }
    match app.admin.sessions(connection).await {
        Some(all) => reply(all.into_iter().map(to_api).collect::<Vec<_>>()),
        None if app.admin.container_id(connection).is_none() => Err(ApiError::not_found()),
        None => Err(ApiError::unavailable("the connection did not answer in time; try again")),
    }
}

fn to_api(session: SessionView) -> Amqp10Session {
    Amqp10Session {
        channel_number: session.channel,
        handle_max: session.handle_max,
        next_incoming_id: session.next_incoming_id,
        incoming_window: session.incoming_window,
        next_outgoing_id: session.next_outgoing_id,
        remote_incoming_window: session.remote_incoming_window,
        remote_outgoing_window: session.remote_outgoing_window,
        outgoing_unsettled_deliveries: session.n_unsettled,
        incoming_links: session.incoming.into_iter().map(incoming).collect(),
        outgoing_links: session.outgoing.into_iter().map(outgoing).collect(),
    }
}

fn incoming(
    IncomingLinkView { link, settle_mode, n_unconfirmed }: IncomingLinkView,
) -> IncomingLink {
    IncomingLink {
        max_message_size: size(&link),
        handle: link.handle,
        link_name: link.name,
        snd_settle_mode: settle_mode.to_owned(),
        target_address: link.address,
        delivery_count: link.delivery_count,
        credit: link.credit,
        unconfirmed_messages: n_unconfirmed,
    }
}

fn outgoing(view: OutgoingLinkView) -> OutgoingLink {
    OutgoingLink {
        max_message_size: size(&view.link),
        handle: view.link.handle,
        link_name: view.link.name,
        source_address: view.link.address,
        queue_name: view.queue.as_deref().unwrap_or_default().to_owned(),
        send_settled: view.is_presettled,
        filter: filters(&view.filters),
        delivery_count: view.link.delivery_count,
        credit: view.link.credit,
        consumer_timeout: view.is_timed_out,
    }
}

fn size(link: &LinkState) -> Value {
    link.message_bytes_max.map_or_else(|| "unlimited".into(), Value::from)
}

fn filters(encoded: &[u8]) -> Vec<LinkFilter> {
    // A value that is nested too deeply for the parser stays text.
    let json = |value: leveret_amqp10::Value<'_>| {
        let text = value.to_string();
        serde_json::from_str(&text).unwrap_or(Value::String(text))
    };
    let map = leveret_amqp10::Value::decode(encoded).ok().and_then(leveret_amqp10::Value::as_map);
    let all = map.unwrap_or_default().iter().map(|(name, value)| LinkFilter {
        name: text(name),
        descriptor: value.as_described().map_or(Value::Null, |it| json(it.descriptor())),
        value: json(value.undescribed()),
    });
    all.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn filters_have_their_name_descriptor_and_value() {
        let encoded = b"\xc1\x10\x04\xa3\x01a\x00\x53\x09\xa1\x01x\xa3\x01b\xa1\x01y";
        let expected = json!([
            {"name": "a", "descriptor": 9, "value": "x"},
            {"name": "b", "descriptor": null, "value": "y"},
        ]);
        assert_eq!(leveret_api::to_json(&filters(encoded)), expected);
        assert_eq!(filters(&[]), []);
    }
}
