//! Routes the messages that the node publishes itself, and applies stateful exchanges to all
//! messages. The client protocols route their own publishes.

mod dead_letters;
mod fan_out;
mod grants;
mod group_letters;
mod history;
mod targets;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use leveret_cluster::limits::Limits;
use leveret_engine::drops::DropCause;
use leveret_engine::event::EventMessage;
use leveret_engine::exchange::ExchangeState;
use leveret_engine::exchange::rules::RuleInput;
use leveret_engine::firehose::{EXCHANGE, Event, Observation, TraceMessage};
use leveret_engine::queue::Attempt;
use leveret_engine::record::send_id::SendId;
use leveret_engine::topology::Vhost;
use leveret_engine::view::traffic::{Source, SourceKind};
use leveret_engine::{
    Block, ConfirmRun, Exchange, QueueMeta, Routable, RouteDecision, Routed, Timestamp,
};
use leveret_frontend::{Screening, Tap, TapEvent};

use self::fan_out::Copier;
use self::targets::Targets;
use crate::dedup::Deduplicator;
use crate::events::EventSink;
use crate::proxy::OriginProxy;
use crate::state::{ExchangeCell, LetterRoom, NodeState, Peers, QueueCell, Turn};
use crate::stats::{Growth, Sender, Stats};

pub(crate) use self::dead_letters::DeadLetterRouter;

/// The time between two looks for room for a replay or a fan-out, in milliseconds.
const RETRY_MS: u64 = 5;

/// The publisher of traces, events and replays.
pub(crate) const BROKER: Source<&str> = Source::internal(SourceKind::Broker, "");

/// Routes messages that originate in the node: dead letters, delayed messages, replays, traces and
/// events.
pub(crate) struct Router {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    stats: Arc<Stats>,
    dedup: Arc<Deduplicator>,
    origin: Arc<OriginProxy>,
    copier: Copier,
}

/// A message that the node publishes itself, such as a dead letter or a firehose trace.
pub(crate) struct InternalMessage<'a> {
    pub(crate) exchange: &'a str,
    pub(crate) keys: &'a [&'a [u8]],
    /// A block with the message as its only record.
    pub(crate) block: &'a Block,
    pub(crate) source: Source<&'a str>,
    /// The id of a message that may be sent again.
    id: Option<SendId>,
}

impl<'a> InternalMessage<'a> {
    pub(crate) fn new(
        exchange: &'a str,
        keys: &'a [&'a [u8]],
        block: &'a Block,
        source: Source<&'a str>,
    ) -> Self {
        Self { exchange, keys, block, source, id: None }
    }

    /// Whether `exchange` is a topic that has held the message until it was due. The topic has
    /// remembered its key when it was sent, and would now take it for its own duplicate.
    fn is_released_by(&self, exchange: &Exchange) -> bool {
        self.source.kind == SourceKind::Delayed
            && exchange.has_rules()
            && *exchange.name == *self.exchange
    }
}

