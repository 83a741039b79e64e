//! `/connections`, `/channels` and `/consumers`. Users without the `monitoring` tag see only their
//! own.

use super::connection_names::{client_name, details, host_and_port, name};
use super::{ApiResult, App, Request, no_content, sessions, stats};
use crate::aggregate::RequestHead;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use crate::list::{Key, ListQuery, Rows};
use crate::samples::Subject;
use crate::sort;
use axum::body::Bytes;
use leveret_api::{
    Channel, ChannelDetails, Connection, ConnectionDetails, Consumer, Object, QueueName, read,
    to_json,
};
use leveret_model::view::{AMQP_0_9_1, ChannelView, ConnectionView, ConsumerView, TlsView};
use leveret_model::{CREDIT_ARGUMENT, ConnectionId, QueueId};
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The close reason sent to the client if the request gives none.
const CLOSE_REASON: &str = "Closed via management plugin";

/// The value of the TLS fields in lists, for a connection without TLS. A single connection has
/// empty strings instead.
const NO_TLS_IN_LISTS: Option<&str> = None;

/// The path of the list of all connections.
const CONNECTIONS: &str = "/api/connections";

/// The path at which a peer lists the consumers of its queues.
const CONSUMERS: &str = "/api/consumers";

/// Converts a connection. Without TLS, each TLS field is `without_tls`.
fn to_api(
    app: &App,
    connection: &ConnectionView,
    query: &ListQuery,
    without_tls: Option<&str>,
) -> Connection {
    let (peer_host, peer_port) = host_and_port(&connection.peer);
    let (host, port) = host_and_port(&connection.local);
    // Reductions exist only in Erlang, and are beyond the end of a sample.
    let [recv_oct_details, send_oct_details, reductions_details] =
        stats::details(app, &Subject::Connection(connection.id), 0, query.ranges.data);
    let tls = |of: fn(&TlsView) -> Option<&str>| {
        let text = connection.tls.as_deref().map(|tls| of(tls).unwrap_or_default());
        text.or(without_tls).map(str::to_owned)
    };
    Connection {
        name: name(connection),
        node: app.admin.node_name().to_owned(),
        vhost: connection.vhost.to_string(),
        user: connection.user.to_string(),
        user_who_performed_action: connection.user.to_string(),
        protocol: app.admin.protocol_of(connection.id).unwrap_or(AMQP_0_9_1).to_owned(),
        auth_mechanism: connection.mechanism.to_owned(),
        kind: "network".to_owned(),
        state: connection.state.to_owned(),
        channels: connection.channels,
        channel_max: connection.channel_max,
        frame_max: connection.frame_max,
        timeout: connection.heartbeat,
        connected_at: connection.connected_at.0,
        host,
        port,
        peer_host,
        peer_port,
        ssl: connection.tls.is_some(),
        client_properties: json::table(&connection.client_properties),
        recv_oct: connection.received_bytes,
        send_oct: connection.sent_bytes,
        recv_cnt: connection.received_frames,
        send_cnt: connection.sent_packets,
        send_pend: 0,
        garbage_collection: Object::new(),
        reductions: 0,
        recv_oct_details,
        send_oct_details,
        reductions_details,
        ssl_protocol: tls(|tls| Some(&tls.protocol)),
        ssl_key_exchange: tls(|_| None),
        ssl_cipher: tls(|tls| Some(&tls.cipher)),
        ssl_hash: tls(|_| None),
        peer_cert_subject: tls(|tls| tls.peer_cert_subject.as_deref()),
        peer_cert_issuer: tls(|tls| tls.peer_cert_issuer.as_deref()),
        peer_cert_validity: tls(|tls| tls.peer_cert_validity.as_deref()),
        peer_cert_serial_number: tls(|_| None),
        container_id: sessions::container_id(app, connection.id),
        user_provided_name: client_name(connection),
        leveret_waits_for_memory: false,
        leveret_number: None,
    }
}

/// Returns the local connections that the caller may see, oldest first.
// rabbitmq: only connections that have opened a vhost are listed
pub(super) fn visible(app: &App, caller: &Caller) -> Vec<ConnectionView> {
    let mut connections = app.admin.connections();
    let is_seen = |of: &ConnectionView| caller.is_monitor() || caller.owns(&of.user);
    connections.retain(|connection| !connection.vhost.is_empty() && is_seen(connection));
    sort::by_key(&mut connections, |connection| connection.id);
    connections
}

