//! `/connections`, `/channels` and `/consumers`. Users without the `monitoring` tag see only their
//! own.

use super::{Answer, App, no_content, stats};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use crate::list::ListQuery;
use crate::others::Asked;
use crate::samples::Subject;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use leveret_engine::ConnectionId;
use leveret_engine::view::{ChannelView, ConnectionView, ConsumerView, TlsView};
use serde_json::{Value, json};
use std::collections::HashMap;

/// The close reason sent to the client if the request gives none.
const CLOSE_REASON: &str = "Closed via management plugin";

/// The request header that carries a close reason.
const REASON_HEADER: &str = "x-reason";

/// The value of the TLS fields in lists, for a connection without TLS. A single connection has
/// empty strings instead.
const NO_TLS_IN_LISTS: Value = Value::Null;
/// The field that carries a connection's ID in responses between nodes.
const NUMBER: &str = "leveret_number";
/// The field that carries the client-provided connection name.
const GIVEN_NAME: &str = "user_provided_name";

fn name(connection: &ConnectionView) -> String {
    format!("{} -> {}", connection.peer, connection.local)
}

/// Splits a socket address into host (without IPv6 brackets) and port.
fn host_and_port(address: &str) -> (String, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    (host.trim_matches(['[', ']']).to_owned(), port.parse().unwrap_or(0))
}

/// Returns the short form of a connection that other objects embed.
pub(super) fn details(connection: &ConnectionView) -> Value {
    let (host, port) = host_and_port(&connection.peer);
    let mut details = json!({"name": name(connection), "peer_host": host, "peer_port": port});
    put_given_name(&mut details, connection);
    details
}

/// Inserts the client-provided connection name, if any. RabbitMQ includes it only in connection
/// lists.
fn put_given_name(details: &mut Value, connection: &ConnectionView) {
    if let Some(given) = &connection.user_provided_name {
        details[GIVEN_NAME] = json!(&**given);
    }
}

fn show(app: &App, connection: &ConnectionView, query: &ListQuery, without_tls: &Value) -> Value {
    let (peer_host, peer_port) = host_and_port(&connection.peer);
    let (host, port) = host_and_port(&connection.local);
    let mut value = json!({
        "name": name(connection),
        "node": app.node.name(),
        "vhost": &*connection.vhost,
        "user": &*connection.user,
        "user_who_performed_action": &*connection.user,
        "protocol": "AMQP 0-9-1",
        "auth_mechanism": connection.mechanism,
        "type": "network",
        "state": connection.state,
        "channels": connection.channels,
        "channel_max": connection.channel_max,
        "frame_max": connection.frame_max,
        "timeout": connection.heartbeat,
        "connected_at": connection.connected_at.0,
        "host": host,
        "port": port,
        "peer_host": peer_host,
        "peer_port": peer_port,
        "ssl": connection.tls.is_some(),
        "client_properties": json::table(&connection.client_properties),
        "recv_oct": connection.received_bytes,
        "send_oct": connection.sent_bytes,
        "recv_cnt": connection.received_frames,
        "send_cnt": connection.sent_packets,
        "send_pend": 0,
        "garbage_collection": {},
        "reductions": 0,
    });
    stats::put_bytes(app, &mut value, &Subject::Connection(connection.id), query);
    put_tls(&mut value, connection.tls.as_deref(), without_tls);
    put_given_name(&mut value, connection);
    value
}

/// Inserts the negotiated TLS parameters. Without TLS, each field is set to `without`.
fn put_tls(value: &mut Value, tls: Option<&TlsView>, without: &Value) {
    let text = |of: fn(&TlsView) -> Option<&str>| match tls {
        Some(tls) => json!(of(tls).unwrap_or_default()),
        None => without.clone(),
    };
    value["ssl_protocol"] = text(|tls| Some(&tls.protocol));
    value["ssl_key_exchange"] = text(|_| None);
    value["ssl_cipher"] = text(|tls| Some(&tls.cipher));
    value["ssl_hash"] = text(|_| None);
    value["peer_cert_subject"] = text(|tls| tls.peer_cert_subject.as_deref());
    value["peer_cert_issuer"] = text(|tls| tls.peer_cert_issuer.as_deref());
    value["peer_cert_validity"] = text(|tls| tls.peer_cert_validity.as_deref());
    value["peer_cert_serial_number"] = text(|_| None);
}

