//! `/leveret/messages/VHOST/ID`: searches a vhost for a message id or correlation id.
//!
//! In one step each node scans the queues that it leads, in a fixed order and for a bounded time.
//! The response has a cursor with the place of each node that is not done, so the server keeps no
//! state and a client cancels by stopping.

use super::holders::name_holders;
use super::{check_each, drops, may_read};
use crate::admin::{Admin, Feature};
use crate::api::workbench::{SCAN_MS, SCANNING, death_to_api};
use crate::api::{ApiResult, App, Request, reply};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::sort;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use leveret_api::{self as api, SearchParameters};
use leveret_model::auth::Resource;
use leveret_model::browse::{BrowsedMessage, Cursor};
use leveret_model::limits::NAME_BYTES_MAX;
use leveret_model::view::{DropQuery, LeaderView, MessageState, Properties, Scan, WorkbenchError};
use leveret_model::{QueueId, QueueMeta, Seq, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The number of matches at which a node ends its step.
const FOUND_MAX: usize = 100;

/// The most groups of drops that a node reports, and the most messages of each.
const DROPS_MAX: usize = 20;

/// The most queues that the sentence about unsearched queues names.
const NAMED_MAX: usize = 5;

/// The place of each node that has more to search, by its name.
type Places = BTreeMap<String, Place>;

/// The place at which a node continues.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Place {
    /// The [`rank`] of the queue.
    queue: (bool, String),
    /// The cursor and the ends of its scan, if that has begun.
    scan: Option<(String, Vec<u64>)>,
}

pub(in crate::api) async fn get(request: Request) -> ApiResult {
    let [vhost, id] = request.path();
    let Request { app, caller, head, .. } = &request;
    let all = app.read_vhost(caller, &vhost, |topology| {
        let Some(vhost) = topology.vhost(&vhost) else { return Vec::new() };
        vhost.queues().cloned().collect()
    })?;
    if id.len() > NAME_BYTES_MAX {
        return Err(ApiError::bad_request(format!("an id has at most {NAME_BYTES_MAX} bytes")));
    }
    let from =
        request.parse_query::<SearchParameters>()?.from.as_deref().map(decode).transpose()?;
    // This comes first, because peers know only the permissions that were checked here.
    let (led_here, left_out) = sort_out(app, caller, all).await;
    let own = search_here(app, (&vhost, &id), led_here, from.as_ref());
    if head.local_only {
        return reply(own.await?);
    }
    let (own, mut peers) = tokio::join!(own, app.gather(caller, head));
    let mut search = join(own?, peers.take_values().map(|part| api::read(&part)))?;
    if from.is_none() {
        search.unsearched.extend(left_out);
    }
    let has_more = |node: &&Arc<str>| from.as_ref().is_none_or(|from| from.contains_key(&***node));
    search.unsearched.extend(peers.missing.iter().filter(has_more).map(|node| api::Unsearched {
        reason: "node_missing".to_owned(),
        explanation: format!(
            "The queues and drops of {node} were not searched: it did not respond."
        ),
    }));
    name_holders(app, caller, head, &vhost, &mut search.found).await;
    drops::restrict(app, caller, &mut search.dropped).await;
    search.dropped.retain(|group| !group.messages.is_empty());
    Ok(peers.mark_missing(reply(search)?))
}

/// Returns the queues that this node searches, and the sentences about those that no node does.
async fn sort_out(
    app: &App,
    caller: &Caller,
    mut queues: Vec<Arc<QueueMeta>>,
) -> (Vec<Arc<QueueMeta>>, Vec<api::Unsearched>) {
    // The queue of a recent-history exchange has only copies.
    queues.retain(|queue| {
        queue.settings.delays_for.is_some()
            || queue.scheduling_topic().is_some()
            || Resource::Queue(&queue.name).owning_exchange().is_none()
    });
    let is_readable =
        |it: &Arc<QueueMeta>| may_read(app, caller, &it.vhost, Resource::Queue(&it.name));
    let readable = check_each(caller, &queues, is_readable).await;
    let mut led_here = Vec::new();
    let mut left_out = BTreeMap::<_, Vec<_>>::new();
    for (queue, is_readable) in queues.into_iter().zip(readable) {
        let why = match app.admin.leader(queue.id) {
            _ if !is_readable => ("not_permitted", "you lack the read permission"),
            _ if queue.exclusive_owner.is_some() => ("exclusive", "they are exclusive"),
            LeaderView::Nobody => ("no_leader", "they have no leader"),
            LeaderView::There(_) => continue,
            LeaderView::Here => {
                led_here.push(queue);
                continue;
            }
        };
        left_out.entry(why).or_default().push(Arc::clone(&queue.name));
    }
    let sentences = left_out.iter().map(|((reason, why), names)| unsearched(reason, why, names));
    (led_here, sentences.collect())
}

