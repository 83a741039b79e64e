//! Routes below `/leveret/queues/V/Q` that show who holds a queue's unacknowledged messages, and
//! release them: `consumers` and `unacked`. Each node reports the holders among its own clients.

use super::{ApiResult, App, Request, connection_names, lookup, messages, reply};
use crate::aggregate::{PeerResults, RequestHead};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::explain::holders::{assess, excuse_reader, mark_stuck};
use crate::sort;
use leveret_api::{
    Holder, HolderList, QueueName, ReleaseParameters, Released, UnackedList, UnackedMessage,
    UnackedParameters, read,
};
use leveret_model::settings::DeadLetterStrategy;
use leveret_model::view::holders::{HolderId, HolderView, Survey};
use leveret_model::{Overflow, Permission, QueueKind, QueueMeta, Seq};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use std::collections::HashMap;
use std::sync::Arc;

/// The most holders in a response.
pub(super) const HOLDERS_MAX: usize = 1000;

const MESSAGES_DEFAULT: usize = 50;
const MESSAGES_MAX: usize = 1000;

pub(super) async fn list(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, .. } = &request;
    let queue = lookup::queue(app, caller, &vhost, &name)?;
    let (list, peers) = of_queue(app, caller, head, &queue).await;
    Ok(peers.mark_missing(reply(list)?))
}

/// Returns a queue's holders on all nodes, or only on this one if a peer asks.
pub(super) async fn of_queue(
    app: &App,
    caller: &Caller,
    head: &RequestHead,
    queue: &QueueMeta,
) -> (HolderList, PeerResults) {
    let [vhost, name] =
        [&queue.vhost, &queue.name].map(|it| utf8_percent_encode(it, NON_ALPHANUMERIC));
    let head = head.for_path(&format!("/api/leveret/queues/{vhost}/{name}/consumers"));
    let own = survey(app, caller, Survey { queue: Some(queue.id), n_deliveries: 0 });
    let (own, mut peers) = tokio::join!(own, app.gather(caller, &head));
    let consumers = own.into_iter().map(|(holder, _)| holder).collect();
    let mut list = HolderList { consumers, omitted: 0 };
    for HolderList { consumers, omitted } in peers.take_values().map(|part| read(&part)) {
        list.consumers.extend(consumers);
        list.omitted += omitted;
    }
    if !head.local_only {
        mark_stuck(&mut list.consumers);
    }
    sort::by(&mut list.consumers, |a, b| {
        b.oldest_delivery_age_ms.cmp(&a.oldest_delivery_age_ms).then(a.id.cmp(&b.id))
    });
    list.omitted += truncate(&mut list.consumers, HOLDERS_MAX);
    (list, peers)
}

/// Returns the holders among this node's clients in the vhosts that the caller may see.
pub(super) async fn survey(
    app: &App,
    caller: &Caller,
    survey: Survey,
) -> Vec<(Holder, HolderView)> {
    let views = app.admin.holders(survey).await;
    let now = app.admin.now();
    let found: Vec<(Arc<QueueMeta>, HolderView)> = app.read(|topology| {
        let with_queue = |it: HolderView| Some((Arc::clone(topology.queue_by_id(it.queue)?), it));
        let all = views.into_iter().filter_map(with_queue);
        all.filter(|(queue, _)| caller.can_list_objects(topology, &queue.vhost)).collect()
    });
    let all = if found.is_empty() { Vec::new() } else { app.admin.connections() };
    let visible = all.iter().filter(|it| caller.is_monitor() || caller.owns(&it.user));
    let visible: HashMap<_, _> = visible.map(|connection| (connection.id, connection)).collect();
    let to_api = |(queue, view): (Arc<QueueMeta>, HolderView)| {
        let connection = visible.get(&view.id.connection).map(|it| connection_names::details(it));
        let kind = match (view.id.consumer, &view.tag) {
            (None, _) => "get",
            (Some(_), None) => "cancelled",
            (Some(_), Some(_)) => "consumer",
        };
        let mut holder = Holder {
            id: view.id.to_string(),
            queue: QueueName { name: queue.name.to_string(), vhost: queue.vhost.to_string() },
            kind: kind.to_owned(),
            consumer_tag: view.tag.as_deref().map(str::to_owned),
            user: view.user.to_string(),
            node: app.admin.node_name().to_owned(),
            connection_name: connection.as_ref().map(|it| it.name.clone()),
            user_provided_name: connection.and_then(|it| it.user_provided_name),
            channel: super::sessions::channel_number(app, view.id.connection, view.id.channel),
            ack_required: !view.no_ack,
            prefetch_count: view.prefetch,
            ..assess(&view, now)
        };
        if queue.kind == QueueKind::Stream {
            excuse_reader(&mut holder);
        }
        (holder, view)
    };
    found.into_iter().map(to_api).collect()
}

/// Keeps the first `n` items, and returns the number of the others.
pub(super) fn truncate<T>(items: &mut Vec<T>, n: usize) -> u64 {
    items.drain(n.min(items.len())..).count() as u64
}