/// Lists the connections of all nodes that the caller may see and that match `keep`. A response to
/// a peer's request for the full list also carries the connection IDs.
pub(super) async fn reply_connections(
    request: Request,
    keep: impl Fn(&ConnectionView) -> bool + Send + 'static,
) -> ApiResult {
    let Request { app, caller, head, query, .. } = request;
    let peers = app.gather(&caller, &head.with_query(query.peer_query())).await;
    let has_ids = head.local_only && head.path() == CONNECTIONS;
    let rows = move |query: &ListQuery| {
        let all = visible(&app, &caller);
        let query = query.clone();
        let waiting: HashSet<_> = app.admin.memory_waiters().into_iter().collect();
        let names =
            |it: &ConnectionView| (Key::new(&it.vhost, name(it)), it.user_provided_name.clone());
        Rows::of_clients(all.into_iter().filter(keep), names, move |connection| Connection {
            leveret_waits_for_memory: waiting.contains(&connection.id),
            leveret_number: has_ids.then_some(connection.id.0),
            ..to_api(&app, connection, &query, NO_TLS_IN_LISTS)
        })
    };
    query.reply_with(peers, rows).await
}

pub(super) async fn list(request: Request) -> ApiResult {
    reply_connections(request, |_| true).await
}

pub(super) async fn list_in(request: Request) -> ApiResult {
    let [vhost] = request.path();
    request.app.check_vhost_access(&request.caller, &vhost)?;
    reply_connections(request, move |it| *it.vhost == *vhost).await
}

/// Returns whether the named connection is on this node.
pub(super) fn is_local(app: &App, wanted: &str) -> bool {
    app.admin.connections().iter().any(|connection| name(connection) == wanted)
}

/// Returns the name of the connection in a channel's name.
pub(super) fn connection_of(channel: &str) -> Option<&str> {
    channel.rsplit_once(" (").map(|(connection, _)| connection)
}

/// Returns the connection's name in a path, which may have a vhost before it.
pub(super) fn name_in_path(request: &Request) -> &str {
    request.param("name").unwrap_or_default()
}

/// Returns the local connection that the path names.
pub(super) fn find_in_path(request: &Request) -> Result<ConnectionView, ApiError> {
    find(&request.app, &request.caller, name_in_path(request))
}

fn find(app: &App, caller: &Caller, wanted: &str) -> Result<ConnectionView, ApiError> {
    let connection = app.admin.connections().into_iter().find(|c| name(c) == wanted);
    let connection = connection.ok_or_else(ApiError::not_found)?;
    if caller.is_monitor() || caller.owns(&connection.user) {
        return Ok(connection);
    }
    Err(ApiError::not_allowed("User not authorised to access object"))
}

pub(super) async fn one(request: Request) -> ApiResult {
    let connection = find_in_path(&request)?;
    let Request { app, query, .. } = &request;
    query.reply_one(&Connection {
        leveret_waits_for_memory: app.admin.memory_waiters().contains(&connection.id),
        ..to_api(app, &connection, query, Some(""))
    })
}

pub(super) async fn sessions(request: Request) -> ApiResult {
    sessions::list(&request.app, find_in_path(&request)?.id).await
}

pub(super) async fn close(request: Request) -> ApiResult {
    let connection = find_in_path(&request)?;
    if !request.caller.owns(&connection.user) {
        request.caller.require_administrator()?;
    }
    let reason = request.head.reason().unwrap_or(CLOSE_REASON);
    if request.app.admin.close_connection(connection.id, reason) {
        return no_content();
    }
    Err(ApiError::not_found())
}

pub(super) async fn of_user(request: Request) -> ApiResult {
    let [user] = request.path();
    reply_connections(request, move |it| *it.user == *user).await
}

pub(super) async fn close_of_user(request: Request) -> ApiResult {
    let [user] = request.path();
    let Request { app, caller, head, .. } = &request;
    for connection in app.admin.connections() {
        if *connection.user == *user {
            // A connection that has closed in the meantime is not an error.
            app.admin.close_connection(connection.id, head.reason().unwrap_or(CLOSE_REASON));
        }
    }
    app.instruct_peers(caller, head).await?;
    no_content()
}

