//! [`Supervisor`]: starts and stops the links of one node so that they match a [`Plan`].
//!
//! Each start of a link is a new task, which first waits for the previous task with the same id.
//! Two definitions of a link therefore never run at once, and nor do a link and its cleanup.

mod pace;
mod shares;
mod task;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use leveret_model::Timestamp;
use leveret_model::parameter::ParameterValue;
use leveret_model::parameter::owner::Owner;
use leveret_model::view::{BoxFuture, LinkCounts, LinkId, LinkState, LinkView};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::warn;

use self::pace::Pacer;
use self::shares::Demand;
use self::task::{Instance, Task};
pub use crate::limits::LINKS_MAX;
use crate::plan::{Definition, Plan, Schedule, Wanted};
use crate::{Host, Link, LinkError, StopSignal, log};

/// What happens to the messages in transit when a link is ended by force.
const LATE_STOP_EFFECT: &str = "its messages in transit may be forwarded again, or be lost if its \
                                ack-mode is not on-confirm";

const INCOMPLETE_WARNING: &str = "the vhost's federation asks for too many links, or its upstream \
    patterns are too slow; some of its links are neither run nor listed";

/// The process around the supervisor.
pub trait Environment: Send + Sync {
    /// Returns the local broker as a link with this owner reaches it.
    fn host(&self, id: &LinkId, owner: Option<&Owner>) -> Arc<dyn Host>;
    /// Returns the runtime for the tasks of links.
    ///
    /// # Errors
    /// Fails if its threads cannot be started.
    fn runtime(&self) -> Result<Handle, LinkError>;
    /// Deletes the parameter of a completed shovel, unless its value is no longer `value`.
    fn delete_shovel<'a>(
        &'a self,
        id: &'a LinkId,
        value: &'a ParameterValue,
    ) -> BoxFuture<'a, Result<(), LinkError>>;
    /// Returns the current time.
    fn now(&self) -> Timestamp;
    /// Returns a random number.
    fn random(&self) -> u32;
    /// Creates a link.
    ///
    /// # Errors
    /// As [`Definition::build`].
    fn build(&self, definition: &Definition) -> Result<Arc<dyn Link>, LinkError> {
        definition.build()
    }
    /// Like [`Self::build`], with the time at which a dynamic shovel was defined. The default lacks
    /// that time, so a shovel that has moved here does not wait for its earlier consumer.
    ///
    /// # Errors
    /// As [`Self::build`].
    #[doc(hidden)]
    fn build_at(
        &self,
        definition: &Definition,
        _defined_at: Option<Timestamp>,
    ) -> Result<Arc<dyn Link>, LinkError> {
        self.build(definition)
    }
    /// Like [`Self::delete_shovel`], but keeps an equal shovel that was defined at another time.
    /// The default compares only the value.
    #[doc(hidden)]
    fn delete_shovel_at<'a>(
        &'a self,
        id: &'a LinkId,
        value: &'a ParameterValue,
        _defined_at: Option<Timestamp>,
    ) -> BoxFuture<'a, Result<(), LinkError>> {
        self.delete_shovel(id, value)
    }
}

/// Runs the links of one node.
pub struct Supervisor {
    environment: Arc<dyn Environment>,
    links_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: BTreeMap<LinkId, Entry>,
    elsewhere: BTreeSet<LinkId>,
    /// The latest task of each link, including links that have left. It may have ended.
    tasks: BTreeMap<LinkId, Task>,
    /// The links that have left but may still count messages.
    retired: Vec<Arc<Instance>>,
    /// The counters of the other links that have left.
    retired_counts: LinkCounts,
    /// By vhost.
    pacers: BTreeMap<Arc<str>, Arc<Pacer>>,
    n_over_limit: usize,
    /// See [`Schedule::incomplete`].
    incomplete: BTreeSet<Arc<str>>,
    is_shut_down: bool,
}

/// A link that is placed on this node.
struct Entry {
    wanted: Wanted,
    defined_at: Option<Timestamp>,
    instance: Result<Arc<Instance>, LinkError>,
    activity: Activity,
    /// Whether the link was running here when it lost its slot to another vhost.
    was_displaced: bool,
}

/// The share of a vhost: the running links that stay, and the further ones that start.
#[derive(Default)]
struct Room {
    n_kept: usize,
    n_new: usize,
}

enum Activity {
    /// Neither started nor stopped yet.
    New,
    /// Dropping the sender stops the task.
    Started {
        _stop: watch::Sender<bool>,
    },
    Stopped {
        reason: Arc<str>,
        since: Timestamp,
    },
}

impl Supervisor {
    /// Creates a supervisor that runs at most `links_max` links.
    #[must_use]
    pub fn new(environment: Arc<dyn Environment>, links_max: usize) -> Self {
        Self { environment, links_max, state: Mutex::default() }
    }

