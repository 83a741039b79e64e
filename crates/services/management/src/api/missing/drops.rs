//! `/leveret/drops`: the messages that the nodes have recently dropped.
//!
//! Each node knows only the drops that it has decided. The node that receives the request merges
//! them, and removes the messages that the caller may not read: only it can ask the caller's
//! backend.

use super::{check_each, may_read};
use crate::admin::Feature;
use crate::api::{ApiResult, App, Request, exchange_name, reply};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use crate::list::LISTING;
use crate::sort;
use leveret_api::{self as api, DropParameters};
use leveret_model::auth::Resource;
use leveret_model::drops::{DropCause, DropSite};
use leveret_model::error::Permission;
use leveret_model::exchange::delay;
use leveret_model::view::{DropGroup, DropQuery, DropSample, Table, TableView};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

const GROUPS_DEFAULT: usize = 50;
const MESSAGES_DEFAULT: usize = 10;

/// The maximum product of a request's groups and messages per group.
const LISTED_MAX: usize = 2000;

pub(in crate::api) async fn list(request: Request) -> ApiResult {
    let vhosts = request.app.read(|topology| {
        let names = topology.vhosts().map(|vhost| vhost.name());
        names.filter(|name| request.caller.can_list_objects(topology, name)).cloned().collect()
    });
    reply_drops(request, vhosts).await
}

pub(in crate::api) async fn list_in(request: Request) -> ApiResult {
    let [vhost] = request.path();
    request.app.check_vhost_access(&request.caller, &vhost)?;
    reply_drops(request, vec![vhost.into()]).await
}

async fn reply_drops(request: Request, vhosts: Vec<Arc<str>>) -> ApiResult {
    let Request { app, caller, head, .. } = &request;
    let query = to_query(request.parse_query()?, vhosts)?;
    let n_groups = query.n_groups_max;
    let n_messages = query.n_samples_max;
    // One more group shows whether any is left out.
    let mut groups = of_this_node(app, DropQuery { n_groups_max: n_groups + 1, ..query }).await?;
    if head.local_only {
        return reply(api::RecentDrops { groups, more: false });
    }
    let mut peers = app.gather(caller, head).await;
    groups.extend(peers.take_values().flat_map(|it| api::read::<api::RecentDrops>(&it).groups));
    let mut groups = merge(groups, n_messages);
    let more = groups.len() > n_groups;
    groups.truncate(n_groups);
    restrict(app, caller, &mut groups).await;
    Ok(peers.mark_missing(reply(api::RecentDrops { groups, more })?))
}

fn to_query(wanted: DropParameters, vhosts: Vec<Arc<str>>) -> Result<DropQuery, ApiError> {
    let n_groups_max = wanted.groups.unwrap_or(GROUPS_DEFAULT);
    let n_samples_max = wanted.messages.unwrap_or(MESSAGES_DEFAULT);
    if !(1..=LISTED_MAX).contains(&n_groups_max.saturating_mul(n_samples_max.max(1))) {
        let reason = format!("groups times messages must be between 1 and {LISTED_MAX}");
        return Err(ApiError::bad_request(reason));
    }
    let mut sites = Vec::from_iter(wanted.queue.map(|name| DropSite::Queue(name.into())));
    if let Some(name) = wanted.exchange.as_deref().map(exchange_name) {
        sites.push(DropSite::Exchange(name.into()));
        sites.push(DropSite::Queue(delay::queue_name(name).into()));
    }
    let cause = wanted.reason.as_deref().map(parse_cause).transpose()?;
    Ok(DropQuery { vhosts, sites, cause, id: None, n_groups_max, n_samples_max })
}

fn parse_cause(reason: &str) -> Result<DropCause, ApiError> {
    DropCause::ALL.into_iter().find(|cause| cause.as_str() == reason).ok_or_else(|| {
        let known = DropCause::ALL.map(DropCause::as_str).join(", ");
        ApiError::bad_request(format!("unknown reason {reason}; valid reasons are {known}"))
    })
}