/// Returns a channel's name: the connection name followed by the channel number.
fn channel_name(connection: &ConnectionView, number: u16) -> String {
    format!("{} ({number})", name(connection))
}

fn channel_to_api(
    app: &App,
    connection: &ConnectionView,
    channel: &ChannelView,
    query: &ListQuery,
) -> Channel {
    let subject = &Subject::Channel(channel.key);
    Channel {
        name: channel_name(connection, channel.key.number),
        number: channel.key.number,
        node: app.admin.node_name().to_owned(),
        vhost: connection.vhost.to_string(),
        user: connection.user.to_string(),
        user_who_performed_action: connection.user.to_string(),
        connection_details: details(connection),
        state: "running".to_owned(),
        transactional: channel.transactional,
        confirm: channel.confirm,
        consumer_count: channel.consumers,
        messages_unacknowledged: channel.unacked,
        messages_unconfirmed: channel.unconfirmed,
        messages_uncommitted: channel.uncommitted,
        acks_uncommitted: channel.uncommitted_acks,
        prefetch_count: channel.prefetch,
        global_prefetch_count: channel.global_prefetch,
        idle_since: stats::idle_since(app, subject),
        message_stats: stats::of_messages(app, subject, &channel.stats, query),
        ..Channel::default()
    }
}

/// Returns the channels of these connections, ordered by connection and channel number.
fn channels_on(app: &App, connections: Vec<ConnectionView>, query: &ListQuery) -> Rows {
    let by_id: HashMap<ConnectionId, Arc<ConnectionView>> =
        connections.into_iter().map(|connection| (connection.id, Arc::new(connection))).collect();
    let mut channels = app.admin.channels();
    sort::by_key(&mut channels, |channel| channel.key);
    let found = channels
        .into_iter()
        .filter_map(|channel| Some((Arc::clone(by_id.get(&channel.key.connection)?), channel)));
    let app = Arc::clone(app);
    let query = query.clone();
    Rows::of_clients(
        found,
        |(on, channel)| {
            let key = Key::new(&on.vhost, channel_name(on, channel.key.number));
            (key, on.user_provided_name.clone())
        },
        move |(on, channel)| channel_to_api(&app, on, channel, &query),
    )
}

pub(super) async fn channels(request: Request) -> ApiResult {
    let Request { app, caller, head, query, .. } = request;
    let peers = app.gather(&caller, &head.with_query(query.peer_query())).await;
    query.reply_with(peers, move |query| channels_on(&app, visible(&app, &caller), query)).await
}

pub(super) async fn channels_in(request: Request) -> ApiResult {
    let [vhost] = request.path();
    let Request { app, caller, head, query, .. } = request;
    app.check_vhost_access(&caller, &vhost)?;
    let peers = app.gather(&caller, &head.with_query(query.peer_query())).await;
    let rows = move |query: &ListQuery| {
        let mut connections = visible(&app, &caller);
        connections.retain(|connection| *connection.vhost == *vhost);
        channels_on(&app, connections, query)
    };
    query.reply_with(peers, rows).await
}

pub(super) async fn channels_of(request: Request) -> ApiResult {
    let connection = find_in_path(&request)?;
    request.query.reply(move |query| channels_on(&request.app, vec![connection], query)).await
}

pub(super) async fn channel(request: Request) -> ApiResult {
    let [wanted] = request.path();
    let Request { app, caller, head, query, .. } = &request;
    let connection = connection_of(&wanted).ok_or_else(ApiError::not_found)?;
    let connection = find(app, caller, connection)?;
    let is_wanted = |channel: &ChannelView| {
        channel.key.connection == connection.id
            && channel_name(&connection, channel.key.number) == wanted
    };
    let channel = app.admin.channels().into_iter().find(is_wanted);
    let channel = channel.ok_or_else(ApiError::not_found)?;
    let mut value = channel_to_api(app, &connection, &channel, query);
    let number = channel.key.number;
    let (publishes, deliveries) =
        super::traffic::flows::of_channel(app, &connection.vhost, channel.key);
    (value.publishes, value.deliveries) = (Some(publishes), Some(deliveries));
    let local = consumer_rows(app, |consumer| {
        consumer.channel.connection == connection.id && number == consumer.channel.number
    });
    let mut consumers: Vec<Consumer> = local.into_values().map(|it| read(&it)).collect();
    if consumers.len() < channel.consumers as usize {
        consumers.extend(remote_consumers(app, caller, head, &channel).await);
    }
    value.consumer_details = Some(consumers);
    query.reply_one(&value)
}

