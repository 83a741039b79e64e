//! `/connections`, `/channels` and `/consumers`. Users without the `monitoring` tag see only their
//! own.

use super::{ApiResult, App, no_content, stats};
use crate::aggregate::ApiRequest;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use crate::list::ListQuery;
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
const CONNECTION_ID: &str = "leveret_number";
/// The field that carries the client-provided connection name.
const CLIENT_NAME: &str = "user_provided_name";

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
    insert_client_name(&mut details, connection);
    details
}

/// Inserts the client-provided connection name, if any. RabbitMQ includes it only in connection
/// lists.
fn insert_client_name(details: &mut Value, connection: &ConnectionView) {
    if let Some(given) = &connection.user_provided_name {
        details[CLIENT_NAME] = json!(&**given);
    }
}

fn to_json(
    app: &App,
    connection: &ConnectionView,
    query: &ListQuery,
    without_tls: &Value,
) -> Value {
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
    stats::insert_byte_details(app, &mut value, &Subject::Connection(connection.id), query);
    insert_tls(&mut value, connection.tls.as_deref(), without_tls);
    insert_client_name(&mut value, connection);
    value
}

/// Inserts the negotiated TLS parameters. Without TLS, each field is set to `without`.
fn insert_tls(value: &mut Value, tls: Option<&TlsView>, without: &Value) {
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
    request: ApiRequest,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    let peers = app.gather(&caller, &request.with_query(query.peer_query())).await;
    let all = visible(&app, &caller);
    query.reply_with(all.iter().map(|c| list_item_json(&app, c, &request, &query)).collect(), peers)
}

/// Returns a connection as a list item. A response to a peer also carries the connection ID.
fn list_item_json(
    app: &App,
    connection: &ConnectionView,
    request: &ApiRequest,
    query: &ListQuery,
) -> Value {
    let mut value = to_json(app, connection, query, &NO_TLS_IN_LISTS);
    if request.local_only {
        value[CONNECTION_ID] = json!(connection.id.0);
    }
    value
}

pub(super) async fn list_in(
    State(app): State<App>,
    Path(vhost): Path<String>,
    request: ApiRequest,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    app.read_vhost(&caller, &vhost, |_| ())?;
    let peers = app.gather(&caller, &request.with_query(query.peer_query())).await;
    let connections = visible(&app, &caller);
    let inside = connections.iter().filter(|connection| *connection.vhost == *vhost);
    query.reply_with(inside.map(|c| to_json(&app, c, &query, &NO_TLS_IN_LISTS)).collect(), peers)
}

/// Returns whether the named connection is on this node.
fn is_local(app: &App, wanted: &str) -> bool {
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
    request: ApiRequest,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    if !is_local(&app, &name)
        && let Some(response) = app.broadcast_find(&caller, &request).await
    {
        return Ok(response);
    }
    let connection = find(&app, &caller, &name)?;
    query.reply_one(&to_json(&app, &connection, &query, &json!("")))
}

/// Fails for every connection, because only AMQP 1.0 has sessions.
pub(super) async fn sessions(
    State(app): State<App>,
    Path(name): Path<String>,
    request: ApiRequest,
    caller: Caller,
) -> ApiResult {
    if !is_local(&app, &name)
        && let Some(response) = app.broadcast_find(&caller, &request).await
    {
        return Ok(response);
    }
    find(&app, &caller, &name)?;
    Err(ApiError::bad_request("connection does not use AMQP 1.0"))
}

fn reason(headers: &HeaderMap) -> &str {
    headers.get(REASON_HEADER).and_then(|value| value.to_str().ok()).unwrap_or(CLOSE_REASON)
}

/// Checks that the caller is `user` or an administrator, as closing a connection requires.
fn check_may_close(caller: &Caller, user: &str) -> Result<(), ApiError> {
    if **caller.name() == *user { Ok(()) } else { caller.require_administrator() }
}