/// Returns this node's drops, with all their messages.
pub(super) async fn of_this_node(
    app: &App,
    query: DropQuery,
) -> Result<Vec<api::DropGroup>, ApiError> {
    let admin = Arc::clone(app.admin_for(Feature::Search)?);
    let node = admin.node_name().to_owned();
    let work =
        move || Ok(admin.recent_drops(&query).iter().map(|group| to_api(group, &node)).collect());
    LISTING.run(work).await
}

/// Joins the groups that several nodes have, and sorts groups and messages with the latest first.
pub(super) fn merge(groups: Vec<api::DropGroup>, n_messages_max: usize) -> Vec<api::DropGroup> {
    let mut merged = BTreeMap::<_, api::DropGroup>::new();
    for mut group in groups {
        let key = [&group.vhost, &group.kind, &group.name, &group.reason].map(String::clone);
        if let Some(other) = merged.remove(&key) {
            group.count += other.count;
            group.not_kept += other.not_kept;
            (group.first, group.last) = (group.first.min(other.first), group.last.max(other.last));
            group.messages.extend(other.messages);
            sort::by_key(&mut group.messages, |message| Reverse(message.time));
            group.messages.truncate(n_messages_max);
        }
        merged.insert(key, group);
    }
    let mut groups = Vec::from_iter(merged.into_values());
    sort::by_key(&mut groups, |group| Reverse(group.last));
    groups
}

/// Removes the messages that the caller may not read, and the connections that it may not see.
pub(super) async fn restrict(app: &App, caller: &Caller, groups: &mut [api::DropGroup]) {
    let is_readable = |group: &api::DropGroup| {
        let resource = if group.kind == "queue" { Resource::Queue } else { Resource::Exchange };
        may_read(app, caller, &group.vhost, resource(&group.name))
    };
    let readable = check_each(caller, groups, is_readable).await;
    for (group, readable) in groups.iter_mut().zip(readable) {
        group.readable = readable;
        if !readable {
            group.messages.clear();
        }
        if group.kind == "exchange" {
            restrict_topics(app, caller, group).await;
        }
        let publishers = group.messages.iter_mut().filter_map(|it| it.publisher.as_mut());
        for publisher in publishers.filter(|it| !caller.is_monitor() && !caller.owns(&it.user)) {
            (publisher.connection, publisher.client_name) = (None, None);
        }
    }
}

/// Removes the messages of an exchange whose keys the caller could not bind to.
async fn restrict_topics(app: &App, caller: &Caller, group: &mut api::DropGroup) {
    let user = caller.user();
    let vhost = &group.vhost;
    let exchange = &group.name;
    // `check_topic` allows every key of a deleted exchange, whose type is no longer known.
    let is_uncheckable = app.read(|topology| {
        topology.vhost(vhost).is_some_and(|found| {
            let is_restricted =
                user.grant.is_some() || found.topic_permissions_of(&user.name, exchange).is_some();
            is_restricted && !user.operator && found.exchange(exchange).is_none()
        })
    });
    if is_uncheckable {
        group.readable = false;
        return group.messages.clear();
    }
    let may_bind = |message: &api::DroppedMessage| {
        let key = message.routing_key.as_bytes();
        app.read(|it| it.check_topic(user, vhost, Permission::Read, exchange, key).is_ok())
    };
    let mut allowed = check_each(caller, &group.messages, may_bind).await.into_iter();
    group.messages.retain(|_| allowed.next() == Some(true));
}

fn to_api(group: &DropGroup, node: &str) -> api::DropGroup {
    let (kind, name) = match &group.site {
        DropSite::Queue(name) => ("queue", name),
        DropSite::Exchange(name) => ("exchange", name),
    };
    api::DropGroup {
        vhost: group.vhost.to_string(),
        kind: kind.to_owned(),
        name: name.to_string(),
        reason: group.cause.as_str().to_owned(),
        explanation: explain(group.cause).to_owned(),
        count: group.n_messages,
        not_kept: group.n_messages.saturating_sub(group.n_kept),
        first: group.first.0,
        last: group.last.0,
        readable: true,
        messages: group.samples.iter().map(|sample| sample_to_api(sample, node)).collect(),
    }
}