/// Lists the oldest unacknowledged messages. The queue's leader merges the deliveries of all nodes,
/// and adds what it knows of each message.
pub(super) async fn unacked(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, .. } = &request;
    let queue = messages::find_readable(app, caller, &vhost, &name).await?;
    let UnackedParameters { count, consumer } = request.parse_query()?;
    let count = count.unwrap_or(MESSAGES_DEFAULT);
    if !(1..=MESSAGES_MAX).contains(&count) {
        let reason = format!("count must be between 1 and {MESSAGES_MAX}, got {count}");
        return Err(ApiError::bad_request(reason));
    }
    if !head.local_only
        && let Some(node) = lookup::remote_leader(app, &queue)
    {
        return app.forward_to_leader(&node, caller, head).await;
    }
    let own = survey(app, caller, Survey { queue: Some(queue.id), n_deliveries: count });
    let (mut own, mut peers) = tokio::join!(own, app.gather(caller, head));
    if let Some(wanted) = consumer {
        own.retain(|(it, _)| it.id == wanted || it.consumer_tag.as_ref() == Some(&wanted));
    }
    let mut list = oldest_deliveries(app, &own, count);
    for UnackedList { messages, omitted } in peers.take_values().map(|part| read(&part)) {
        list.messages.extend(messages);
        list.omitted += omitted;
    }
    sort::by_key(&mut list.messages, |message| (message.delivered_at, message.position));
    list.omitted += truncate(&mut list.messages, count);
    if !head.local_only {
        list.messages.iter_mut().for_each(|message| add_content(app, &queue, message));
    }
    Ok(peers.mark_missing(reply(list)?))
}

fn oldest_deliveries(app: &App, holders: &[(Holder, HolderView)], count: usize) -> UnackedList {
    let all =
        holders.iter().flat_map(|(it, view)| view.deliveries.iter().map(move |one| (it, one)));
    let mut all = Vec::from_iter(all);
    sort::by_key(&mut all, |(_, delivery)| (delivery.at, delivery.position));
    all.truncate(count);
    let n_unacked: u64 = holders.iter().map(|(holder, _)| holder.unacked).sum();
    let now = app.admin.now();
    let messages = all.iter().map(|(holder, delivery)| UnackedMessage {
        holder: holder.id.clone(),
        consumer_tag: holder.consumer_tag.clone(),
        user: holder.user.clone(),
        connection_name: holder.connection_name.clone(),
        user_provided_name: holder.user_provided_name.clone(),
        delivery_tag: delivery.tag,
        delivered_at: delivery.at.0,
        age_ms: now.since(delivery.at),
        position: Some(delivery.position.0),
        ..UnackedMessage::default()
    });
    UnackedList { messages: messages.collect(), omitted: n_unacked - all.len() as u64 }
}

/// Replaces the position of a message with its content, if this node has that in memory.
fn add_content(app: &App, queue: &QueueMeta, message: &mut UnackedMessage) {
    if let Some(at) = message.position.take()
        && let Some(found) = app.admin.message_outline(queue.id, Seq(at))
    {
        (message.exchange, message.routing_key) = (Some(found.exchange), Some(found.routing_key));
        message.message_id = found.message_id;
        message.payload_start = Some(found.body_start);
        message.payload_bytes = Some(found.body_bytes);
    }
}

/// Requeues the messages of one holder. The queue's leader checks that they fit, and the holder's
/// node takes them back.
pub(super) async fn release(request: Request) -> ApiResult {
    let [vhost, name, id] = request.path();
    let Request { app, caller, head, .. } = &request;
    let queue = lookup::queue(app, caller, &vhost, &name)?;
    caller
        .authorize(|| lookup::check_permission(app, caller, &vhost, &name, Permission::Read))
        .await?;
    let ReleaseParameters { force } = request.parse_query()?;
    if queue.kind == QueueKind::Stream {
        return Err(ApiError::bad_request("a stream's readers keep no messages from each other"));
    }
    if !head.local_only {
        lookup::check_leader(app, &queue)?;
        if let Some(node) = lookup::remote_leader(app, &queue) {
            return app.forward_to_leader(&node, caller, head).await;
        }
    }
    let gone = || ApiError::missing(format!("queue '{name}' has no consumer with the id '{id}'"));
    let holder_id = HolderId::parse(&id).ok_or_else(gone)?;
    let (list, _) = of_queue(app, caller, head, &queue).await;
    let holder = list.consumers.iter().find(|holder| holder.id == id).ok_or_else(gone)?;
    // As for closing its connection.
    if !caller.owns(&holder.user) {
        caller.require_administrator()?;
    }
    if !force && !head.local_only {
        check_room(app, &queue, holder.unacked)?;
    }
    let unanswered = "the consumer's connection has closed or is busy; list its messages and retry";
    let silent = || ApiError::unavailable(unanswered);
    if holder.node != app.admin.node_name() {
        return app.broadcast_find(caller, head).await.ok_or_else(silent);
    }
    let released = app.admin.release_holder(queue.id, holder_id).await.ok_or_else(silent)?;
    if released == 0 && holder.unacked > 0 {
        return Err(ApiError::bad_request(
            "nothing was released: the consumer has settled its messages just now, or holds them in \
             an open transaction or with MQTT's QoS 2, which only closing its connection ends",
        ));
    }
    reply(Released { released })
}

/// Refuses a release of `n` messages after which the queue's own settings may drop some.
fn check_room(app: &App, queue: &QueueMeta, n: u64) -> Result<(), ApiError> {
    let settings = &queue.settings;
    let counts = app.admin.queue_metrics(queue.id).unwrap_or_default().counts;
    let overflows = settings.max_length.is_some_and(|max| counts.ready + n > max)
        || settings
            .max_length_bytes
            .is_some_and(|max| counts.ready_bytes + counts.unacked_bytes > max);
    // With the other strategy, each message's route decides whether its dead letter is kept.
    let keeps_dead_letters = settings.dead_letter.is_some()
        && settings.dead_letter_strategy == DeadLetterStrategy::AtLeastOnce;
    let limit = match settings.message_ttl {
        _ if n == 0 || keeps_dead_letters => return Ok(()),
        _ if overflows && settings.overflow == Overflow::DropHead => "length limit",
        Some(_) => "message TTL",
        None => return Ok(()),
    };
    Err(ApiError::bad_request(format!(
        "the queue's {limit} may drop the released messages, and only at-least-once \
         dead-lettering is sure to keep them; check their dead-letter route, and force the release"
    )))
}