/// Returns the consumers that a local channel has on queues that other nodes lead.
async fn remote_consumers(
    app: &App,
    caller: &Caller,
    head: &RequestHead,
    channel: &ChannelView,
) -> Vec<Consumer> {
    let parts = app.gather(caller, &head.for_path_on_peers(CONSUMERS)).await.parts;
    let is_own = |Consumer { channel_details: details, .. }: &Consumer| {
        details.leveret_number == Some(channel.key.connection.0)
            && details.number == channel.key.number
    };
    let all = parts.iter().flat_map(|part| Rows::split(part).into_values());
    let mut consumers: Vec<Consumer> = all.map(|it| read(&it)).filter(is_own).collect();
    let connections = ConnectionIndex::new(app, caller, &[]);
    consumers.iter_mut().for_each(|it| connections.fill_details(&mut it.channel_details));
    consumers
}

/// Returns the consumers of local queues that match `keep`.
fn consumer_rows(app: &App, keep: impl Fn(&ConsumerView) -> bool) -> Rows {
    let mut consumers = app.admin.consumers();
    consumers.retain(|consumer| keep(consumer));
    sort::by_key(&mut consumers, |consumer| consumer.id);
    let connections: HashMap<ConnectionId, ConnectionView> =
        app.admin.connections().into_iter().map(|c| (c.id, c)).collect();
    let app = Arc::clone(app);
    Rows::lazy(
        consumers,
        |_| Key::default(),
        move |consumer| {
            consumer_to_api(&app, consumer, connections.get(&consumer.channel.connection))
        },
    )
}

/// Returns the `consumer_details` of a local queue.
pub(super) async fn of_queue(
    app: &App,
    caller: &Caller,
    head: &RequestHead,
    queue: QueueId,
) -> Vec<Consumer> {
    let rows = consumer_rows(app, |consumer| consumer.queue == queue);
    let mut consumers: Vec<Consumer> = rows.into_values().map(|it| read(&it)).collect();
    let lacks_details = |consumer: &Consumer| consumer.channel_details.leveret_number.is_some();
    if !head.local_only && consumers.iter().any(lacks_details) {
        let parts = ConnectionIndex::gather(app, caller, head).await;
        let connections = ConnectionIndex::new(app, caller, &parts);
        consumers.iter_mut().for_each(|it| connections.fill_details(&mut it.channel_details));
    }
    consumers
}

/// Returns the details of those connections, on any node, that the caller may see.
pub(super) async fn details_by_id(
    app: &App,
    caller: &Caller,
    head: &RequestHead,
) -> HashMap<u64, ConnectionDetails> {
    let parts = ConnectionIndex::gather(app, caller, head).await;
    let all = ConnectionIndex::new(app, caller, &parts).0.into_iter();
    all.map(|(id, summary)| (id, summary.details)).collect()
}

