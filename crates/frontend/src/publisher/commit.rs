//! [`Commit`]: the steps by which a transaction takes effect, on every protocol.
//!
//! 1. Check: [`StagedMessages::check_rights`], and then [`Commit::check`], which asks the leader of
//!    every queue for room. After a wait, [`Commit::recheck_rights`] follows. A refusal has changed
//!    nothing.
//! 2. Publish. The queues now accept the messages even if others have taken the room since. A
//!    commit whose copies exceed a turn takes several, so that backpressure applies to it. A huge
//!    message waits until no other member of the cluster has one.
//! 3. Settle, which the protocol does once every message is confirmed.
//!
//! Queues on different nodes cannot change in one step. A crash or an outage after the check can
//! therefore leave some messages stored and no delivery settled, but never the reverse.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_model::exchange::rules::PlannedCopy;
use leveret_model::format::QueueFormat;
use leveret_model::queue::lookup::{Demand, Found, LookupError, Schedule};
use leveret_model::record::sections::Sections;
use leveret_model::{
    BrokerError, ChannelKey, NewRecord, QueueId, Record, Timestamp, Topology, session,
};
use smallvec::SmallVec;

use super::Publisher;
use super::message::message_ttl;
use super::outcomes::{PublishOutcome, RefusalReason};
use super::route::route_deferred_at;
use super::staged::{StagedMessages, StagedRoute};
use crate::broker::{Broker, FanOut, Report, Screening};
use crate::client::ClientState;
use crate::stats::ExchangeIndex;
use crate::turn_budget::fan_out_bytes;

/// The most queues of one commit that are asked for room at a time. The others wait.
const OPEN_CHECKS_MAX: usize = 256;

/// The messages of a transaction that is being committed.
#[derive(Debug)]
pub struct Commit {
    key: ChannelKey,
    messages: StagedMessages,
    /// The queues of the messages. Those from `n_asked` on are not asked for room yet.
    demands: Vec<(QueueId, Demand)>,
    n_asked: usize,
    n_answered: usize,
    has_waited: bool,
    refusal: Option<PublishOutcome>,
    progress: Progress,
    n_published: usize,
    /// Whether the next part may contain a huge message.
    has_huge_turn: bool,
    /// Whether nothing can refuse the published messages.
    is_certain: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Checking,
    AwaitsTurn,
    HasTurn,
    Published,
}