pub(super) async fn close(
    State(app): State<App>,
    Path(name): Path<String>,
    headers: HeaderMap,
    request: ApiRequest,
    caller: Caller,
) -> ApiResult {
    if !is_local(&app, &name)
        && let Some(response) = app.broadcast_find(&caller, &request).await
    {
        return Ok(response);
    }
    let connection = find(&app, &caller, &name)?;
    check_may_close(&caller, &connection.user)?;
    if app.propose.close_connection(connection.id, reason(&headers)) {
        return no_content();
    }
    Err(ApiError::not_found())
}

pub(super) async fn of_user(
    State(app): State<App>,
    Path(user): Path<String>,
    request: ApiRequest,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    if !caller.is_monitor() {
        check_may_close(&caller, &user)?;
    }
    let peers = app.gather(&caller, &request.with_query(query.peer_query())).await;
    let connections = visible(&app, &caller);
    let own = connections.iter().filter(|connection| *connection.user == *user);
    query.reply_with(own.map(|c| to_json(&app, c, &query, &NO_TLS_IN_LISTS)).collect(), peers)
}

pub(super) async fn close_of_user(
    State(app): State<App>,
    Path(user): Path<String>,
    headers: HeaderMap,
    request: ApiRequest,
    caller: Caller,
) -> ApiResult {
    check_may_close(&caller, &user)?;
    // Each peer closes its own connections of this user; the responses are not needed.
    app.broadcast_find(&caller, &request).await;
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

fn channel_json(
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
    stats::insert_idle_since(app, &mut value, subject);
    stats::insert(&mut value, messages);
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
            .map(|connection| channel_json(app, connection, channel, query))
    });
    shown.collect()
}

pub(super) async fn channels(
    State(app): State<App>,
    request: ApiRequest,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    let peers = app.gather(&caller, &request.with_query(query.peer_query())).await;
    query.reply_with(channels_on(&app, &visible(&app, &caller), &query), peers)
}

pub(super) async fn channels_in(
    State(app): State<App>,
    Path(vhost): Path<String>,
    request: ApiRequest,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    app.read_vhost(&caller, &vhost, |_| ())?;
    let peers = app.gather(&caller, &request.with_query(query.peer_query())).await;
    let mut connections = visible(&app, &caller);
    connections.retain(|connection| *connection.vhost == *vhost);
    query.reply_with(channels_on(&app, &connections, &query), peers)
}

pub(super) async fn channels_of(
    State(app): State<App>,
    Path(name): Path<String>,
    request: ApiRequest,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    if !is_local(&app, &name)
        && let Some(response) = app.broadcast_find(&caller, &request).await
    {
        return Ok(response);
    }
    let connection = find(&app, &caller, &name)?;
    query.reply(channels_on(&app, &[connection], &query))
}