/// Returns the local connections that the caller may see, oldest first.
// rabbitmq: only connections that have opened a vhost are listed
fn visible(app: &App, caller: &Caller) -> Vec<ConnectionView> {
    let mut connections = app.registry.connections();
    let is_seen = |of: &ConnectionView| caller.is_monitor() || of.user == *caller.name();
    connections.retain(|connection| !connection.vhost.is_empty() && is_seen(connection));
    connections.sort_by_key(|connection| connection.id);
    connections
}

pub(super) async fn list(
    State(app): State<App>,
    asked: Asked,
    caller: Caller,
    query: ListQuery,
) -> Answer {
    let others = app.others(&caller, &asked.with_query(query.of_part())).await;
    let all = visible(&app, &caller);
    query.reply_with(all.iter().map(|c| show_part(&app, c, &asked, &query)).collect(), others)
}

/// Returns a connection as a list item. A response to a peer also carries the connection ID.
fn show_part(app: &App, connection: &ConnectionView, asked: &Asked, query: &ListQuery) -> Value {
    let mut value = show(app, connection, query, &NO_TLS_IN_LISTS);
    if asked.own {
        value[NUMBER] = json!(connection.id.0);
    }
    value
}

pub(super) async fn list_in(
    State(app): State<App>,
    Path(vhost): Path<String>,
    asked: Asked,
    caller: Caller,
    query: ListQuery,
) -> Answer {
    app.look(&caller, &vhost, |_| ())?;
    let others = app.others(&caller, &asked.with_query(query.of_part())).await;
    let connections = visible(&app, &caller);
    let inside = connections.iter().filter(|connection| *connection.vhost == *vhost);
    query.reply_with(inside.map(|c| show(&app, c, &query, &NO_TLS_IN_LISTS)).collect(), others)
}

/// Returns whether the named connection is on this node.
fn is_here(app: &App, wanted: &str) -> bool {
    app.registry.connections().iter().any(|connection| name(connection) == wanted)
}

fn find(app: &App, caller: &Caller, wanted: &str) -> Result<ConnectionView, ApiError> {
    let connection = app.registry.connections().into_iter().find(|c| name(c) == wanted);
    let connection = connection.ok_or_else(ApiError::not_found)?;
    if caller.is_monitor() || connection.user == *caller.name() {
        return Ok(connection);
    }
    Err(ApiError::not_allowed("User not authorised to access object"))
}

pub(super) async fn one(
    State(app): State<App>,
    Path(name): Path<String>,
    asked: Asked,
    caller: Caller,
    query: ListQuery,
) -> Answer {
    if !is_here(&app, &name)
        && let Some(told) = app.elsewhere(&caller, &asked).await
    {
        return Ok(told);
    }
    let connection = find(&app, &caller, &name)?;
    query.reply_one(&show(&app, &connection, &query, &json!("")))
}

/// Fails for every connection, because only AMQP 1.0 has sessions.
pub(super) async fn sessions(
    State(app): State<App>,
    Path(name): Path<String>,
    asked: Asked,
    caller: Caller,
) -> Answer {
    if !is_here(&app, &name)
        && let Some(told) = app.elsewhere(&caller, &asked).await
    {
        return Ok(told);
    }
    find(&app, &caller, &name)?;
    Err(ApiError::bad_request("connection does not use AMQP 1.0"))
}

fn reason(headers: &HeaderMap) -> &str {
    headers.get(REASON_HEADER).and_then(|value| value.to_str().ok()).unwrap_or(CLOSE_REASON)
}

/// Checks that the caller is `user` or an administrator, as closing a connection requires.
fn may_close(caller: &Caller, user: &str) -> Result<(), ApiError> {
    if **caller.name() == *user { Ok(()) } else { caller.administrator() }
}