fn consumer_to_api(
    app: &App,
    consumer: &ConsumerView,
    connection: Option<&ConnectionView>,
) -> Consumer {
    let number = consumer.channel.number;
    let user = connection.map_or(&consumer.user, |connection| &connection.user).to_string();
    let mut channel_details = ChannelDetails { number, user, ..ChannelDetails::default() };
    match connection {
        Some(connection) => ConnectionSummary::of(app, connection).fill(&mut channel_details),
        // The connection is on another node.
        None => channel_details.leveret_number = Some(consumer.channel.connection.0),
    }
    // The broker, not the client, marks the consumer of a link with this argument.
    let mut arguments = json::table(&consumer.arguments);
    arguments.retain(|name, _| name != CREDIT_ARGUMENT);
    Consumer {
        consumer_tag: consumer.tag.to_string(),
        ack_required: !consumer.no_ack,
        active: consumer.active,
        activity_status: activity(consumer).to_owned(),
        exclusive: consumer.exclusive,
        prefetch_count: consumer.prefetch,
        consumer_timeout: consumer.timeout_ms,
        arguments,
        queue: QueueName {
            name: consumer.queue_name.to_string(),
            vhost: consumer.vhost.to_string(),
        },
        channel_details,
    }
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

/// The connections of all nodes by ID, for consumers that are connected to a node other than their
/// queue's leader.
struct ConnectionIndex(HashMap<u64, ConnectionSummary>);

/// The fields of a connection that a consumer's `channel_details` repeat.
struct ConnectionSummary {
    node: String,
    details: ConnectionDetails,
    /// Whether it uses AMQP 1.0, and so has no channel that a name could refer to.
    has_sessions: bool,
}

impl ConnectionSummary {
    fn of(app: &App, connection: &ConnectionView) -> Self {
        let has_sessions = sessions::container_id(app, connection.id).is_some();
        Self { node: app.admin.node_name().to_owned(), details: details(connection), has_sessions }
    }

    fn fill(&self, channel: &mut ChannelDetails) {
        let ConnectionDetails { name, peer_host, peer_port, user_provided_name } =
            self.details.clone();
        if self.has_sessions {
            // The keys of a session count from 1, and its channel from 0.
            channel.number = channel.number.saturating_sub(1);
        } else {
            channel.name = Some(format!("{name} ({})", channel.number));
        }
        (channel.connection_name, channel.node) = (Some(name), Some(self.node.clone()));
        (channel.peer_host, channel.peer_port) = (Some(peer_host), Some(peer_port));
        channel.user_provided_name = user_provided_name;
    }
}

impl ConnectionIndex {
    /// Collects the summaries of the peers' connections.
    async fn gather(app: &App, caller: &Caller, head: &RequestHead) -> Vec<Bytes> {
        let query =
            "columns=leveret_number,name,node,peer_host,peer_port,user_provided_name,container_id"
                .to_owned();
        app.gather(caller, &head.for_path(CONNECTIONS).with_query(query)).await.parts
    }

    fn new(app: &App, caller: &Caller, parts: &[Bytes]) -> Self {
        let own =
            visible(app, caller).into_iter().map(|it| (it.id.0, ConnectionSummary::of(app, &it)));
        let others =
            parts.iter().flat_map(|part| Rows::split(part).into_values()).filter_map(|it| {
                let Connection { leveret_number, node, container_id, .. } = read(&it);
                let has_sessions = container_id.is_some();
                Some((
                    leveret_number?,
                    ConnectionSummary { node, details: read(&it), has_sessions },
                ))
            });
        Self(others.chain(own).collect())
    }

    /// Replaces the connection ID of a consumer, if it has one, with the connection's details.
    fn fill_details(&self, channel: &mut ChannelDetails) {
        if let Some(connection) = channel.leveret_number.take().and_then(|id| self.0.get(&id)) {
            connection.fill(channel);
        }
    }

    /// Like [`Self::fill_details`], and keeps the consumer's fields that only a newer peer knows.
    fn fill_json(&self, consumer: &mut Value) {
        let json = &mut consumer["channel_details"];
        let mut details: ChannelDetails = read(json);
        if details.leveret_number.is_some() {
            self.fill_details(&mut details);
            *json = to_json(&details);
        }
    }
}

/// Lists the consumers of the queues on all nodes that the caller may see, in `vhost` or in all.
async fn reply_consumers(request: Request, vhost: Option<String>) -> ApiResult {
    let Request { app, caller, head, query, .. } = request;
    // Fetch each peer's full list, because connection details must be filled in before sorting.
    let mut peers = app.gather(&caller, &head.with_query(String::new())).await;
    let parts = std::mem::take(&mut peers.parts);
    let connections = match parts.is_empty() {
        true => Vec::new(),
        false => ConnectionIndex::gather(&app, &caller, &head).await,
    };
    let rows = move |_: &ListQuery| {
        let mut rows = consumer_rows(&app, |consumer| {
            vhost.as_ref().is_none_or(|vhost| *consumer.vhost == **vhost)
                && (caller.is_monitor() || caller.owns(&consumer.user))
        });
        if head.local_only {
            return rows;
        }
        parts.iter().for_each(|part| rows.append(Rows::split(part)));
        let connections = ConnectionIndex::new(&app, &caller, &connections);
        rows.map(move |consumer| connections.fill_json(consumer))
    };
    query.reply_with(peers, rows).await
}

pub(super) async fn consumers(request: Request) -> ApiResult {
    reply_consumers(request, None).await
}

pub(super) async fn consumers_in(request: Request) -> ApiResult {
    let [vhost] = request.path();
    request.app.read(|topology| request.caller.check_vhost_visible(topology, &vhost))?;
    reply_consumers(request, Some(vhost)).await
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