impl Router {
    pub(crate) fn new(
        state: &Arc<NodeState>,
        stats: &Arc<Stats>,
        dedup: &Arc<Deduplicator>,
        origin: &Arc<OriginProxy>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            stats: Arc::clone(stats),
            dedup: Arc::clone(dedup),
            origin: Arc::clone(origin),
            copier: Copier::new(state, origin),
        })
    }

    pub(crate) fn copier(&self) -> &Copier {
        &self.copier
    }

    /// Returns the confirm to publish with: `confirm`, or the deduplicator's if it tracks the
    /// message.
    fn tracked_confirm(
        &self,
        screening: Screening,
        n_queues: usize,
        confirm: Option<ConfirmRun>,
        turn: &mut Turn<'_>,
    ) -> Option<ConfirmRun> {
        let Some(ticket) = screening.ticket else { return confirm };
        let confirm = confirm.map(|run| (run.channel, run.first_tag));
        let (channel, first_tag) = self.dedup.track_publish(ticket, n_queues, confirm, turn);
        Some(ConfirmRun { first_record: 0, n: 1, channel, first_tag })
    }

    /// Routes a message and publishes it at once to the queues that match `wanted`, so that one
    /// commit moves it. If there are none, returns the drop cause to record for a dead letter.
    pub(crate) fn send(
        &self,
        vhost: &str,
        message: &InternalMessage<'_>,
        wanted: impl Fn(&QueueMeta) -> bool,
        turn: &mut Turn<'_>,
    ) -> Option<DropCause> {
        let mut targets = self.targets(vhost, message, wanted, Screening::default(), turn.now);
        targets.may_wait = false;
        let dropped = targets.cells.is_empty().then_some(targets.if_none);
        self.send_to(targets, message, turn);
        dropped
    }

    /// Publishes a trace or an event. Monitoring must not block clients, so the message is dropped
    /// for a queue whose backlog is at the limit, or whose allowance during a disk alarm is used.
    /// One that needs steps is also dropped if another message takes them.
    pub(crate) fn send_diagnostic(
        &self,
        vhost: &str,
        message: &InternalMessage<'_>,
        turn: &mut Turn<'_>,
    ) {
        let mut targets = self.targets(vhost, message, |_| true, Screening::default(), turn.now);
        let bytes = grants::size_of_copy(message.block.record(0));
        let room = LetterRoom(&self.state);
        targets.may_wait = room.exceeds_step(targets.n_publishes(), targets.bytes(message.block));
        let is_line_taken = targets.may_wait && self.state.fan_outs().is_busy();
        targets.cells.retain(|cell| {
            let is_full = is_line_taken
                || self.is_backlog_full(cell)
                || !grants::admit_copy(&self.state, cell.id, bytes);
            self.state.record_drop_in(cell.id, DropCause::Refused, u64::from(is_full), turn);
            !is_full
        });
        self.send_to(targets, message, turn);
    }

    fn is_backlog_full(&self, cell: &QueueCell) -> bool {
        self.state.fan_outs().has_set_aside(cell.id)
            || self.origin.publishes().own_backlog(cell.id) >= self.backlog_bytes_max()
    }

    fn backlog_bytes_max(&self) -> usize {
        self.state.journal().scale_to_memory(Limits::get().own_backlog_bytes)
    }

    fn send_to(&self, targets: Targets, message: &InternalMessage<'_>, turn: &mut Turn<'_>) {
        let confirm = self.tracked_confirm(targets.screening, targets.n_publishes(), None, turn);
        self.copier.publish_to(targets, message, Attempt::Final, |_, _| confirm, turn);
    }

    fn targets(
        &self,
        vhost: &str,
        message: &InternalMessage<'_>,
        wanted: impl Fn(&QueueMeta) -> bool,
        screening: Screening,
        now: Timestamp,
    ) -> Targets {
        let mut targets = Targets::none(screening);
        let topology = self.state.topology().read();
        let Some(vhost) = topology.vhost(vhost) else { return targets };
        if vhost.check_sends(message.exchange, message.keys).is_err() {
            targets.is_closed = true;
            return targets;
        }
        let record = message.block.record(0);
        let routable = Routable::from_record(&record, message.keys);
        // A random exchange must choose the same queue for a repeat.
        let seed = message.id.map_or_else(|| self.state.random_seed(), SendId::seed);
        let mut routed = Routed::new(seed);
        let pass = |exchange: &Exchange| {
            if message.is_released_by(exchange) {
                return RouteDecision::Route;
            }
            let keep = || message.block.clone();
            self.screen(exchange, routable.properties, &mut targets.screening, now, keep)
        };
        let input = || RuleInput::of_record(&record, now);
        let has_exchange = vhost.route_with(message.exchange, &routable, input, pass, &mut routed);
        vhost.divert_sessionless(&input(), &mut routed);
        let queues = vhost.routed(&routed).filter(|queue| wanted(queue));
        targets.cells.extend(queues.filter_map(|queue| self.state.queues().get(queue.id)));
        for copy in routed.copies() {
            let queue = topology.queue_by_id(copy.queue).filter(|queue| wanted(queue));
            if let Some(cell) = queue.and_then(|it| self.state.queues().get(it.id)) {
                targets.add_copy(cell, copy);
            }
        }
        // A preview is the routing of a letter that was counted when it was first sent.
        if has_exchange && !targets.screening.is_preview {
            self.observe(vhost, &routed, message, &targets.cells, now);
        }
        if targets.screening.is_duplicate {
            targets.if_none = DropCause::Duplicate;
        } else if !routed.is_empty() || !routed.copies().is_empty() {
            targets.if_none = DropCause::DeadLetterCycle;
        }
        targets
    }

    /// Counts a routed message for its publisher, and shows it to the live tails on its way.
    fn observe(
        &self,
        vhost: &Vhost,
        routed: &Routed,
        message: &InternalMessage<'_>,
        cells: &[Arc<QueueCell>],
        now: Timestamp,
    ) {
        let InternalMessage { exchange, block, source, .. } = *message;
        let sender = Sender { vhost: vhost.name(), source, host: "" };
        let queues = std::iter::once(None).chain(cells.iter().map(|cell| Some(cell.id)));
        self.stats.publishers().add(&sender, Some(exchange), queues.map(Growth::one), now);
        let tails = self.stats.tails();
        if tails.watches_exchanges() {
            tails.offer_routed(vhost, routed, || (block.clone(), source.into_owned()), now);
        }
        for cell in cells.iter().filter(|cell| tails.may_watch_queue(cell.id)) {
            tails.offer_queued(cell.id, block, || source.into_owned(), now);
        }
    }

    /// Passes a message through a stateful exchange; `keep` builds its block if the exchange
    /// retains it. If `screening` has a ticket after routing, the caller must call
    /// [`Deduplicator::track_publish`].
    pub(crate) fn screen(
        &self,
        exchange: &Exchange,
        properties: &[u8],
        screening: &mut Screening,
        now: Timestamp,
        keep: impl FnOnce() -> Block,
    ) -> RouteDecision {
        let Some(cell) = self.state.exchanges().find(&exchange.vhost, &exchange.name) else {
            return RouteDecision::Route;
        };
        let candidate = cell.candidate(properties, now);
        let retains = |state: &ExchangeState| state.history().is_some() && !state.holds(properties);
        if screening.is_preview && (candidate.is_some() || retains(&cell.state.lock())) {
            screening.is_deferred = true;
            return RouteDecision::Route;
        }
        match candidate {
            Some(candidate) => self.dedup.screen(&cell, &candidate, screening, now),
            None => self.pass_cell(&cell, properties, now, keep),
        }
    }

    /// Like [`Self::screen`], for a caller that cannot report the outcome. A deduplication key
    /// takes effect at once, without waiting for a confirm.
    pub(crate) fn pass(
        &self,
        exchange: &Exchange,
        properties: &[u8],
        now: Timestamp,
        keep: impl FnOnce() -> Block,
    ) -> RouteDecision {
        let Some(cell) = self.state.exchanges().find(&exchange.vhost, &exchange.name) else {
            return RouteDecision::Route;
        };
        self.pass_cell(&cell, properties, now, keep)
    }

    fn pass_cell(
        &self,
        cell: &ExchangeCell,
        properties: &[u8],
        now: Timestamp,
        keep: impl FnOnce() -> Block,
    ) -> RouteDecision {
        let decision = cell.change(|state| state.admit(properties, now, keep));
        self.state.exchanges().fit_histories(0);
        match decision {
            // In a cluster each node retains its own messages in memory only, so that publishers
            // never wait for another node.
            RouteDecision::Kept if self.peers.membership().is_some() => RouteDecision::Route,
            decision => decision,
        }
    }
}

