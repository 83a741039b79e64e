//! `/stream/connections`, `/stream/publishers` and `/stream/consumers`. Each node asks its own
//! connections, and users without the `monitoring` tag see only theirs.
// rabbitmq: rabbitmq_stream_management

use super::vhost_in_path;
use crate::admin::Feature;
use crate::api::{ApiResult, App, Request, connection_names, connections};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::list::{Key, Rows};
use crate::sort;
use leveret_api::{QueueName, StreamConnectionDetails, StreamConsumer, StreamPublisher};
use leveret_model::queue::tracking::{StreamAnswer, StreamCall};
use leveret_model::view::ConnectionView;
use leveret_model::view::streams::{Activity, StreamClients};
use leveret_model::{ConsumerId, QueueId};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The name of the protocol, and the start of the names of its listeners.
const PROTOCOL: &str = "stream";

/// How long a list waits for the ends of streams. A peer must respond within three seconds.
const STATS_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection with its answer.
struct Surveyed {
    connection: ConnectionView,
    clients: StreamClients,
}

pub(in crate::api) async fn list(request: Request) -> ApiResult {
    let vhost = scope(&request)?;
    let app = Arc::clone(&request.app);
    connections::reply_connections(request, move |it| is_wanted(&app, it, vhost.as_deref())).await
}

pub(in crate::api) async fn one(request: Request) -> ApiResult {
    find(&request)?;
    connections::one(request).await
}

pub(in crate::api) async fn close(request: Request) -> ApiResult {
    find(&request)?;
    connections::close(request).await
}

pub(in crate::api) async fn publishers(request: Request) -> ApiResult {
    let vhost = scope(&request)?;
    let stream = request.param("name").map(|_| super::find(&request)).transpose()?;
    let Request { app, head, query, caller, .. } = &request;
    let head = head.with_query(query.peer_query());
    let (own, peers) = tokio::join!(survey_all(app, caller, vhost), app.gather(caller, &head));
    let mut all = publishers_to_api(app, &own?);
    all.retain(|it| stream.as_ref().is_none_or(|stream| *stream.name == it.queue.name));
    query.clone().reply_with(peers, |_| rows(all)).await
}

pub(in crate::api) async fn consumers(request: Request) -> ApiResult {
    let vhost = scope(&request)?;
    let Request { app, head, query, caller, .. } = &request;
    let head = head.with_query(query.peer_query());
    let own = async { consumers_to_api(app, &survey_all(app, caller, vhost).await?).await };
    let (own, peers) = tokio::join!(own, app.gather(caller, &head));
    let own = own?;
    query.clone().reply_with(peers, |_| rows(own)).await
}

pub(in crate::api) async fn publishers_of(request: Request) -> ApiResult {
    let connection = find(&request)?;
    let surveyed = survey_one(&request.app, connection).await?;
    let all = publishers_to_api(&request.app, &[surveyed]);
    request.query.reply(|_| rows(all)).await
}

pub(in crate::api) async fn consumers_of(request: Request) -> ApiResult {
    let connection = find(&request)?;
    let surveyed = survey_one(&request.app, connection).await?;
    let all = consumers_to_api(&request.app, &[surveyed]).await?;
    request.query.reply(|_| rows(all)).await
}

/// Returns the vhost of a list, if it has one. Tools take a 404 to mean that the plugin is off.
fn scope(request: &Request) -> Result<Option<String>, ApiError> {
    let listeners = request.app.admin.listeners();
    let is_enabled = listeners.iter().any(|listener| listener.protocol.starts_with(PROTOCOL));
    if !is_enabled && !request.head.local_only {
        return Err(ApiError::not_found());
    }
    vhost_in_path(request)
}

fn is_wanted(app: &App, connection: &ConnectionView, vhost: Option<&str>) -> bool {
    app.admin.protocol_of(connection.id) == Some(PROTOCOL)
        && vhost.is_none_or(|vhost| *connection.vhost == *vhost)
}

/// Returns the local stream connection that the path names.
fn find(request: &Request) -> Result<ConnectionView, ApiError> {
    let connection = Some(connections::find_in_path(request)?);
    let is_meant = |it: &ConnectionView| is_wanted(&request.app, it, request.param("vhost"));
    connection.filter(is_meant).ok_or_else(ApiError::not_found)
}

async fn survey_one(app: &App, connection: ConnectionView) -> Result<Surveyed, ApiError> {
    let answer = app.admin_for(Feature::Streams)?.stream_clients(connection.id).await;
    match answer {
        Some(clients) => Ok(Surveyed { connection, clients }),
        None if app.admin.protocol_of(connection.id).is_none() => Err(ApiError::not_found()),
        None => Err(ApiError::unavailable("the connection did not answer in time; try again")),
    }
}