/// The protocol's part in the publishing of a commit.
pub trait CommitHooks {
    /// Registers a message that waits for `n_answers` responses, and returns its confirm.
    fn register(&mut self, record: &NewRecord<'_>, n_answers: usize) -> (ChannelKey, u64);

    /// Returns a mandatory message that has reached no queue to its publisher.
    fn return_message(&mut self, address: &[u8], record: &NewRecord<'_>);

    /// Reports that an exchange refuses a message, although it did not at the check.
    fn refuse(&mut self);
}

/// Where a message goes.
#[derive(Default)]
struct Destinations {
    queues: SmallVec<[QueueId; 2]>,
    /// The copies that the rules of topics ask for.
    copies: Vec<PlannedCopy>,
    only_delayed: bool,
    is_refused: bool,
    screening: Screening,
}

impl Commit {
    /// Begins to commit messages that have no [failure](StagedMessages::failure). The results of
    /// its checks are addressed to `key`.
    pub fn begin<B: Broker>(
        key: ChannelKey,
        mut messages: StagedMessages,
        client: &mut ClientState,
        broker: &mut B,
        now: Timestamp,
    ) -> Self {
        assert_eq!(messages.failure(), None, "a failed transaction is not committed");
        // Earlier acks may free room in a length-limited queue.
        client.flush_settles(broker);
        messages.skip_disabled_queues(&broker.topology());
        let mut demands = BTreeMap::<QueueId, Demand>::new();
        let mut refusal = None;
        let preview = Screening { is_preview: true, ..Screening::default() };
        for (stored, route) in messages.iter() {
            let found = Destinations::of(&stored, route, preview, client, broker, now);
            if found.is_refused {
                refusal.get_or_insert_with(exchange_refusal);
            }
            if refusal.is_none() {
                refusal = refusal_for_session(&stored, &found.queues, &broker.topology());
            }
            let is_scheduled = Schedule::of(&stored).is_some_and(|it| it.due > now);
            for queue in found.queues.into_iter().chain(found.copies.iter().map(|it| it.queue)) {
                let demand = demands.entry(queue).or_default();
                demand.n += 1;
                demand.bytes += stored.body().len() as u64;
                demand.n_scheduled += u64::from(is_scheduled);
            }
        }
        let demands = Vec::from_iter(demands);
        Self {
            key,
            messages,
            demands,
            n_asked: 0,
            n_answered: 0,
            has_waited: false,
            refusal,
            progress: Progress::Checking,
            n_published: 0,
            has_huge_turn: false,
            is_certain: true,
        }
    }

    /// Continues the check, and returns whether every queue has room. Otherwise it waits for
    /// [`Self::on_found`].
    ///
    /// # Errors
    /// The first refusal.
    pub fn check<B: Broker>(&mut self, broker: &mut B) -> Result<bool, PublishOutcome> {
        while self.refusal.is_none()
            && self.n_asked - self.n_answered < OPEN_CHECKS_MAX
            && let Some(&(queue, demand)) = self.demands.get(self.n_asked)
        {
            self.n_asked += 1;
            if let Some(result) = broker.check_room(self.key, queue, demand) {
                self.on_found(queue.0, &result, broker);
            } else {
                self.has_waited = true;
            }
        }
        self.refusal.clone().map_or(Ok(self.n_answered == self.demands.len()), Err)
    }

    /// Takes an [`Event::Found`](crate::contract::Event::Found) for the commit's key.
    pub fn on_found<B: Broker>(
        &mut self,
        ticket: u64,
        result: &Result<Found, LookupError>,
        broker: &B,
    ) {
        if self.progress == Progress::AwaitsTurn {
            self.progress = Progress::HasTurn;
            return;
        }
        assert!(self.n_answered < self.n_asked, "a queue answers once");
        self.n_answered += 1;
        let reason = match result {
            Ok(_) | Err(LookupError::QueueDeleted) => return,
            Err(LookupError::Full) => RefusalReason::MaxLength,
            Err(_) => RefusalReason::Unavailable,
        };
        let queue = broker.topology().queue_by_id(QueueId(ticket)).map(|it| Arc::clone(&it.name));
        self.refusal.get_or_insert(PublishOutcome::Rejected { queue, reason });
    }

    /// Returns whether the first message is next, after a wait for a queue or for a turn.
    #[must_use]
    pub fn needs_recheck(&self) -> bool {
        match self.progress {
            Progress::Checking => self.has_waited,
            Progress::HasTurn => self.n_published == 0,
            Progress::AwaitsTurn | Progress::Published => false,
        }
    }

    /// Returns whether the remaining messages wait for a later turn.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_turn(&self) -> bool {
        self.progress == Progress::AwaitsTurn
    }

    /// Returns whether all messages are published.
    #[must_use]
    pub fn is_published(&self) -> bool {
        self.progress == Progress::Published
    }

    /// Repeats [`StagedMessages::check_rights`] after a wait. The grants of an external backend
    /// stand: they may have left the cache, and asking for them would be another wait.
    ///
    /// # Errors
    /// The first refusal.
    pub fn recheck_rights<B: Broker>(
        &self,
        client: &ClientState,
        broker: &B,
    ) -> Result<(), BrokerError> {
        if client.decisions().is_none() {
            return self.messages.check_rights(client, broker);
        }
        let topology = broker.topology();
        let Some(vhost) = topology.vhost(&client.vhost) else { return Ok(()) };
        self.messages.check_each(|exchange, keys| vhost.check_sends(exchange, keys))
    }

    /// Returns whether all queues of a message, or the exchange that is to route it, are deleted.
    #[must_use]
    pub fn has_lost_destination(&self, vhost: &str, topology: &Topology) -> bool {
        self.messages.iter().any(|(record, route)| {
            if route.is_deferred {
                let name = String::from_utf8_lossy(record.exchange());
                return !name.is_empty() && topology.exchange(vhost, &name).is_none();
            }
            !route.targets.is_empty() && !any_exists(&route.targets, topology)
        })
    }

    /// Passes the messages to their queues, after the check has succeeded. Until
    /// [`Self::is_published`], it continues after each [`Self::on_found`].
    pub fn publish<B: Broker>(
        &mut self,
        hooks: &mut impl CommitHooks,
        client: &mut ClientState,
        broker: &mut B,
        now: Timestamp,
    ) {
        assert!(self.refusal.is_none() && self.n_answered == self.demands.len(), "it is unchecked");
        match self.progress {
            Progress::Checking => {}
            Progress::HasTurn => client.budget.begin_turn(),
            Progress::AwaitsTurn | Progress::Published => return,
        }
        if self.n_published == 0 {
            self.messages.skip_disabled_queues(&broker.topology());
        }
        loop {
            let bytes_max = broker.turn_bytes_max();
            let may_begin = self.has_huge_turn || self.next_huge_bytes(broker).is_none();
            // A commit that fits one turn is not split because others have used a part of it.
            if may_begin && client.budget.committed_bytes < bytes_max {
                client.budget.committed_bytes +=
                    self.publish_part(bytes_max, hooks, client, broker, now);
            }
            if self.n_published as u64 == self.messages.n_messages() {
                self.messages = StagedMessages::default();
                self.progress = Progress::Published;
                return;
            }
            let huge_bytes = self.next_huge_bytes(broker);
            self.has_huge_turn = huge_bytes.is_some();
            let must_wait = match huge_bytes {
                Some(bytes) => broker.await_huge_turn(self.key, bytes),
                None => broker.await_turn(self.key),
            };
            if must_wait {
                client.budget.end_turn();
                self.progress = Progress::AwaitsTurn;
                // The rejection of this part may still be on its way when the last is published.
                self.is_certain = false;
                return;
            }
            client.budget.begin_turn();
        }
    }

    /// Returns the size of the huge body for which the next part needs a turn. The first part waits
    /// for one anywhere in the commit, so that the wait splits no commit that fits one turn.
    fn next_huge_bytes(&self, broker: &impl Broker) -> Option<usize> {
        let huge = broker.environment().memory.limits().huge;
        let n_ahead = if self.n_published == 0 { usize::MAX } else { 1 };
        let ahead = self.messages.iter_from(self.n_published).take(n_ahead);
        ahead.map(|(stored, _)| stored.body().len()).find(|bytes| *bytes > huge)
    }

    /// Publishes the next messages until their copies reach `bytes_max`, or up to a huge one that
    /// has no turn. Returns their size.
    fn publish_part<B: Broker>(
        &mut self,
        bytes_max: usize,
        hooks: &mut impl CommitHooks,
        client: &mut ClientState,
        broker: &mut B,
        now: Timestamp,
    ) -> usize {
        let is_admitted = broker.environment().level.queue_format() >= QueueFormat::V4;
        let huge = broker.environment().memory.limits().huge;
        let mut bytes = 0;
        let mut current = None;
        for (stored, route) in self.messages.iter_from(self.n_published) {
            if stored.body().len() > huge && !std::mem::take(&mut self.has_huge_turn) {
                break;
            }
            // A duplicate shares the fate of its original, which may be refused.
            self.is_certain &= is_admitted && !route.is_deferred;
            let sections = stored.sections();
            if current.replace(sections) != Some(sections) {
                let sections = if is_admitted { sections.admitted() } else { sections.into() };
                broker.set_sections(sections.view());
            }
            bytes += publish_one(&stored, route, bytes_max, hooks, client, broker, now);
            self.n_published += 1;
            if bytes >= bytes_max {
                break;
            }
        }
        broker.set_sections(Sections::NONE);
        bytes
    }

    /// Like [`Self::publish`], for messages that are not mandatory. Each that has a queue or is
    /// refused gets a confirm of `publisher`. Returns the number of those.
    pub fn publish_with<B: Broker>(
        &mut self,
        publisher: &mut Publisher,
        client: &mut ClientState,
        broker: &mut B,
        now: Timestamp,
    ) -> u64 {
        let n_earlier = publisher.unconfirmed();
        let mut hooks = Confirms { publisher, n_tags: 0 };
        self.publish(&mut hooks, client, broker, now);
        client.unconfirmed += hooks.publisher.unconfirmed() - n_earlier;
        hooks.n_tags
    }

    /// Returns whether deliveries from `sources` may be settled before the published messages are
    /// confirmed, so that both share an fsync. No crash can then keep only the settlements.
    pub fn may_settle_early<B: Broker>(
        &self,
        sources: impl Iterator<Item = QueueId>,
        broker: &mut B,
    ) -> bool {
        let mut queues = self.demands.iter().map(|(queue, _)| *queue).chain(sources);
        self.is_published() && self.is_certain && queues.all(|queue| broker.is_in_local_log(queue))
    }
}

impl Destinations {
    /// Returns the route that a message was staged with, or routes it again if that was deferred.
    /// If its exchange has been deleted, the earlier route stands.
    fn of<B: Broker>(
        stored: &Record<'_>,
        route: &StagedRoute,
        screening: Screening,
        client: &mut ClientState,
        broker: &mut B,
        now: Timestamp,
    ) -> Self {
        let StagedRoute { targets, only_delayed, .. } = route;
        let mut found =
            Self { queues: targets.clone(), only_delayed: *only_delayed, ..Self::default() };
        if route.is_deferred {
            let record = record_at_commit(stored, now);
            found.screening =
                route_deferred_at(stored, &record, screening, now, client, broker, |routed| {
                    found.queues = SmallVec::from_slice(routed.queues());
                    found.only_delayed = routed.is_only_delayed();
                    found.copies = routed.copies().to_vec();
                    found.is_refused = routed.is_refused();
                });
        }
        found
    }