/// Makes this node's step, unless it has finished in an earlier one.
async fn search_here(
    app: &App,
    (vhost, id): (&str, &str),
    mut queues: Vec<Arc<QueueMeta>>,
    from: Option<&Places>,
) -> Result<api::MessageSearch, ApiError> {
    let node = app.admin.node_name().to_owned();
    let Some(place) = from.map_or_else(|| Some(Place::default()), |it| it.get(&node).cloned())
    else {
        return Ok(api::MessageSearch::default());
    };
    let admin = Arc::clone(app.admin_for(Feature::Search)?);
    let wanted = id.to_owned();
    let work = move || {
        sort::by(&mut queues, |a, b| rank(a).cmp(&rank(b)));
        let ranked = Vec::from_iter(queues.iter().map(|queue| (rank(queue), queue.id)));
        let (mut search, next) = Step::new(&*admin, &wanted, &|| admin.now()).run(&ranked, &place);
        search.next = next.map(|place| encode(&Places::from([(node, place)])));
        Ok(search)
    };
    let mut search = SCANNING.run(work).await?;
    if from.is_none() {
        let query = DropQuery {
            vhosts: vec![vhost.into()],
            id: Some(id.to_owned()),
            n_groups_max: DROPS_MAX,
            n_samples_max: DROPS_MAX,
            ..DropQuery::default()
        };
        search.dropped = drops::of_this_node(app, query).await?;
    }
    Ok(search)
}

/// Adds the steps of the peers to this node's.
fn join(
    own: api::MessageSearch,
    others: impl Iterator<Item = api::MessageSearch>,
) -> Result<api::MessageSearch, ApiError> {
    let mut all = api::MessageSearch::default();
    let mut places = Places::new();
    for part in [own].into_iter().chain(others) {
        all.found.extend(part.found);
        all.dropped.extend(part.dropped);
        all.unsearched.extend(part.unsearched);
        all.queues_searched += part.queues_searched;
        all.messages_searched += part.messages_searched;
        places.extend(part.next.as_deref().map(decode).transpose()?.unwrap_or_default());
    }
    all.dropped = drops::merge(all.dropped, DROPS_MAX);
    all.next = (!places.is_empty()).then(|| encode(&places));
    Ok(all)
}

/// The order of the search. Streams come last, because they may be very long.
fn rank(queue: &QueueMeta) -> (bool, &str) {
    (queue.settings.stream.is_some(), &queue.name)
}

/// One node's part of one step.
struct Step<'a> {
    admin: &'a dyn Admin,
    id: &'a [u8],
    now: &'a dyn Fn() -> Timestamp,
    deadline: Timestamp,
    search: api::MessageSearch,
}

impl<'a> Step<'a> {
    fn new(admin: &'a dyn Admin, id: &'a str, now: &'a dyn Fn() -> Timestamp) -> Self {
        let deadline = now().plus(SCAN_MS);
        let search = api::MessageSearch::default();
        Self { admin, id: id.as_bytes(), now, deadline, search }
    }

    /// Searches the sorted queues from `from` on, and returns where it has stopped.
    fn run(
        mut self,
        queues: &[((bool, &str), QueueId)],
        from: &Place,
    ) -> (api::MessageSearch, Option<Place>) {
        let first = (from.queue.0, from.queue.1.as_str());
        let mut failures = BTreeMap::<_, Vec<_>>::new();
        let mut next = None;
        for &(rank @ (is_stream, name), queue) in queues.iter().filter(|it| it.0 >= first) {
            let place = |scan| Some(Place { queue: (is_stream, name.to_owned()), scan });
            if self.is_over() {
                next = place(None);
                break;
            }
            let begun = if rank == first { from.scan.as_ref() } else { None };
            match self.scan(queue, name, begun) {
                Ok(None) => self.search.queues_searched += 1,
                Ok(rest) => {
                    next = place(rest);
                    break;
                }
                Err(WorkbenchError::QueueGone) => {}
                Err(error) => failures.entry(error.to_string()).or_default().push(name.into()),
            }
        }
        let failures = failures.iter().take(NAMED_MAX);
        self.search.unsearched =
            failures.map(|(why, names)| unsearched("failed", why, names)).collect();
        (self.search, next)
    }

    /// Whether the step must end. It first makes some progress, so that a search ends.
    fn is_over(&self) -> bool {
        let has_begun = self.search.messages_searched + self.search.queues_searched > 0;
        self.search.found.len() >= FOUND_MAX || (has_begun && (self.now)() >= self.deadline)
    }

    /// Scans one queue, and returns the rest of the scan if the step ends before the queue does.
    fn scan(
        &mut self,
        queue: QueueId,
        name: &str,
        begun: Option<&(String, Vec<u64>)>,
    ) -> Result<Option<(String, Vec<u64>)>, WorkbenchError> {
        let from = begun.and_then(|(cursor, _)| Cursor::parse(cursor));
        let until = begun.map(|(_, ends)| Vec::from_iter(ends.iter().copied().map(Seq)));
        let scan = Scan { queue, from, until, ..Scan::default() };
        let admin = self.admin;
        let scanned = admin.scan_stored(&scan, &mut |message| {
            if self.is_over() {
                return ControlFlow::Break(());
            }
            self.search.messages_searched += 1;
            let properties = Properties::new(message.record.properties());
            if [properties.message_id(), properties.correlation_id()].contains(&Some(self.id))
                && let Some(state) = admin.message_state(queue, message.cursor.seq)
            {
                self.search.found.push(to_api(name, message, state));
            }
            ControlFlow::Continue(())
        })?;
        // Messages that arrive during the search are left out, so that it ends.
        let ends = scan.until.unwrap_or(scanned.outline.ends);
        Ok(scanned.next.map(|next| (next.to_string(), ends.iter().map(|end| end.0).collect())))
    }
}

