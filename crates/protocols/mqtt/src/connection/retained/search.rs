//! Finds the retained messages of a connection's new subscriptions, in bounded steps.
//!
//! A second pass follows the first, for the messages that were routed before the binding and stored
//! afterwards. Both leave out a message that a live one has overtaken.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use foldhash::HashMap;
use leveret_model::Timestamp;

use super::Found;
use crate::codec::Options;
use crate::connection::subscriptions::Subscriptions;
use crate::hub::SharedStore;
use crate::limits::{LIVE_TOPIC_BYTES_MAX, LIVE_TOPICS_MAX, TOPICS_PER_STEP};
use crate::store::entry::Value;
use crate::store::replay::ScanPosition;
use crate::store::{Slot, Store};
use crate::topic::tree::TopicTree;

#[derive(Default)]
pub(super) struct Searches {
    by_filter: BTreeMap<Arc<str>, Search>,
    /// The filters that are in a pass, by the number of their search.
    ready: BTreeMap<u64, Arc<str>>,
    /// The number of searches that await their SUBACK.
    n_announced: usize,
    /// The number of searches so far.
    n_searches: u64,
    live: HashMap<Box<str>, Live>,
    /// The bytes of its topics.
    live_bytes: usize,
    /// `n_searches` when `live` last had no room.
    n_searches_at_overflow: u64,
}

struct Search {
    number: u64,
    stage: Stage,
    /// The next topic to examine.
    from: Arc<str>,
    /// The store's changes that preceded the subscription.
    n_earlier_changes: u64,
    /// The last change that may be sent, if live messages have passed unrecorded since.
    last_change: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Announced,
    FirstPass,
    BetweenPasses,
    SecondPass,
}

/// The newest live message of a topic that the client has been sent.
#[derive(Clone, Copy)]
struct Live {
    /// It concerns the searches with a lower number.
    n_searches: u64,
    /// Its version as a retained message, and otherwise the greatest.
    version: u64,
}

impl Searches {
    pub(super) fn announce(&mut self, filter: Arc<str>, from: Arc<str>, n_earlier_changes: u64) {
        self.cancel(&filter);
        let number = self.n_searches;
        let stage = Stage::Announced;
        self.n_searches += 1;
        self.n_announced += 1;
        let search = Search { number, stage, from, n_earlier_changes, last_change: None };
        self.by_filter.insert(filter, search);
    }

    pub(super) fn start(&mut self, filter: &str) {
        let search = self.by_filter.get_mut(filter);
        // A SUBSCRIBE can name a filter twice.
        if let Some(search) = search.filter(|search| search.stage == Stage::Announced) {
            search.stage = Stage::FirstPass;
            self.n_announced -= 1;
            self.ready.insert(search.number, filter.into());
        }
    }

    pub(super) fn cancel(&mut self, filter: &str) {
        if let Some(search) = self.by_filter.remove(filter) {
            self.n_announced -= usize::from(search.stage == Stage::Announced);
            self.ready.remove(&search.number);
        }
    }