pub(super) async fn close(
    State(app): State<App>,
    Path(name): Path<String>,
    headers: HeaderMap,
    asked: Asked,
    caller: Caller,
) -> Answer {
    if !is_here(&app, &name)
        && let Some(told) = app.elsewhere(&caller, &asked).await
    {
        return Ok(told);
    }
    let connection = find(&app, &caller, &name)?;
    may_close(&caller, &connection.user)?;
    if app.propose.close_connection(connection.id, reason(&headers)) {
        return no_content();
    }
    Err(ApiError::not_found())
}

pub(super) async fn of_user(
    State(app): State<App>,
    Path(user): Path<String>,
    asked: Asked,
    caller: Caller,
    query: ListQuery,
) -> Answer {
    if !caller.is_monitor() {
        may_close(&caller, &user)?;
    }
    let others = app.others(&caller, &asked.with_query(query.of_part())).await;
    let connections = visible(&app, &caller);
    let own = connections.iter().filter(|connection| *connection.user == *user);
    query.reply_with(own.map(|c| show(&app, c, &query, &NO_TLS_IN_LISTS)).collect(), others)
}

pub(super) async fn close_of_user(
    State(app): State<App>,
    Path(user): Path<String>,
    headers: HeaderMap,
    asked: Asked,
    caller: Caller,
) -> Answer {
    may_close(&caller, &user)?;
    // Each peer closes its own connections of this user; the responses are not needed.
    app.elsewhere(&caller, &asked).await;
    for connection in app.registry.connections() {
        if *connection.user == *user {
            // A connection that has closed in the meantime is not an error.
            app.propose.close_connection(connection.id, reason(&headers));
        }
    }
    no_content()
}

/// Returns a channel's name: the connection name followed by the channel number.
fn channel_name(connection: &ConnectionView, number: u16) -> String {
    format!("{} ({number})", name(connection))
}

fn show_channel(
    app: &App,
    connection: &ConnectionView,
    channel: &ChannelView,
    query: &ListQuery,
) -> Value {
    let mut value = json!({
        "name": channel_name(connection, channel.key.number),
        "number": channel.key.number,
        "node": app.node.name(),
        "vhost": &*connection.vhost,
        "user": &*connection.user,
        "user_who_performed_action": &*connection.user,
        "connection_details": details(connection),
        "state": "running",
        "pending_raft_commands": 0,
        "cached_segments": 0,
        "garbage_collection": {},
        "reductions": 0,
        "reductions_details": {"rate": 0.0},
        "transactional": channel.transactional,
        "confirm": channel.confirm,
        "consumer_count": channel.consumers,
        "messages_unacknowledged": channel.unacked,
        "messages_unconfirmed": channel.unconfirmed,
        "messages_uncommitted": channel.uncommitted,
        "acks_uncommitted": channel.uncommitted_acks,
        "prefetch_count": channel.prefetch,
        "global_prefetch_count": channel.global_prefetch,
    });
    let subject = &Subject::Channel(channel.key);
    let messages = stats::of_messages(app, subject, &channel.stats, query);
    stats::put_idle(app, &mut value, subject);
    stats::put(&mut value, messages);
    value
}

/// Returns the channels of these connections, ordered by connection and channel number.
fn channels_on(app: &App, connections: &[ConnectionView], query: &ListQuery) -> Vec<Value> {
    let by_id: HashMap<ConnectionId, &ConnectionView> =
        connections.iter().map(|connection| (connection.id, connection)).collect();
    let mut channels = app.registry.channels();
    channels.sort_by_key(|channel| channel.key);
    let shown = channels.iter().filter_map(|channel| {
        by_id
            .get(&channel.key.connection)
            .map(|connection| show_channel(app, connection, channel, query))
    });
    shown.collect()
}