fn sample_to_api(sample: &DropSample, node: &str) -> api::DroppedMessage {
    let sample = sample.clone();
    let headers = sample.headers.and_then(|bytes| Table::try_from(TableView::new(&bytes)).ok());
    api::DroppedMessage {
        time: sample.at.0,
        node: node.to_owned(),
        exchange: sample.exchange,
        routing_key: sample.routing_key,
        message_id: sample.message_id,
        correlation_id: sample.correlation_id,
        user_id: sample.user_id,
        app_id: sample.app_id,
        headers: headers.as_ref().map(json::table),
        payload_bytes: sample.body_bytes,
        publisher: sample.publisher.map(|publisher| api::DropPublisher {
            connection: Some(publisher.connection),
            client_name: publisher.name,
            user: publisher.user,
        }),
    }
}

fn explain(cause: DropCause) -> &'static str {
    match cause {
        DropCause::Expired => "The TTL ran out, and the queue has no dead-letter exchange.",
        DropCause::MaxLength => {
            "The queue was over its length limit, and has no dead-letter exchange."
        }
        DropCause::Rejected => "A consumer rejected it, and the queue has no dead-letter exchange.",
        DropCause::DeliveryLimit => {
            "It exceeded the delivery limit, and the queue has no dead-letter exchange."
        }
        DropCause::DeadLetterUnroutable => {
            "The dead-letter exchange does not exist or has no matching binding."
        }
        DropCause::DeadLetterCycle => {
            "The dead-letter route leads back to a queue that it has died in."
        }
        DropCause::DeadLetterRefused => "The dead-letter queue refused it.",
        DropCause::DelayedUnroutable => "No binding matched when its delay ended.",
        DropCause::Duplicate => "Deduplication suppressed it.",
        DropCause::Refused => {
            "The queue was full or unavailable, and the publisher uses no confirms."
        }
        DropCause::Unroutable => "No binding matched, and it was not published as mandatory.",
        DropCause::Purged => "It was purged or deleted on request.",
        DropCause::QueueDeleted => "The queue was deleted.",
        DropCause::QueueUnused => "The queue was deleted by auto-delete or x-expires.",
        DropCause::NodeLost => "The node of this non-durable queue was lost.",
        DropCause::StalePromotion => "A replica that was not in sync became the leader.",
        DropCause::Corrupt => "It could not be read from the disk.",
        DropCause::Retention => "The stream's retention limits removed it.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_of_several_nodes_are_joined_with_their_latest_messages() {
        let group = |name: &str, times: [u64; 2]| api::DropGroup {
            name: name.to_owned(),
            count: 5,
            not_kept: 3,
            first: times[1],
            last: times[0],
            messages: times.map(|time| api::DroppedMessage { time, ..Default::default() }).into(),
            ..api::DropGroup::default()
        };
        let merged = merge(vec![group("b", [4, 1]), group("a", [3, 3]), group("b", [5, 2])], 3);
        let [b, a] = &merged[..] else { panic!("{merged:?}") };
        assert_eq!((b.count, b.not_kept, b.first, b.last, a.count), (10, 6, 1, 5, 5));
        assert_eq!(Vec::from_iter(b.messages.iter().map(|it| it.time)), [5, 4, 2]);
    }

    #[test]
    fn size_of_a_list_is_limited() {
        let is_accepted = |(groups, messages)| {
            let (groups, messages) = (Some(groups), Some(messages));
            let given =
                DropParameters { queue: None, exchange: None, reason: None, groups, messages };
            to_query(given, Vec::new()).is_ok()
        };
        let sizes = [(20, 100), (LISTED_MAX, 0), (21, 100), (0, 1), (usize::MAX, 2)];
        assert_eq!(sizes.map(is_accepted), [true, true, false, false, false]);
    }
}