impl EventSink for Router {
    fn publish_event(&self, vhost: &str, message: &EventMessage, turn: &mut Turn<'_>) {
        let EventMessage { exchange, key, block } = message;
        self.send_diagnostic(vhost, &InternalMessage::new(exchange, &[key], block, BROKER), turn);
    }
}

/// Publishes trace messages to the firehose exchange of a vhost.
// rabbitmq: rabbit_trace
impl Router {
    /// Traces a publish or a delivery. `local` is the broker's address on the client's connection.
    pub(crate) fn tap(&self, tap: &Tap<'_>, local: &str, turn: &mut Turn<'_>) {
        let connection = format!("{} -> {local}", tap.peer);
        let Some(mut trace) = self.trace_message(tap, &connection) else { return };
        if matches!(tap.event, TapEvent::Published(_)) {
            // The body is not counted yet, and its trace may stay longer than the message.
            trace.block.wrap_bodies(|body| self.state.memory().track(body));
        }
        let keys = [trace.routing_key.as_slice()];
        let message = InternalMessage::new(EXCHANGE, &keys, &trace.block, BROKER);
        self.send_diagnostic(tap.vhost, &message, turn);
    }

    fn trace_message(&self, tap: &Tap<'_>, connection: &str) -> Option<TraceMessage> {
        let topology = self.state.topology().read();
        let name = |id| topology.queue_by_id(id).map(|queue| &*queue.name);
        let routed: Vec<&str>;
        let event = match tap.event {
            TapEvent::Published(queues) => {
                routed = queues.iter().filter_map(|id| name(*id)).collect();
                Event::Published(&routed)
            }
            TapEvent::Delivered { queue, redelivered } => {
                Event::Delivered { queue: name(queue)?, redelivered }
            }
        };
        let observation = Observation {
            node: self.state.name(),
            vhost: tap.vhost,
            connection,
            channel: tap.channel,
            user: tap.user,
            event,
        };
        TraceMessage::new(&tap.record, &observation)
    }
}
