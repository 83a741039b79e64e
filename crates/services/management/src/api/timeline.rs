//! `/leveret/timeline` and `/leveret/history`. Every node has a copy of both, so no peer is asked.

use super::{ApiResult, App, Request, reply};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::history::{ChartQuery, Scope, Timeline};
use crate::list::LISTING;
use crate::sort;
use leveret_api::{self as api, HistoryParameters, TimelineEntry, TimelineParameters};
use leveret_model::Timestamp;
use std::collections::HashMap;
use std::sync::Arc;

const LIMIT_DEFAULT: usize = 200;

/// The range of a history without `since` or `age`, in seconds.
const HISTORY_AGE_DEFAULT: u64 = 86_400;

pub(super) async fn entries(request: Request) -> ApiResult {
    let query: TimelineParameters = request.parse_query().map_err(ApiError::into_text)?;
    let Request { app, caller, .. } = request;
    let find = move || {
        let now = app.admin.now();
        let since = start_of(query.since, query.age, query.until.unwrap_or(now.0))?.unwrap_or(0);
        let access = Access::of(&app, &caller, now);
        let is_wanted = |it: &TimelineEntry| it.last_timestamp >= since && access.may_read(it);
        let mut found: Vec<_> = app.samples.archive().with_timeline(|timeline| {
            timeline.entries().filter(|entry| is_wanted(entry)).cloned().collect()
        });
        found.retain(|entry| matches(&query, entry));
        sort::by(&mut found, |a, b| (b.timestamp, &b.id).cmp(&(a.timestamp, &a.id)));
        let shown = found.iter().take(query.limit.unwrap_or(LIMIT_DEFAULT));
        let entries = shown.map(|entry| TimelineEntry::clone(entry)).collect();
        reply(api::Timeline { entries, total: found.len() as u64 })
    };
    LISTING.run(find).await
}

pub(super) async fn history(request: Request) -> ApiResult {
    let query: HistoryParameters = request.parse_query().map_err(ApiError::into_text)?;
    if query.node.is_some() {
        request.caller.require_monitoring()?;
    }
    LISTING.run(move || reply(chart(&request.app, &request.caller, &query)?)).await
}

fn chart(app: &App, caller: &Caller, query: &HistoryParameters) -> Result<api::History, ApiError> {
    let now = app.admin.now();
    let until = query.until.unwrap_or(now.0);
    let since = start_of(query.since, query.age, until)?;
    let since = since.unwrap_or_else(|| until.saturating_sub(HISTORY_AGE_DEFAULT * 1000));
    let access = Access::of(app, caller, now);
    let vhosts: Vec<Arc<str>> = match &query.vhost {
        Some(vhost) => vec![vhost.as_str().into()],
        None if caller.is_monitor() => Vec::new(),
        None => access.vhosts.iter().flatten().map(|(name, _)| Arc::clone(name)).collect(),
    };
    let scope = match (&query.vhost, &query.queue) {
        (None, Some(_)) => return Err(ApiError::bad_request("queue needs a vhost")),
        (None, None) if caller.is_monitor() => Scope::Totals,
        (Some(vhost), Some(queue)) if access.may_see(vhost, now.0) => Scope::Queue(vhost, queue),
        (Some(vhost), None) if access.may_see(vhost, now.0) => Scope::Vhosts(&vhosts),
        (Some(_), None) if caller.is_monitor() => Scope::Vhosts(&vhosts),
        (None, None) => Scope::Vhosts(&vhosts),
        (Some(_), _) => return Err(ApiError::hidden()),
    };
    let created = vhosts.iter().filter_map(|name| access.vhosts.as_ref()?.get(name));
    let query = ChartQuery {
        scope,
        node: query.node.as_deref(),
        since,
        until,
        visible_since: created.copied().max().unwrap_or(0),
        step_ms: query.step.map(|seconds| seconds.saturating_mul(1000)),
        is_visible: &|vhost, at| access.may_see(vhost, at),
    };
    Ok(app.samples.archive().with_charts(|charts| charts.chart(&query, now)))
}

/// Returns the start of a range, if the query has one.
fn start_of(since: Option<u64>, age: Option<u64>, until: u64) -> Result<Option<u64>, ApiError> {
    match (since, age) {
        (Some(_), Some(_)) => Err(ApiError::bad_request("give either since or age")),
        (Some(since), None) if since > until => {
            Err(ApiError::bad_request("the range starts after its end"))
        }
        _ => Ok(since.or_else(|| Some(until.saturating_sub(age?.saturating_mul(1000))))),
    }
}

fn matches(query: &TimelineParameters, entry: &TimelineEntry) -> bool {
    let has_prefix = |prefixes: &str| prefixes.split(',').any(|it| entry.event.starts_with(it));
    let contains = |text: &str| {
        let text = text.to_lowercase();
        let optional = [&entry.node, &entry.vhost, &entry.user].into_iter().flatten();
        let mut fields = optional.chain(&entry.names).chain([&entry.event, &entry.detail]);
        fields.any(|field| field.to_lowercase().contains(&text))
    };
    query.until.is_none_or(|until| entry.timestamp <= until)
        && (query.vhost.is_none() || entry.vhost.is_none() || entry.vhost == query.vhost)
        && (query.user.is_none() || entry.user == query.user)
        && (entry.warning || query.warnings != Some(true))
        && query.event.as_deref().is_none_or(has_prefix)
        && query.search.as_deref().is_none_or(contains)
}

/// The part of the past that a caller may see.
struct Access<'a> {
    caller: &'a Caller,
    /// The caller's vhosts, each with the time after the deletion of the last vhost of that name.
    /// `None` for an administrator, who also sees deleted vhosts.
    vhosts: Option<HashMap<Arc<str>, u64>>,
}

impl<'a> Access<'a> {
    /// Also collects the latest notes, so that callers see their own changes.
    fn of(app: &App, caller: &'a Caller, now: Timestamp) -> Self {
        let archive = app.samples.archive();
        archive.collect(&app.admin.timeline(), now);
        let vhosts = (!caller.is_administrator()).then(|| {
            let deleted = archive.with_timeline(Timeline::vhost_deletions);
            let since = |name: &str| deleted.get(name).map_or(0, |at| at + 1);
            app.read(|topology| {
                let names = topology.vhosts().map(|vhost| vhost.name());
                let own = names.filter(|name| caller.can_list_objects(topology, name));
                own.map(|name| (Arc::clone(name), since(name))).collect()
            })
        });
        Self { caller, vhosts }
    }

    fn may_see(&self, vhost: &str, at: u64) -> bool {
        self.vhosts.as_ref().is_none_or(|own| own.get(vhost).is_some_and(|since| at >= *since))
    }

    fn may_read(&self, entry: &TimelineEntry) -> bool {
        let has_tag = entry.tag == "management" || self.caller.user().has_tag(&entry.tag);
        (has_tag || self.caller.is_administrator())
            && entry.vhost.as_ref().is_none_or(|vhost| self.may_see(vhost, entry.timestamp))
    }
}