pub(super) async fn channels(
    State(app): State<App>,
    asked: Asked,
    caller: Caller,
    query: ListQuery,
) -> Answer {
    let others = app.others(&caller, &asked.with_query(query.of_part())).await;
    query.reply_with(channels_on(&app, &visible(&app, &caller), &query), others)
}

pub(super) async fn channels_in(
    State(app): State<App>,
    Path(vhost): Path<String>,
    asked: Asked,
    caller: Caller,
    query: ListQuery,
) -> Answer {
    app.look(&caller, &vhost, |_| ())?;
    let others = app.others(&caller, &asked.with_query(query.of_part())).await;
    let mut connections = visible(&app, &caller);
    connections.retain(|connection| *connection.vhost == *vhost);
    query.reply_with(channels_on(&app, &connections, &query), others)
}

pub(super) async fn channels_of(
    State(app): State<App>,
    Path(name): Path<String>,
    asked: Asked,
    caller: Caller,
    query: ListQuery,
) -> Answer {
    if !is_here(&app, &name)
        && let Some(told) = app.elsewhere(&caller, &asked).await
    {
        return Ok(told);
    }
    let connection = find(&app, &caller, &name)?;
    query.reply(channels_on(&app, &[connection], &query))
}

pub(super) async fn channel(
    State(app): State<App>,
    Path(wanted): Path<String>,
    asked: Asked,
    caller: Caller,
    query: ListQuery,
) -> Answer {
    let (connection, _) = wanted.rsplit_once(" (").ok_or_else(ApiError::not_found)?;
    if !is_here(&app, connection)
        && let Some(told) = app.elsewhere(&caller, &asked).await
    {
        return Ok(told);
    }
    let connection = find(&app, &caller, connection)?;
    let all = channels_on(&app, std::slice::from_ref(&connection), &query);
    let mut value = all
        .into_iter()
        .find(|channel| channel["name"] == *wanted)
        .ok_or_else(ApiError::not_found)?;
    let number = value["number"].clone();
    // rabbitmq: per-exchange and per-queue statistics exist only in rates_mode `detailed`
    for key in ["publishes", "deliveries"] {
        value[key] = json!([]);
    }
    value["consumer_details"] = show_consumers(&app, |consumer| {
        consumer.channel.connection == connection.id && number == consumer.channel.number
    })
    .into();
    query.reply_one(&value)
}

/// Returns the consumers of local queues that match `keep`.
pub(super) fn show_consumers(app: &App, keep: impl Fn(&ConsumerView) -> bool) -> Vec<Value> {
    let mut consumers = app.registry.consumers();
    consumers.retain(|consumer| keep(consumer));
    consumers.sort_by_key(|consumer| consumer.id);
    let connections: HashMap<ConnectionId, ConnectionView> =
        app.registry.connections().into_iter().map(|c| (c.id, c)).collect();
    consumers
        .iter()
        .map(|consumer| show_consumer(app, consumer, connections.get(&consumer.channel.connection)))
        .collect()
}

fn show_consumer(app: &App, consumer: &ConsumerView, connection: Option<&ConnectionView>) -> Value {
    let number = consumer.channel.number;
    let channel_details = connection.map_or_else(
        // The connection is on another node.
        || json!({"number": number, "user": &*consumer.user, NUMBER: consumer.channel.connection.0}),
        |connection| {
            let (host, port) = host_and_port(&connection.peer);
            let mut details = json!({
                "name": channel_name(connection, number),
                "number": number,
                "node": app.node.name(),
                "connection_name": name(connection),
                "peer_host": host,
                "peer_port": port,
                "user": &*connection.user,
            });
            put_given_name(&mut details, connection);
            details
        },
    );
    json!({
        "consumer_tag": &*consumer.tag,
        "ack_required": !consumer.no_ack,
        "active": consumer.active,
        "activity_status": activity(consumer),
        "exclusive": consumer.exclusive,
        "prefetch_count": consumer.prefetch,
        "consumer_timeout": consumer.timeout_ms,
        "arguments": json::table(&consumer.arguments),
        "queue": {"name": &*consumer.queue_name, "vhost": &*consumer.vhost},
        "channel_details": channel_details,
    })
}