/// Asks the local connections that the caller may see. Those that do not answer are left out.
async fn survey_all(
    app: &App,
    caller: &Caller,
    vhost: Option<String>,
) -> Result<Vec<Surveyed>, ApiError> {
    let admin = app.admin_for(Feature::Streams)?;
    let mut pending = JoinSet::new();
    for connection in connections::visible(app, caller) {
        if is_wanted(app, &connection, vhost.as_deref()) {
            let clients = admin.stream_clients(connection.id);
            pending.spawn(async move { Some(Surveyed { connection, clients: clients.await? }) });
        }
    }
    let mut all: Vec<Surveyed> = pending.join_all().await.into_iter().flatten().collect();
    sort::by_key(&mut all, |it| it.connection.id);
    Ok(all)
}

fn publishers_to_api(app: &App, all: &[Surveyed]) -> Vec<StreamPublisher> {
    let mut publishers = Vec::new();
    for Surveyed { connection, clients } in all {
        for publisher in &clients.publishers {
            let Some(queue) = name_of(app, publisher.stream) else { continue };
            publishers.push(StreamPublisher {
                publisher_id: publisher.publisher_id,
                reference: publisher.reference.to_string(),
                published: publisher.n_published,
                confirmed: publisher.n_confirmed,
                errored: publisher.n_errored,
                queue,
                connection_details: details(app, connection),
            });
        }
    }
    publishers
}

async fn consumers_to_api(app: &App, all: &[Surveyed]) -> Result<Vec<StreamConsumer>, ApiError> {
    let streams = all.iter().flat_map(|it| &it.clients.consumers).map(|it| it.stream).collect();
    let (ends, positions) = tokio::try_join!(ends_of(app, streams), positions_of(app, all))?;
    let mut consumers = Vec::new();
    for Surveyed { connection, clients } in all {
        for consumer in &clients.consumers {
            let Some(queue) = name_of(app, consumer.stream) else { continue };
            let (active, status) = match consumer.activity {
                Activity::Up => (true, "up"),
                Activity::SingleActive => (true, "single_active"),
                Activity::Waiting => (false, "waiting"),
            };
            let position = consumer.filtered_consumer.and_then(|id| positions.get(&id).copied());
            let offset_lag = match consumer.next_offset {
                Some(next) if active => {
                    let next = next.max(position.unwrap_or(0));
                    ends.get(&consumer.stream).map(|end| end.saturating_sub(next))
                }
                _ => Some(0),
            };
            consumers.push(StreamConsumer {
                subscription_id: consumer.subscription_id,
                credits: consumer.credits,
                consumed: consumer.n_consumed,
                offset: consumer.next_offset.unwrap_or(0).saturating_sub(1),
                offset_lag,
                active,
                activity_status: status.to_owned(),
                properties: consumer.properties.iter().cloned().collect(),
                queue,
                connection_details: details(app, connection),
            });
        }
    }
    Ok(consumers)
}

/// Returns the next offset of each stream whose leader answers.
async fn ends_of(app: &App, streams: HashSet<QueueId>) -> Result<HashMap<QueueId, u64>, ApiError> {
    let mut pending = JoinSet::new();
    for stream in streams {
        let answer =
            app.admin_for(Feature::Streams)?.ask_stream(stream, StreamCall::Stats, STATS_TIMEOUT);
        pending.spawn(async move {
            let Ok(StreamAnswer::Stats(stats)) = answer.await else { return None };
            Some((stream, stats.end))
        });
    }
    Ok(pending.join_all().await.into_iter().flatten().collect())
}

/// Returns the offset that each consumer with a filter examines next, if its leader answers.
async fn positions_of(app: &App, all: &[Surveyed]) -> Result<HashMap<ConsumerId, u64>, ApiError> {
    let mut pending = JoinSet::new();
    for view in all.iter().flat_map(|it| &it.clients.consumers) {
        let Some(consumer) = view.filtered_consumer else { continue };
        let call = StreamCall::QueryPosition { consumer };
        let answer = app.admin_for(Feature::Streams)?.ask_stream(view.stream, call, STATS_TIMEOUT);
        pending.spawn(async move {
            let Ok(StreamAnswer::Position(offset)) = answer.await else { return None };
            Some((consumer, offset))
        });
    }
    Ok(pending.join_all().await.into_iter().flatten().collect())
}

/// Returns the name of a stream, unless it has just been deleted.
fn name_of(app: &App, stream: QueueId) -> Option<QueueName> {
    let stream = app.read(|topology| topology.queue_by_id(stream).cloned())?;
    Some(QueueName { name: stream.name.to_string(), vhost: stream.vhost.to_string() })
}

fn details(app: &App, connection: &ConnectionView) -> StreamConnectionDetails {
    let details = connection_names::details(connection);
    StreamConnectionDetails {
        name: details.name,
        node: app.admin.node_name().to_owned(),
        peer_host: details.peer_host,
        peer_port: details.peer_port,
        user: connection.user.to_string(),
    }
}

fn rows<T: Clone + serde::Serialize + Send + Sync + 'static>(all: Vec<T>) -> Rows {
    Rows::lazy(all, |_| Key::default(), T::clone)
}