    /// Starts, replaces and stops links. It does not wait for any of them.
    #[doc(hidden)]
    pub fn follow(&self, Schedule { plan, defined_at, incomplete }: Schedule) {
        let Plan { here, elsewhere, start_delay, upstream_queues } = plan;
        let state = &mut *self.state.lock();
        if state.is_shut_down {
            return;
        }
        let mut old = std::mem::take(&mut state.entries);
        for (id, wanted) in here {
            let defined_at = defined_at.get(&id).copied();
            let entry = match old.remove(&id) {
                Some(entry) if entry.is_defined_by(&wanted, defined_at) => entry.update(wanted),
                replaced => {
                    state.retired.extend(replaced.and_then(|entry| entry.instance.ok()));
                    let pacer = state.pacer(&id.vhost);
                    let instance =
                        Instance::new(&self.environment, pacer, &id, &wanted, defined_at);
                    let activity = Activity::New;
                    Entry { wanted, defined_at, instance, activity, was_displaced: false }
                }
            };
            state.entries.insert(id, entry);
        }
        for (id, entry) in old {
            let is_removed = !elsewhere.contains(&id);
            if entry.is_started() {
                log::left(&id, is_removed);
            }
            // A link that the plan had no room for is still defined, and keeps its upstream queue.
            let is_left_out = incomplete.contains(&id.vhost) && !id.upstream.is_empty();
            let cleans_up = is_removed
                && !is_left_out
                && !upstream_queues.has_successor(&id, &entry.wanted.definition);
            self.retire(state, id, entry, cleans_up);
        }
        for vhost in incomplete.difference(&state.incomplete) {
            warn!(vhost = &**vhost, "{INCOMPLETE_WARNING}");
        }
        (state.elsewhere, state.incomplete) = (elsewhere, incomplete);
        self.start_or_stop(state, start_delay);
        state.forget_ended();
    }

    /// Stops all links for good. Those that take longer than `limit` are dropped.
    pub async fn shutdown(&self, limit: Duration) {
        let tasks = {
            let mut state = self.state.lock();
            state.is_shut_down = true;
            let since = self.environment.now();
            let reason = Arc::from("this node is shutting down");
            for entry in state.entries.values_mut() {
                entry.activity = Activity::Stopped { reason: Arc::clone(&reason), since };
            }
            std::mem::take(&mut state.tasks)
        };
        let all_ended = async {
            for task in tasks.into_values() {
                task.ended().await;
            }
        };
        if tokio::time::timeout(limit, all_ended).await.is_err() {
            warn!("a link did not stop in time; {LATE_STOP_EFFECT}");
        }
    }

    /// Stops a link that is no longer placed here. Only a link that ran here is cleaned up: the
    /// resources of a stopped one may belong to another broker.
    fn retire(&self, state: &mut State, id: LinkId, entry: Entry, cleans_up: bool) {
        let ran_here = entry.is_started() || (entry.was_displaced && entry.wanted.halt.is_none());
        let Ok(instance) = entry.instance else { return };
        if ran_here
            && cleans_up
            && let Ok(runtime) = self.environment.runtime()
        {
            let task = Task::clean_up(&runtime, state.tasks.remove(&id), &instance);
            state.tasks.insert(id, task);
        }
        state.retired.push(instance);
    }

    fn start_or_stop(&self, state: &mut State, delay: Duration) {
        let mut rooms = self.rooms(&state.entries);
        let now = self.environment.now();
        let mut n_over_limit = 0;
        let over_limit: Arc<str> =
            format!("this node runs {} links already, which is its limit", self.links_max).into();
        for (id, entry) in &mut state.entries {
            let room = rooms.entry(Arc::clone(&id.vhost)).or_default();
            let reason = match (&entry.wanted.halt, &entry.instance) {
                (Some(reason), _) => Arc::clone(reason),
                (None, Err(error)) => error.to_string().into(),
                (None, Ok(_)) if entry.is_started() && room.n_kept > 0 => {
                    room.n_kept -= 1;
                    continue;
                }
                (None, Ok(_)) if entry.is_started() || room.n_new == 0 => {
                    n_over_limit += 1;
                    entry.was_displaced |= entry.is_started();
                    entry.stop(&over_limit, now);
                    continue;
                }
                (None, Ok(instance)) => match self.start(&mut state.tasks, instance, delay) {
                    Ok(activity) => {
                        (entry.activity, room.n_new) = (activity, room.n_new - 1);
                        continue;
                    }
                    Err(error) => error.to_string().into(),
                },
            };
            if entry.stop(&reason, now) {
                log::stopped(id, &reason);
            }
        }
        if std::mem::replace(&mut state.n_over_limit, n_over_limit) == 0 && n_over_limit > 0 {
            warn!("{n_over_limit} shovels or federation links are stopped: {over_limit}");
        }
    }

    /// Divides the slots among the vhosts. Static shovels count as one more vhost.
    fn rooms(&self, entries: &BTreeMap<LinkId, Entry>) -> BTreeMap<Arc<str>, Room> {
        let mut demands = BTreeMap::<_, Demand>::new();
        for (id, entry) in entries {
            if entry.wanted.halt.is_none() && entry.instance.is_ok() {
                let demand = demands.entry(Arc::clone(&id.vhost)).or_default();
                demand.n_wanted += 1;
                demand.n_started += usize::from(entry.is_started());
            }
        }
        let room = |(vhost, share): (Arc<str>, usize)| {
            let n_kept = demands[&vhost].n_started.min(share);
            (vhost, Room { n_kept, n_new: share - n_kept })
        };
        shares::divide(self.links_max, &demands).into_iter().map(room).collect()
    }

