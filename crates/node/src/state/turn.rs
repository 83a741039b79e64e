//! The [`Turn`]: the work list of one call into the node.
//!
//! Code that holds a queue's lock, or that sits low in the import order, puts follow-up work here
//! instead of doing it. The list is drained before the call returns. Dead-lettering therefore never
//! holds two queue locks at once.

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_cluster::ids::{NodeId, ProducerId};
use leveret_engine::drops::{DropCause, Dropped};
use leveret_engine::queue::GroupLetter;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::{
    Block, ChannelKey, Confirm, ConnectionId, ConsumerId, DeadLetter, Effects, QueueId, Timestamp,
};
use leveret_frontend::Unstored;
use leveret_frontend::contract::Event;
use smallvec::SmallVec;

use super::connections::{ConnectionHandle, ConnectionTable};
use super::drop_samples::DropSamples;
use super::journal::GroupHold;
use super::letters::LetterOutcome;
use super::mailbox::Ready;
use super::outbox::Outbox;
use super::queues::{Deletion, QueueCell};

/// The channel that tracked publishes are confirmed to. No client has connection 0.
pub(crate) const DEDUP_CHANNEL: ChannelKey =
    ChannelKey { connection: ConnectionId(0), number: 1, incarnation: 0 };

/// The context and follow-up work of one call into the node, such as a connection's read or a
/// timer.
pub(crate) struct Turn<'a> {
    pub(crate) now: Timestamp,
    /// The connection that runs this turn, if any. Mail for it bypasses its mailbox.
    pub(crate) local: Option<(ConnectionId, &'a mut LocalMail)>,
    /// How long to stop reading from the publisher, in milliseconds, as backpressure.
    pub(crate) throttle_ms: u64,
    /// The bytes published to queues whose consumers are falling behind.
    pub(crate) backlog_bytes: u64,
    /// The bytes that the connection has added to queues, besides large bodies.
    pub(crate) published_bytes: usize,
    pub(crate) fx: Effects,
    /// Whether this turn is routing an outbox, for which other turns may be waiting.
    pub(crate) is_routing: bool,
    /// Outcomes of dead letters and delayed messages, to be reported to their source queues.
    pub(crate) letter_outcomes: Vec<LetterOutcome>,
    /// Holds the journal's open group until the dead letters are in their queues.
    pub(crate) hold: Option<GroupHold>,
    pub(crate) deletes: SmallVec<[Deletion; 1]>,
    /// Remote consumers that have deliveries to send.
    pub(crate) ready_remote: SmallVec<[ConsumerId; 2]>,
    /// Confirms for producers, each with the queue that issued it.
    pub(crate) producer_confirms: Vec<(QueueId, ProducerId, Confirm)>,
    /// Confirms for publishes through deduplication exchanges.
    pub(crate) tracked: Vec<Confirm>,
    /// The causes of those among `tracked` whose messages are not stored.
    pub(crate) unstored: Vec<(Confirm, Unstored)>,
    /// Dropped messages to describe. Most turns have none.
    pub(crate) drop_samples: Option<Box<DropSamples>>,
    rare: Option<Box<RareWork>>,
}

/// The work lists that most turns need neither to create nor to drop.
#[derive(Default)]
pub(crate) struct RareWork {
    /// The outboxes to which this turn has added dead letters or due messages.
    pub(crate) outboxes: VecDeque<Arc<Outbox>>,
    /// Dead letters that no other turn may route, because they must follow `tracked`.
    pub(crate) dead_letters: VecDeque<DeadLetter>,
    /// Dead letters of the groups of streams.
    pub(crate) group_letters: Vec<GroupLetter>,
    /// Work for the proxies, oldest first.
    pub(crate) proxy_work: VecDeque<ProxyWork>,
}

impl RareWork {
    fn is_empty(&self) -> bool {
        self.outboxes.is_empty()
            && self.dead_letters.is_empty()
            && self.group_letters.is_empty()
            && self.proxy_work.is_empty()
    }
}