fn to_api(queue: &str, message: &BrowsedMessage<'_>, state: MessageState) -> api::FoundMessage {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let properties = Properties::new(message.record.properties());
    let (state, consumer_tag, delayed_until) = match state {
        MessageState::Ready => ("ready", None, None),
        MessageState::Unacked(tag) => ("unacked", tag.map(|tag| tag.to_string()), None),
        MessageState::Delayed(until) => ("delayed", None, Some(until.0)),
        MessageState::DeadLetter => ("dead_letter", None, None),
        MessageState::Moving => ("moving", None, None),
    };
    api::FoundMessage {
        queue: queue.to_owned(),
        state: state.to_owned(),
        consumer_tag,
        delayed_until,
        id: message.id().to_string(),
        time: message.time().start().0,
        message_id: properties.message_id().map(text),
        correlation_id: properties.correlation_id().map(text),
        exchange: text(message.record.exchange()),
        routing_key: text(message.record.routing_key()),
        death: death_to_api(message),
    }
}

fn unsearched(reason: &str, why: &str, queues: &[Arc<str>]) -> api::Unsearched {
    let named = queues[..queues.len().min(NAMED_MAX)].join("', '");
    let more = queues.len().saturating_sub(NAMED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let explanation = format!("Some queues were not searched, because {why}: '{named}'{more}.");
    api::Unsearched { reason: reason.to_owned(), explanation }
}

fn encode(places: &Places) -> String {
    URL_SAFE_NO_PAD.encode(api::to_json(places).to_string())
}

fn decode(text: &str) -> Result<Places, ApiError> {
    let places = URL_SAFE_NO_PAD.decode(text).ok().and_then(|it| serde_json::from_slice(&it).ok());
    places.ok_or_else(|| ApiError::bad_request("from is not from an earlier response"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::workbench::filter::tests::with_message;
    use crate::testing::Fake;
    use leveret_model::browse::Era;
    use leveret_model::view::{QueueOutline, Scanned, Visitor};
    use leveret_model::{QueueCounts, Table};
    use std::cell::Cell;

    /// Queue `n` has `n` messages with the id `m1`, but queue 1 has no leader here.
    fn scan_stored(scan: &Scan, visit: Visitor<'_>) -> Result<Scanned, WorkbenchError> {
        if scan.queue.0 == 1 {
            return Err(WorkbenchError::NotLeader);
        }
        let era = Era::default();
        let first = scan.from.map_or(0, |from| from.seq.0);
        let mut positions = (first..scan.queue.0).map(|at| Cursor { era, seq: Seq(at) });
        let next = with_message(&Table::new(), |it| positions.find(|_| visit(it).is_break()));
        let outline = QueueOutline { era, counts: QueueCounts::default(), ends: Vec::new() };
        Ok(Scanned { outline, n_visited: 0, next })
    }

    /// Returns the steps of a whole search in which each look at the clock takes `ms`.
    fn steps(id: &str, ms: u64) -> Vec<api::MessageSearch> {
        let queues = [("a", 150), ("b", 1), ("c", 0), ("d", 70)];
        let queues = queues.map(|(name, n)| ((false, name), QueueId(n)));
        let fake = Fake::new();
        *fake.scan.lock().unwrap() = scan_stored;
        let time = Cell::new(Timestamp(0));
        let now = || time.replace(time.get().plus(ms));
        let mut steps = Vec::new();
        let mut next = Some(Place::default());
        while let Some(place) = next {
            let (step, rest) = Step::new(&*fake, id, &now).run(&queues, &place);
            next = rest.map(|place| {
                decode(&encode(&[(String::new(), place)].into())).unwrap()[""].clone()
            });
            steps.push(step);
        }
        steps
    }

    #[test]
    fn steps_end_at_their_time_or_their_matches_and_together_see_each_message_once() {
        let found = Vec::from_iter(steps("m1", 0).iter().map(|step| step.found.len()));
        assert_eq!(found, [FOUND_MAX, FOUND_MAX, 20]);
        assert_eq!(steps("other", 0).len(), 1);
        for ms in [SCAN_MS / 7, 5 * SCAN_MS] {
            let steps = steps("other", ms);
            assert!(steps.len() > 25, "{}", steps.len());
            let all = join(api::MessageSearch::default(), steps.into_iter()).unwrap();
            assert_eq!((all.messages_searched, all.queues_searched, all.found.len()), (220, 3, 0));
            let [failed] = &all.unsearched[..] else { panic!("{all:?}") };
            assert!(failed.explanation.ends_with("try again: 'b'."), "{failed:?}");
        }
    }
}