    /// Starts the second passes that can find anything. All first passes must have ended.
    pub(super) fn start_second_passes(&mut self, n_changes: u64) {
        self.by_filter.retain(|_, search| search.n_earlier_changes != n_changes);
        for (filter, search) in &mut self.by_filter {
            search.stage = Stage::SecondPass;
            self.ready.insert(search.number, Arc::clone(filter));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_filter.is_empty()
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn has_unfinished(&self) -> bool {
        self.has_ready() || self.n_announced > 0
    }

    /// Returns the first passes that have not ended.
    pub(super) fn positions(&self) -> Vec<ScanPosition> {
        let unfinished = self.by_filter.iter().filter(|(_, search)| search.is_first());
        let position = |(filter, search): (&Arc<str>, &Search)| ScanPosition {
            filter: Arc::clone(filter),
            from: Arc::clone(&search.from),
        };
        unfinished.map(position).collect()
    }

    /// Returns `false` if one step shows that no first pass will find a message.
    pub(super) fn may_find_any(&self, store: &Store) -> bool {
        let mut budget = TOPICS_PER_STEP;
        let stop_at_value = |_: &Arc<str>, slot: &Slot| match slot.value {
            Some(_) => ControlFlow::Break(()),
            None => ControlFlow::Continue(()),
        };
        let mut unfinished = self.by_filter.iter().filter(|(_, search)| search.is_first());
        unfinished.any(|(filter, search)| {
            store
                .retained()
                .visit_topics(filter, &search.from, &mut budget, stop_at_value)
                .is_some()
        })
    }

    /// Offers the next messages to `take`, until it declines one or the step is over.
    pub(super) fn step(
        &mut self,
        store: &Store,
        subscriptions: &Subscriptions,
        now: Timestamp,
        mut take: impl FnMut(Found) -> bool,
    ) {
        let mut budget = TOPICS_PER_STEP;
        while budget > 0
            && let Some(first) = self.ready.first_entry()
        {
            let filter = first.get();
            let (Some(search), Some(options)) =
                (self.by_filter.get_mut(filter), subscriptions.get(filter))
            else {
                unreachable!("a search ends with its subscription");
            };
            let offer = |topic: &Arc<str>, slot: &Slot| {
                let is_wanted = search.wants(slot, self.live.get(&**topic));
                let found = is_wanted.then(|| found(topic, slot, options, now)).flatten();
                match found.is_none_or(&mut take) {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            };
            if let Some(next) =
                store.retained().visit_topics(filter, &search.from, &mut budget, offer)
            {
                search.from = next;
                return;
            }
            budget = budget.saturating_sub(1);
            if search.stage == Stage::FirstPass && search.last_change.is_none() {
                search.stage = Stage::BetweenPasses;
                search.from = Arc::default();
            } else {
                self.by_filter.remove(filter);
            }
            first.remove();
        }
    }

    /// Returns the retained message that a first pass has yet to send, if a live message of its
    /// topic may be newer. `version` is that of the live message, if it is retained.
    pub(super) fn find_older(
        &self,
        topic: &str,
        version: Option<u64>,
        subscriptions: &Subscriptions,
        store: &SharedStore,
        now: Timestamp,
    ) -> Option<Found> {
        if !self.has_unfinished() {
            return None;
        }
        let store = store.lock();
        let (topic, slot) = store.retained().get_key_value(topic)?;
        if version.is_some_and(|version| version <= slot.stamp.version) {
            return None;
        }
        let is_pending = |search: &Search| {
            search.is_first()
                && search.from <= *topic
                && search.wants(slot, self.live.get(&**topic))
        };
        let mut matching = subscriptions.matching(topic).into_iter();
        let subscription = matching.find(|subscription| {
            self.by_filter.get(&subscription.filter).is_some_and(is_pending)
        })?;
        found(topic, slot, subscription.options, now)
    }

    /// Notes a live message that is being sent. One that has pulled a retained message ahead is
    /// always recorded, which the number of retained messages bounds.
    pub(super) fn note_live(
        &mut self,
        topic: &str,
        version: Option<u64>,
        has_pulled: bool,
        store: &SharedStore,
    ) {
        let mut live = Live { n_searches: self.n_searches, version: version.unwrap_or(u64::MAX) };
        let has_room = self.live.len() < LIVE_TOPICS_MAX
            && self.live_bytes + topic.len() <= LIVE_TOPIC_BYTES_MAX;
        if let Some(known) = self.live.get_mut(topic) {
            if known.n_searches == live.n_searches {
                live.version = live.version.max(known.version);
            }
            *known = live;
        } else if has_pulled || has_room && !self.is_empty() {
            self.live_bytes += topic.len();
            self.live.insert(topic.into(), live);
        } else if self.n_searches_at_overflow != self.n_searches {
            self.n_searches_at_overflow = self.n_searches;
            self.leave_changes_to_live(store.lock().n_retained_changes());
        }
    }

    /// Ends the second passes, and keeps the first ones from sending any later change.
    fn leave_changes_to_live(&mut self, n_changes: u64) {
        self.by_filter.retain(|_, search| search.is_first());
        self.ready.retain(|_, filter| self.by_filter.contains_key(filter));
        for search in self.by_filter.values_mut() {
            search.last_change.get_or_insert(n_changes);
        }
    }
}

impl Search {
    fn is_first(&self) -> bool {
        matches!(self.stage, Stage::Announced | Stage::FirstPass)
    }

    fn wants(&self, slot: &Slot, live: Option<&Live>) -> bool {
        let live_version =
            live.filter(|live| self.number < live.n_searches).map(|live| live.version);
        if self.is_first() {
            self.last_change.is_none_or(|last| slot.change <= last)
                && live_version.is_none_or(|version| version <= slot.stamp.version)
        } else {
            slot.change > self.n_earlier_changes
                && live_version.is_none_or(|version| version < slot.stamp.version)
        }
    }
}

/// Returns the retained message of a topic, with default options.
pub(super) fn find_one(store: &Store, topic: &Arc<str>, now: Timestamp) -> Option<Found> {
    found(topic, store.retained().get(topic)?, Options::default(), now)
}

fn found(topic: &Arc<str>, slot: &Slot, options: Options, now: Timestamp) -> Option<Found> {
    let value = slot.value.as_ref()?;
    let Value::Retained(message) = &**value else { unreachable!("the table has only messages") };
    let is_current = message.expires_at.is_none_or(|at| at > now);
    is_current.then(|| Found { topic: Arc::clone(topic), value: Arc::clone(value), options })
}