    /// Returns whether a mandatory message goes back to the publisher. That includes one whose
    /// queues were all deleted before the commit.
    // rabbitmq: seen with 3.10
    fn is_unroutable(&self, topology: &Topology) -> bool {
        self.copies.is_empty() && (self.only_delayed || !any_exists(&self.queues, topology))
    }
}

/// Returns the size of the message and its copies. The node makes them in steps if they exceed
/// `bytes_max`.
fn publish_one<B: Broker>(
    stored: &Record<'_>,
    route: &StagedRoute,
    bytes_max: usize,
    hooks: &mut impl CommitHooks,
    client: &mut ClientState,
    broker: &mut B,
    now: Timestamp,
) -> usize {
    let record = record_at_commit(stored, now);
    let found = Destinations::of(stored, route, Screening::default(), client, broker, now);
    let screening = found.screening;
    if found.is_refused {
        screening.abandon(broker);
        hooks.refuse();
        return 0;
    }
    let n_queues = found.queues.len() + found.copies.len();
    if route.mandatory && found.is_unroutable(&broker.topology()) {
        hooks.return_message(stored.address(), &record);
    }
    let is_dropped = match &route.reply {
        Some(token) => !broker.reply(token, &record),
        None => n_queues == 0 && !route.mandatory,
    };
    if is_dropped {
        broker.report(Report::Dropped {
            vhost: &client.vhost,
            exchange: stored.exchange(),
            record: &record,
            cause: screening.drop_cause(),
        });
    }
    let n_answers = screening.n_answers(n_queues);
    let mut confirm = (n_answers > 0).then(|| hooks.register(&record, n_answers));
    if let Some(ticket) = screening.ticket {
        confirm = broker.track(ticket, n_queues, confirm);
    }
    let fan_out = FanOut { record: &record, queues: &found.queues, copies: &found.copies, confirm };
    client.budget.publish_within(fan_out, bytes_max, broker);
    let bytes = fan_out_bytes(&record, stored.sections(), found.queues.len(), &found.copies);
    bytes.max(record.body.len())
}

/// Reports the fates of a commit's messages as the confirms or outcomes of a publisher.
struct Confirms<'a> {
    publisher: &'a mut Publisher,
    n_tags: u64,
}

