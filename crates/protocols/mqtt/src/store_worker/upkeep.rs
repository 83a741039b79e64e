//! Gives the durable queues of all vhosts the expiry and the type that the settings ask for, in
//! place and whether or not their clients are connected. Below feature level 3 it can only keep a
//! queue from expiring too early, by declaring it again and again.
//!
//! Every node does this; of two equal changes the second fails. An expiry is never shortened: that
//! would delete an imported session that its owner had meant to last longer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use leveret_frontend::Answer;
use leveret_frontend::contract::{Broker, Call};
use leveret_model::command::QueueChange;
use leveret_model::names::MQTT_STORE;
use leveret_model::{BrokerError, ChannelKey, QueueDeclare, QueueId, QueueMeta, Timestamp, User};
use tracing::warn;

use super::former_limits::{FormerLimits, Progress};
use crate::durable_queues::{QueueTerms, declared_expiry_ms, is_durable_queue};
use crate::hub::Hub;
use crate::limits::{CHANGE_RETRY_MS, CHANGES_IN_FLIGHT_MAX, POLL_MS};

/// How often a queue that cannot be changed is declared within its `x-expires`.
const RENEWALS_PER_EXPIRY: u64 = 4;

pub(super) struct Upkeep {
    key: ChannelKey,
    /// The goal and the routing version at the last search.
    searched: Option<(Goal, u64)>,
    search_at: Timestamp,
    /// The queues that wait for their vhost's sessions.
    held: BTreeMap<Arc<str>, (FormerLimits, Vec<QueueId>)>,
    due: VecDeque<QueueId>,
    batch: Batch,
    /// The queues that had a task, with the time at which they are examined again.
    resting: BTreeMap<QueueId, Timestamp>,
    n_failures: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Goal {
    terms: QueueTerms,
    can_change: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Task {
    Lengthen,
    Convert,
    Renew,
}

/// The calls that are under way.
#[derive(Default)]
struct Batch {
    tasks: BTreeMap<QueueId, Task>,
    n_unanswered: usize,
    has_failed: bool,
}

impl Upkeep {
    pub(super) fn new(key: ChannelKey) -> Self {
        Self {
            key,
            searched: None,
            search_at: Timestamp(0),
            held: BTreeMap::new(),
            due: VecDeque::new(),
            batch: Batch::default(),
            resting: BTreeMap::new(),
            n_failures: 0,
        }
    }

    /// Does a bounded part of the work, and returns whether more is possible at once.
    pub(super) fn advance(&mut self, hub: &Hub, now: Timestamp, broker: &mut impl Broker) -> bool {
        let is_idle = self.due.is_empty() && self.held.is_empty() && self.batch.tasks.is_empty();
        if self.batch.n_unanswered > 0 || is_idle && now < self.search_at {
            return false;
        }
        self.finish_batch();
        let terms = QueueTerms::new(&hub.settings, broker.environment().process.is_some());
        let goal = Goal { terms, can_change: broker.environment().level.supports_queue_changes() };
        if self.due.is_empty() && now >= self.search_at {
            self.search(goal, hub, now, broker);
        }
        let mut is_working = false;
        self.held.retain(|_, (limits, queues)| {
            let progress = limits.advance(hub, broker);
            is_working |= progress == Progress::Working;
            if progress == Progress::Done {
                self.due.extend(queues.drain(..));
            }
            progress != Progress::Done
        });
        for _ in 0..CHANGES_IN_FLIGHT_MAX {
            let Some(id) = self.due.pop_front() else { break };
            self.start(id, goal, now, broker);
        }
        is_working || !self.due.is_empty()
    }

    pub(super) fn on_answer(&mut self, answer: Answer, broker: &mut impl Broker) {
        match answer {
            Answer::Applied(Err(error)) | Answer::Declared(Err(error)) => self.fail(&error),
            Answer::Declared(Ok(declared)) => self.undo_if_created(declared.queue, broker),
            Answer::Applied(Ok(_)) => {}
            _ => return,
        }
        self.batch.n_unanswered -= 1;
    }

    /// Finds the queues with a task, unless nothing has changed since the last search.
    fn search(&mut self, goal: Goal, hub: &Hub, now: Timestamp, broker: &impl Broker) {
        self.search_at = now.plus(POLL_MS);
        let state = (goal, broker.routing_version());
        let previous = self.searched.replace(state);
        let has_same_goal = previous.is_some_and(|(known, _)| known == goal);
        let n_resting = self.resting.len();
        self.resting.retain(|_, until| *until > now && has_same_goal);
        if previous == Some(state) && self.resting.len() == n_resting {
            return;
        }
        let topology = broker.topology();
        for vhost in topology.vhosts() {
            if self.held.contains_key(vhost.name()) {
                self.searched = Some((goal, 0));
                continue;
            }
            let mut of_expiry = Vec::new();
            let mut others = Vec::new();
            for queue in vhost.queues().filter(|queue| is_durable_queue(queue)) {
                if !self.resting.contains_key(&queue.id) {
                    match self.task(queue, goal) {
                        Some(Task::Lengthen) => of_expiry.push(queue.id),
                        Some(Task::Convert | Task::Renew) => others.push(queue.id),
                        None => {}
                    }
                }
            }
            self.due.extend(others);
            if of_expiry.is_empty() || vhost.queue(MQTT_STORE).is_none() {
                self.due.extend(of_expiry);
            } else {
                let name = vhost.name();
                let store = hub.store(vhost.name(), &topology);
                let limits = FormerLimits::new(Arc::clone(name), store);
                self.held.insert(Arc::clone(name), (limits, of_expiry));
            }
        }
    }

    /// Returns the next task for a queue. Its expiry comes first, as a conversion can be refused.
    fn task(&self, queue: &QueueMeta, Goal { terms, can_change }: Goal) -> Option<Task> {
        if terms.expires_too_early(queue) {
            Some(if can_change { Task::Lengthen } else { Task::Renew })
        } else {
            (can_change && terms.lacks_replicas(queue)).then_some(Task::Convert)
        }
    }

    fn start(&mut self, id: QueueId, goal: Goal, now: Timestamp, broker: &mut impl Broker) {
        let topology = broker.topology();
        let Some(queue) = topology.queue_by_id(id) else { return };
        let Some(task) = self.task(queue, goal) else { return };
        let change = |change: QueueChange| Call::Propose(Box::new(change.into()));
        let call = match task {
            Task::Lengthen => goal.terms.expiry_change(queue, &topology, now).map(change),
            Task::Convert => goal.terms.conversion(queue, &topology, now).map(change),
            Task::Renew => {
                let user = User::operator().name;
                Ok(Call::DeclareQueue(QueueDeclare { id: None, user, ..queue.declaration() }))
            }
        };
        let pause_ms = match declared_expiry_ms(queue) {
            Some(ms) if task == Task::Renew => ms / RENEWALS_PER_EXPIRY,
            _ => CHANGE_RETRY_MS,
        };
        drop(topology);
        self.resting.insert(id, now.plus(pause_ms));
        match call {
            Ok(call) => {
                self.batch.tasks.insert(id, task);
                self.batch.n_unanswered += 1;
                if let Some(answer) = broker.call(self.key, call) {
                    self.on_answer(answer, broker);
                }
            }
            Err(error) => self.log_failure(&error),
        }
    }

    /// Answers do not name their queue, so after a failure all queues of the batch stay resting.
    fn finish_batch(&mut self) {
        let Batch { tasks, has_failed, .. } = std::mem::take(&mut self.batch);
        for (id, task) in tasks {
            if !has_failed && task != Task::Renew {
                // The next search looks for its next task.
                self.resting.insert(id, Timestamp(0));
            }
        }
    }

    /// Deletes a queue that a renewal has brought back, which would be taken for a session.
    fn undo_if_created(&self, queue: Arc<QueueMeta>, broker: &mut impl Broker) {
        if !self.batch.tasks.contains_key(&queue.id) && queue.created_by == User::operator().name {
            broker.call(self.key, Call::DeleteQueue { queue, if_unused: true, if_empty: true });
        }
    }

    fn fail(&mut self, error: &BrokerError) {
        self.batch.has_failed = true;
        // The other refusals were excluded before the call: another node has come first.
        if !matches!(error, BrokerError::Validation(_) | BrokerError::NotFound(_)) {
            self.log_failure(error);
        }
    }

    /// Logs the first failure, and then ever fewer.
    fn log_failure(&mut self, error: &BrokerError) {
        self.n_failures += 1;
        if self.n_failures.is_power_of_two() {
            let n_so_far = self.n_failures;
            warn!(%error, n_so_far, "cannot update the queue of an MQTT session; retrying");
        }
    }
}