    fn start(
        &self,
        tasks: &mut BTreeMap<LinkId, Task>,
        instance: &Arc<Instance>,
        delay: Duration,
    ) -> Result<Activity, LinkError> {
        let runtime = self.environment.runtime()?;
        let (sender, stop) = StopSignal::channel();
        let task = Task::run(&runtime, tasks.remove(instance.id()), instance, delay, stop);
        tasks.insert(instance.id().clone(), task);
        Ok(Activity::Started { _stop: sender })
    }

    /// Returns the links that are placed on this node, including stopped ones, sorted by id.
    #[doc(hidden)]
    pub fn list(&self) -> Vec<LinkView> {
        self.state.lock().entries.iter().map(|(id, entry)| entry.view(id)).collect()
    }

    /// Closes a link's connections and starts it again without delay. Returns false if the link is
    /// not placed on this node. A stopped link stays stopped.
    #[doc(hidden)]
    pub fn restart(&self, id: &LinkId) -> bool {
        let state = &mut *self.state.lock();
        let Some(entry) = state.entries.get_mut(id) else { return false };
        if let (true, Ok(instance)) = (entry.is_started(), &entry.instance)
            && let Ok(activity) = self.start(&mut state.tasks, instance, Duration::ZERO)
        {
            entry.activity = activity;
        }
        true
    }

    /// Returns the links that this node knows of, on whichever node they are placed, sorted.
    #[doc(hidden)]
    pub fn defined(&self) -> Vec<LinkId> {
        let state = self.state.lock();
        let mut ids: Vec<_> = state.entries.keys().chain(&state.elsewhere).cloned().collect();
        ids.sort();
        ids
    }

    /// Returns the sums of the counters of this node's links, including removed and moved ones.
    #[doc(hidden)]
    pub fn totals(&self) -> LinkCounts {
        let state = self.state.lock();
        let current = state.entries.values().filter_map(|entry| entry.instance.as_ref().ok());
        let mut totals = state.retired_counts;
        current.chain(&state.retired).for_each(|instance| add(&mut totals, instance.counts()));
        totals
    }
}

impl State {
    fn pacer(&mut self, vhost: &Arc<str>) -> Arc<Pacer> {
        Arc::clone(self.pacers.entry(Arc::clone(vhost)).or_insert_with(|| Arc::new(Pacer::new())))
    }

    fn forget_ended(&mut self) {
        self.pacers.retain(|_, pacer| Arc::strong_count(pacer) > 1);
        self.tasks.retain(|_, task| !task.has_ended());
        // Each task of an instance has a reference to it.
        for instance in self.retired.extract_if(.., |instance| Arc::strong_count(instance) == 1) {
            add(&mut self.retired_counts, LinkCounts { pending: 0, ..instance.counts() });
        }
    }
}

impl Entry {
    fn is_defined_by(&self, wanted: &Wanted, defined_at: Option<Timestamp>) -> bool {
        self.defined_at == defined_at
            && self.wanted.owner == wanted.owner
            && self.wanted.definition == wanted.definition
    }

    fn is_started(&self) -> bool {
        matches!(self.activity, Activity::Started { .. })
    }

    /// Stops the link if its owner's permissions have changed, so that it is started again.
    fn update(self, wanted: Wanted) -> Self {
        let reconnects = self.is_started() && self.wanted.access != wanted.access;
        let activity = if reconnects { Activity::New } else { self.activity };
        Self { wanted, activity, ..self }
    }

    /// Stops the link. Returns false if it is stopped for this reason already.
    fn stop(&mut self, reason: &Arc<str>, now: Timestamp) -> bool {
        let is_new =
            !matches!(&self.activity, Activity::Stopped { reason: old, .. } if old == reason);
        if is_new {
            self.activity = Activity::Stopped { reason: Arc::clone(reason), since: now };
        }
        is_new
    }

    fn view(&self, id: &LinkId) -> LinkView {
        let mut view = self.instance.as_ref().map_or_else(
            |_| LinkView {
                id: id.clone(),
                state: LinkState::Starting,
                since: Timestamp(0),
                counts: LinkCounts::default(),
                fields: Vec::new(),
            },
            |instance| instance.view(),
        );
        if let Activity::Stopped { reason, since } = &self.activity {
            (view.state, view.since) = (LinkState::Stopped(Arc::clone(reason)), *since);
        }
        view
    }
}

fn add(totals: &mut LinkCounts, counts: LinkCounts) {
    totals.forwarded += counts.forwarded;
    totals.forwarded_bytes += counts.forwarded_bytes;
    totals.pending += counts.pending;
    totals.refused += counts.refused;
    totals.failures += counts.failures;
}