/// Drains a turn's work list. The dispatcher implements it.
///
/// It is a trait because some code below the dispatcher starts a turn of its own, whose effects
/// must be complete before that code continues.
pub(crate) trait DrainTurn: Send + Sync {
    /// Does all the work on the list.
    fn drain(&self, turn: &mut Turn<'_>);
}

/// Work for the proxies that arises in code which the proxies call themselves.
pub(crate) enum ProxyWork {
    /// Retries a `basic.get` that another node has sent as `request`.
    RetryGet { cell: Arc<QueueCell>, node: NodeId, request: u64, asked_at: OpIndex },
    /// Retries the new consumers, purges and deletes that waited for consumers to resume.
    RetryPostponed(QueueId),
    /// Resumes the requests that an elected replica could not serve before it led (rule R16).
    Resume(QueueId),
    /// Tells a queue's leader that a producer has ended, with all its publishes confirmed.
    EndProducer(QueueId, ProducerId),
}

/// The mail for the connection that runs the turn.
#[derive(Default)]
pub(crate) struct LocalMail {
    pub(crate) events: Vec<Event>,
    pub(crate) ready: Vec<Ready>,
    pub(crate) awaiting_turn: VecDeque<AwaitedTurn>,
    /// The connection's own channel, while the client's close waits for its publishes.
    pub(crate) waiting_close: Option<ChannelKey>,
}

/// A commit or a batch that continues in a later turn.
#[derive(Clone, Copy)]
pub(crate) struct AwaitedTurn {
    pub(crate) channel: ChannelKey,
    /// The size of the huge body that it then publishes, or 0.
    pub(crate) huge_bytes: usize,
}

impl<'a> Turn<'a> {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            now,
            local: None,
            throttle_ms: 0,
            backlog_bytes: 0,
            published_bytes: 0,
            fx: Effects::default(),
            is_routing: false,
            letter_outcomes: Vec::new(),
            hold: None,
            deletes: SmallVec::new(),
            ready_remote: SmallVec::new(),
            producer_confirms: Vec::new(),
            tracked: Vec::new(),
            unstored: Vec::new(),
            drop_samples: None,
            rare: None,
        }
    }

    pub(crate) fn for_connection(
        connection: ConnectionId,
        own: &'a mut LocalMail,
        now: Timestamp,
    ) -> Self {
        Self { local: Some((connection, own)), ..Self::new(now) }
    }
}

impl Turn<'_> {
    /// Notifies a connection that one of its consumers has deliveries.
    pub(crate) fn ready(&mut self, to: &ConnectionHandle, ready: Ready) {
        match &mut self.local {
            Some((local, out)) if *local == to.id => out.ready.push(ready),
            _ => to.mailbox.ready(ready),
        }
    }

    /// Returns whether the work list is empty. The dispatcher then skips the turn, so every kind
    /// of work must be checked here.
    #[inline]
    pub(crate) fn is_drained(&self) -> bool {
        !self.has_rare_work()
            && self.tracked.is_empty()
            && self.ready_remote.is_empty()
            && self.hold.is_none()
            && self.letter_outcomes.is_empty()
            && self.deletes.is_empty()
            && self.fx.dropped.is_empty()
            && self.drop_samples.is_none()
    }

    /// Schedules work for the proxies at the end of this turn.
    pub(crate) fn defer(&mut self, work: ProxyWork) {
        self.rare().proxy_work.push_back(work);
    }

    pub(crate) fn rare(&mut self) -> &mut RareWork {
        self.rare.get_or_insert_default()
    }

    #[inline]
    pub(crate) fn has_rare_work(&self) -> bool {
        self.rare.as_ref().is_some_and(|rare| !rare.is_empty())
    }

    /// Takes an item from one of the rare lists, without creating them.
    pub(crate) fn take_rare<T>(&mut self, take: fn(&mut RareWork) -> Option<T>) -> Option<T> {
        take(self.rare.as_mut()?)
    }

    /// Returns the messages dropped in this turn. They are counted and logged when it ends.
    pub(crate) fn dropped(&mut self) -> &mut Vec<Dropped> {
        &mut self.fx.dropped
    }

    /// Returns the dropped messages that are described when this turn ends.
    pub(crate) fn drop_samples(&mut self) -> &mut DropSamples {
        self.drop_samples.get_or_insert_default()
    }

    /// Takes the empty block that a queue returned for reuse, if any.
    pub(crate) fn take_spare(&mut self) -> Option<Block> {
        self.fx.spare.take()
    }

    /// Records that `n` messages of a queue are dropped. Cheap enough to call per message.
    pub(crate) fn record_drop(
        &mut self,
        vhost: &Arc<str>,
        queue: &Arc<str>,
        cause: DropCause,
        n: u64,
    ) {
        Dropped::in_queue(self.dropped(), (vhost, queue), cause, n);
    }
}

/// Passes an event to a connection: directly if the turn is its own, otherwise through its mailbox.
pub(crate) fn post(
    connections: &ConnectionTable,
    local: &mut Option<(ConnectionId, &mut LocalMail)>,
    to: ConnectionId,
    event: Event,
) {
    match local {
        Some((connection, local)) if *connection == to => local.events.push(event),
        _ => {
            connections.with(to, |handle| handle.mailbox.post(event));
        }
    }
}

/// Returns whether a confirm is for a publish that the deduplicator tracks.
#[inline]
pub(crate) fn is_deduplicated(confirm: &Confirm) -> bool {
    confirm.channel == DEDUP_CHANNEL
}