impl CommitHooks for Confirms<'_> {
    fn register(&mut self, record: &NewRecord<'_>, n_answers: usize) -> (ChannelKey, u64) {
        self.n_tags += 1;
        self.publisher.note_session(record.properties);
        let confirms = self.publisher.confirms.get_or_insert_default();
        // Its exchange has counted it as published, and counts no confirm.
        (self.publisher.key, confirms.register(ExchangeIndex::MAX, n_answers))
    }

    fn return_message(&mut self, _address: &[u8], _record: &NewRecord<'_>) {
        unreachable!("no message is mandatory");
    }

    fn refuse(&mut self) {
        self.n_tags += 1;
        self.publisher.confirms.get_or_insert_default().register_refused();
        self.publisher.note_outcome(exchange_refusal());
    }
}

fn exchange_refusal() -> PublishOutcome {
    PublishOutcome::Rejected { queue: None, reason: RefusalReason::MaxLength }
}

/// Returns the refusal of a message that lacks the session id for one of its queues.
fn refusal_for_session(
    record: &Record<'_>,
    queues: &[QueueId],
    topology: &Topology,
) -> Option<PublishOutcome> {
    let mut queues = queues.iter().filter_map(|id| topology.queue_by_id(*id));
    let queue = queues.find(|queue| queue.requires_session())?;
    session::id_of(record.properties()).is_none().then(|| PublishOutcome::Rejected {
        queue: Some(Arc::clone(&queue.name)),
        reason: RefusalReason::SessionRequired,
    })
}

fn any_exists(queues: &[QueueId], topology: &Topology) -> bool {
    queues.iter().any(|queue| topology.queue_by_id(*queue).is_some())
}

/// Returns the record to publish for a staged message. Its TTL starts at the commit.
// rabbitmq: seen with 4.3 and 3.10
fn record_at_commit<'a>(record: &Record<'a>, now: Timestamp) -> NewRecord<'a> {
    NewRecord {
        address: record.whole_address(),
        properties: record.properties(),
        persistent: record.persistent(),
        priority: record.priority(),
        expires_at: message_ttl(record.properties()).map(|ttl| now.plus(ttl)),
        body: record.body(),
    }
}