fn activity(consumer: &ConsumerView) -> &'static str {
    let blocked = consumer.prefetch > 0 && consumer.unacked >= u32::from(consumer.prefetch);
    match (consumer.active, blocked) {
        (false, _) => "waiting",
        (true, _) if consumer.alone => "single_active",
        (true, true) => "blocked",
        (true, false) => "up",
    }
}

/// Fills in the connection details of consumers that are connected to a node other than their
/// queue's leader.
pub(super) async fn complete(app: &App, caller: &Caller, asked: &Asked, consumers: &mut [Value]) {
    let is_open = |consumer: &Value| consumer["channel_details"].get(NUMBER).is_some();
    if asked.own || !consumers.iter().any(is_open) {
        return;
    }
    let query = ListQuery::default();
    let mut known = HashMap::new();
    let others = app.others(caller, &asked.at("/api/connections")).await.parts.into_iter();
    let own = visible(app, caller).into_iter().map(|connection| {
        let mut shown = show(app, &connection, &query, &NO_TLS_IN_LISTS);
        shown[NUMBER] = json!(connection.id.0);
        shown
    });
    for part in others.chain([own.collect()]) {
        if let Value::Array(connections) = part {
            known.extend(connections.into_iter().filter_map(|c| Some((c[NUMBER].as_u64()?, c))));
        }
    }
    for consumer in consumers {
        let details = &mut consumer["channel_details"];
        let Some(number) = details.as_object_mut().and_then(|all| all.remove(NUMBER)) else {
            continue;
        };
        let Some(connection) = number.as_u64().and_then(|number| known.get(&number)) else {
            continue;
        };
        let name = connection["name"].as_str().unwrap_or_default();
        details["name"] = json!(format!("{name} ({})", details["number"]));
        details["connection_name"] = json!(name);
        for key in ["node", "peer_host", "peer_port"] {
            details[key] = connection[key].clone();
        }
        if let Some(given) = connection.get(GIVEN_NAME) {
            details[GIVEN_NAME] = given.clone();
        }
    }
}

/// Lists the consumers of the queues on all nodes.
async fn reply_consumers(
    app: &App,
    caller: &Caller,
    (asked, query): (&Asked, &ListQuery),
    keep: impl Fn(&ConsumerView) -> bool,
) -> Answer {
    // Fetch each peer's full list, because connection details must be filled in before sorting.
    let mut others = app.others(caller, &asked.with_query(String::new())).await;
    let mut all = show_consumers(app, keep);
    for part in std::mem::take(&mut others.parts) {
        if let Value::Array(consumers) = part {
            all.extend(consumers);
        }
    }
    complete(app, caller, asked, &mut all).await;
    query.reply_with(all, others)
}

pub(super) async fn consumers(
    State(app): State<App>,
    asked: Asked,
    caller: Caller,
    query: ListQuery,
) -> Answer {
    let own = caller.name().clone();
    let everything = caller.is_monitor();
    let keep = |consumer: &ConsumerView| everything || consumer.user == own;
    reply_consumers(&app, &caller, (&asked, &query), keep).await
}

pub(super) async fn consumers_in(
    State(app): State<App>,
    Path(vhost): Path<String>,
    asked: Asked,
    caller: Caller,
    query: ListQuery,
) -> Answer {
    app.read(|topology| caller.look_at(topology, &vhost))?;
    let own = caller.name().clone();
    let everything = caller.is_monitor();
    let keep =
        |consumer: &ConsumerView| *consumer.vhost == *vhost && (everything || consumer.user == own);
    reply_consumers(&app, &caller, (&asked, &query), keep).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_come_apart_in_both_families() {
        assert_eq!(host_and_port("127.0.0.1:5555"), ("127.0.0.1".to_owned(), 5555));
        assert_eq!(host_and_port("[::1]:5672"), ("::1".to_owned(), 5672));
        assert_eq!(host_and_port("?"), ("?".to_owned(), 0));
    }
}