pub(super) async fn channel(
    State(app): State<App>,
    Path(wanted): Path<String>,
    request: ApiRequest,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    let (connection, _) = wanted.rsplit_once(" (").ok_or_else(ApiError::not_found)?;
    if !is_local(&app, connection)
        && let Some(response) = app.broadcast_find(&caller, &request).await
    {
        return Ok(response);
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
    value["consumer_details"] = consumers_json(&app, |consumer| {
        consumer.channel.connection == connection.id && number == consumer.channel.number
    })
    .into();
    query.reply_one(&value)
}

/// Returns the consumers of local queues that match `keep`.
pub(super) fn consumers_json(app: &App, keep: impl Fn(&ConsumerView) -> bool) -> Vec<Value> {
    let mut consumers = app.registry.consumers();
    consumers.retain(|consumer| keep(consumer));
    consumers.sort_by_key(|consumer| consumer.id);
    let connections: HashMap<ConnectionId, ConnectionView> =
        app.registry.connections().into_iter().map(|c| (c.id, c)).collect();
    consumers
        .iter()
        .map(|consumer| consumer_json(app, consumer, connections.get(&consumer.channel.connection)))
        .collect()
}

fn consumer_json(app: &App, consumer: &ConsumerView, connection: Option<&ConnectionView>) -> Value {
    let number = consumer.channel.number;
    let channel_details = connection.map_or_else(
        // The connection is on another node.
        || json!({"number": number, "user": &*consumer.user, CONNECTION_ID: consumer.channel.connection.0}),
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
            insert_client_name(&mut details, connection);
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
pub(super) async fn fill_remote_details(
    app: &App,
    caller: &Caller,
    request: &ApiRequest,
    consumers: &mut [Value],
) {
    let lacks_details = |consumer: &Value| consumer["channel_details"].get(CONNECTION_ID).is_some();
    if request.local_only || !consumers.iter().any(lacks_details) {
        return;
    }
    let query = ListQuery::default();
    let mut by_id = HashMap::new();
    let peers = app.gather(caller, &request.for_path("/api/connections")).await.parts.into_iter();
    let own = visible(app, caller).into_iter().map(|connection| {
        let mut shown = to_json(app, &connection, &query, &NO_TLS_IN_LISTS);
        shown[CONNECTION_ID] = json!(connection.id.0);
        shown
    });
    for part in peers.chain([own.collect()]) {
        if let Value::Array(connections) = part {
            by_id.extend(
                connections.into_iter().filter_map(|c| Some((c[CONNECTION_ID].as_u64()?, c))),
            );
        }
    }
    for consumer in consumers {
        let details = &mut consumer["channel_details"];
        let Some(number) = details.as_object_mut().and_then(|all| all.remove(CONNECTION_ID)) else {
            continue;
        };
        let Some(connection) = number.as_u64().and_then(|number| by_id.get(&number)) else {
            continue;
        };
        let name = connection["name"].as_str().unwrap_or_default();
        details["name"] = json!(format!("{name} ({})", details["number"]));
        details["connection_name"] = json!(name);
        for key in ["node", "peer_host", "peer_port"] {
            details[key] = connection[key].clone();
        }
        if let Some(given) = connection.get(CLIENT_NAME) {
            details[CLIENT_NAME] = given.clone();
        }
    }
}

/// Lists the consumers of the queues on all nodes.
async fn reply_consumers(
    app: &App,
    caller: &Caller,
    (request, query): (&ApiRequest, &ListQuery),
    keep: impl Fn(&ConsumerView) -> bool,
) -> ApiResult {
    // Fetch each peer's full list, because connection details must be filled in before sorting.
    let mut peers = app.gather(caller, &request.with_query(String::new())).await;
    let mut all = consumers_json(app, keep);
    for part in std::mem::take(&mut peers.parts) {
        if let Value::Array(consumers) = part {
            all.extend(consumers);
        }
    }
    fill_remote_details(app, caller, request, &mut all).await;
    query.reply_with(all, peers)
}

pub(super) async fn consumers(
    State(app): State<App>,
    request: ApiRequest,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    let own = caller.name().clone();
    let everything = caller.is_monitor();
    let keep = |consumer: &ConsumerView| everything || consumer.user == own;
    reply_consumers(&app, &caller, (&request, &query), keep).await
}

pub(super) async fn consumers_in(
    State(app): State<App>,
    Path(vhost): Path<String>,
    request: ApiRequest,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    app.read(|topology| caller.check_vhost_visible(topology, &vhost))?;
    let own = caller.name().clone();
    let everything = caller.is_monitor();
    let keep =
        |consumer: &ConsumerView| *consumer.vhost == *vhost && (everything || consumer.user == own);
    reply_consumers(&app, &caller, (&request, &query), keep).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_ipv4_and_ipv6_addresses() {
        assert_eq!(host_and_port("127.0.0.1:5555"), ("127.0.0.1".to_owned(), 5555));
        assert_eq!(host_and_port("[::1]:5672"), ("::1".to_owned(), 5672));
        assert_eq!(host_and_port("?"), ("?".to_owned(), 0));
    }
}
