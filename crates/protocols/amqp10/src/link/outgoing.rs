//! A link on which the client receives: its credit, and the answers to drain and echo.
//!
//! *Invariant:* a flow follows every message that the credit before it covers.
// spec: 2.6.7 flow control

use leveret_amqp10::condition::{INTERNAL_ERROR, MESSAGE_SIZE_EXCEEDED, RESOURCE_LIMIT_EXCEEDED};
use leveret_amqp10::{Flow, MapBuf, Outbound, Writer};
use leveret_frontend::contract::{Broker, Report};
use leveret_frontend::subscriber::{CreditEvent, Recipient};
use leveret_frontend::{ClientState, Output};
use leveret_model::drops::DropCause;
use leveret_model::view::sessions::{LinkState, OutgoingLinkView};
use leveret_model::{Block, ChannelKey, ConsumerNotice, Delivery, NewRecord, Record, Timestamp};

use super::feed::{QueueFeed, Sink};
use super::sender::{Held, Parts, Sender, Wire, stored};
use super::{Credit, Ending, Identity};
use crate::channel::Channel;
use crate::dialect::History;
use crate::fault::{Fault, Handled};
use crate::limits::{SESSION_GRACE_MS, UNSENT_REPLY_BYTES_MAX};
use crate::shared::{Context, Shared, counted_reply_bytes};

#[derive(Debug)]
pub(crate) struct Outgoing {
    sender: Sender,
    feed: Feed,
    drain: Drain,
    echo: Echo,
    /// The ready messages that the queue has last reported.
    available: u64,
    /// The state of a single active consumer, until the client is told.
    is_active: Option<bool>,
}

/// The origin of a link's messages.
#[derive(Debug)]
pub(super) enum Feed {
    Queue(Box<QueueFeed>),
    Replies,
    Responses,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Drain {
    Off,
    /// The client has asked for it, and the queue does not know yet.
    Requested,
    Running,
    /// The queue has nothing more. The rest of the credit is void once the held messages are sent.
    Dry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Echo {
    Off,
    /// The client has asked for it, and the queue does not know yet.
    Requested,
    Running,
    /// The flow is sent after the held messages.
    Due,
}

impl Outgoing {
    pub(super) fn new(sender: Sender, feed: Feed) -> Self {
        Self { sender, feed, drain: Drain::Off, echo: Echo::Off, available: 0, is_active: None }
    }

    pub(super) fn on_flow(&mut self, Credit { delivery_count, link_credit, drain, echo }: Credit) {
        if let Some(credit) = link_credit {
            let in_flight = self.sender.delivery_count.wrapping_sub(delivery_count.unwrap_or(0));
            self.sender.credit = credit.saturating_sub(in_flight);
        }
        let has_queue = matches!(self.feed, Feed::Queue(_));
        self.drain = match (drain, has_queue) {
            (false, _) => Drain::Off,
            (true, true) => Drain::Requested,
            (true, false) => Drain::Dry,
        };
        if echo {
            self.echo = if has_queue { Echo::Requested } else { Echo::Due };
        }
    }

    pub(crate) fn on_notice(&mut self, notice: ConsumerNotice) -> Handled {
        let Feed::Queue(queue) = &mut self.feed else { unreachable!("only a queue has notices") };
        let before = queue.credit.delivery_count();
        let (available, is_dry) = match queue.credit.on_notice(notice) {
            None => return Ok(()),
            Some(CreditEvent::Active(is_active)) => {
                self.is_active = Some(is_active);
                return Ok(());
            }
            Some(CreditEvent::ModificationRefused(error)) => {
                return Err(Fault::link(RESOURCE_LIMIT_EXCEEDED, error.to_string()));
            }
            // A portion that was used up says nothing about the rest of the client's credit.
            Some(CreditEvent::Drained { available }) => {
                queue.granted = None;
                (available, queue.credit.delivery_count() > before)
            }
            Some(CreditEvent::Echo { available }) => {
                (available, available == 0 && queue.credit.credit() == 0)
            }
        };
        self.available = available;
        if is_dry && self.drain == Drain::Running {
            self.drain = Drain::Dry;
        }
        if self.echo == Echo::Running {
            self.echo = Echo::Due;
        }
        Ok(())
    }

    /// Notes that the broker has cancelled the consumer. A later flush ends the link.
    pub(crate) fn on_cancelled(&mut self, now: Timestamp) {
        let Feed::Queue(queue) = &mut self.feed else { unreachable!("only a queue cancels") };
        queue.cancelled_at.get_or_insert(now);
    }

    #[inline]
    pub(crate) fn deliver(
        &mut self,
        (recipient, delivery): (Recipient<'_, '_>, &Delivery),
        (client, converter): (&mut ClientState, &mut Outbound),
        now: Timestamp,
        wire: &mut Wire<'_>,
    ) {
        let Feed::Queue(queue) = &mut self.feed else { unreachable!("only a queue delivers") };
        self.sender.holds_all = queue.is_suspended();
        let QueueFeed { plan, credit, skipped, .. } = &mut **queue;
        let mut stats = std::mem::take(&mut wire.channel.stats);
        let sink = &mut Sink {
            plan,
            delivery,
            sender: &mut self.sender,
            converter,
            wire,
            now,
            first_tag: 0,
            repeatable: None,
            skipped,
        };
        credit.subscriber.deliver(recipient, client, &mut stats, sink);
        wire.channel.stats = stats;
    }

    /// Sends direct replies, and drops those without credit or room. The latter are counted.
    pub(crate) fn reply<B: Broker>(
        &mut self,
        block: &Block,
        channel: &mut Channel,
        cx: &mut Context<'_, B>,
    ) {
        let Shared { client, terms, outbound, held_reply_bytes, reply_charge, .. } =
            &mut *cx.shared;
        let wire = &mut Wire { channel, terms, out: cx.out };
        for record in (0..block.len()).map(|at| block.record(at)) {
            let unsent_bytes = *held_reply_bytes + wire.out.direct_replies_len();
            if self.sender.free_credit() == 0 {
                return;
            }
            let counted_bytes = counted_reply_bytes(*held_reply_bytes);
            if unsent_bytes >= UNSENT_REPLY_BYTES_MAX
                || reply_charge.grow_for(counted_bytes, client, cx.broker).is_err()
            {
                count_dropped_reply(&record, client, &mut *cx.broker);
                continue;
            }
            let start = wire.out.total();
            let held_before = self.sender.held_bytes();
            let stored = stored(&record, record.properties());
            let payload = terms.dialect.encode(outbound, (&stored, &record), History::default());
            self.sender.send(Parts::of_record(None, payload, &record), wire);
            wire.out.mark_direct_replies(start);
            *held_reply_bytes += self.sender.held_bytes() - held_before;
            client.counters.replies += 1;
        }
    }

    /// Returns the time for which the link outlasts the lock of its session.
    pub(super) fn session_grace_ms(&self) -> u64 {
        if self.sender.is_settled { SESSION_GRACE_MS } else { 0 }
    }

    pub(crate) fn carries_responses(&self) -> bool {
        matches!(self.feed, Feed::Responses)
    }

    /// Returns whether a management response has credit, and no earlier one waits.
    pub(crate) fn takes_response(&self) -> bool {
        self.sender.is_idle() && self.sender.credit > 0
    }

    /// Sends such a response as far as possible.
    pub(crate) fn respond<B>(
        &mut self,
        message: Held,
        channel: &mut Channel,
        cx: &mut Context<'_, B>,
    ) {
        self.sender.hold(message);
        self.resume(channel, cx);
    }

    /// Sends a response of the responder, or holds it until the link has credit.
    pub(crate) fn send_response(
        &mut self,
        message: &[u8],
        channel: &mut Channel,
        shared: &mut Shared,
        out: &mut Output,
    ) {
        let held_before = self.sender.held_bytes();
        self.sender
            .send(Parts::of_bytes(message), &mut Wire { channel, terms: &shared.terms, out });
        shared.held_reply_bytes += self.sender.held_bytes() - held_before;
    }

    /// Sends the messages and the flow that are due, and updates the queue's credit. Returns
    /// whether the link would use more room in its session.
    pub(crate) fn flush<B: Broker>(
        &mut self,
        channel: &mut Channel,
        cx: &mut Context<'_, B>,
    ) -> Handled<bool> {
        if let Feed::Queue(queue) = &mut self.feed {
            if queue.check_cancelled(cx)? {
                return Ok(true);
            }
            if self.sender.n_held() > 0 && queue.is_suspended() {
                queue.suspend_again(&mut self.sender, &mut cx.for_subscriber(&mut channel.stats));
            }
        }
        self.resume(channel, cx);
        if let Some(error) = &self.sender.read_error {
            let text = format!("cannot read a waiting message from its temporary file: {error}");
            return Err(Fault::connection(INTERNAL_ERROR, text));
        }
        if let Some((size, max)) = self.sender.oversize.zip(self.sender.bytes_max) {
            let text = format!("message size {size} is larger than the link's max size {max}");
            return Err(Fault::link(MESSAGE_SIZE_EXCEEDED, text));
        }
        if let Feed::Queue(queue) = &mut self.feed
            && !queue.plan.is_stream
        {
            let cx = &mut cx.for_subscriber(&mut channel.stats);
            // The queue is not dry after all.
            if queue.limit_held(&mut self.sender, cx) && self.drain != Drain::Off {
                self.drain = Drain::Requested;
            }
        }
        if !self.sender.waits_for_window() {
            self.report(channel, cx);
        }
        let wanted = if self.drain == Drain::Dry { 0 } else { self.sender.free_credit() };
        let mut room = if self.sender.is_idle() { channel.room() } else { 0 };
        if let Feed::Queue(queue) = &mut self.feed {
            queue.starts_at.take_if(|at| *at <= cx.now);
            if let Some(at) = queue.starts_at.or(queue.holds_until) {
                cx.shared.consumers.deadline().watch(at);
                room = 0;
            }
            let cx = &mut cx.for_subscriber(&mut channel.stats);
            queue.ack_sent(&mut self.sender, cx);
            queue.refresh_lock(cx.consumers);
            let portion = queue.portion(wanted.min(room));
            // Without a portion, only an echo shows that there is nothing to drain.
            let echo =
                self.echo == Echo::Requested || (self.drain == Drain::Requested && portion == 0);
            if self.drain == Drain::Requested {
                (self.drain, queue.granted) = (Drain::Running, None);
            }
            if self.echo == Echo::Requested {
                self.echo = Echo::Running;
            }
            queue.grant(portion, self.drain == Drain::Running && portion > 0, echo, cx);
        }
        Ok(self.sender.waits_for_window() || wanted > room)
    }

    /// Sends the held messages as far as possible.
    fn resume<B>(&mut self, channel: &mut Channel, cx: &mut Context<'_, B>) {
        if self.sender.is_idle() {
            return;
        }
        let start = cx.out.total();
        let held_before = self.sender.held_bytes();
        let wire = &mut Wire { channel, terms: &cx.shared.terms, out: cx.out };
        match &self.feed {
            Feed::Queue(queue) => {
                self.sender.resume(|tag| !queue.credit.subscriber.is_unacked(tag), wire);
                cx.out.mark_deliveries(start);
            }
            Feed::Replies => {
                self.sender.resume(|_| false, wire);
                cx.out.mark_direct_replies(start);
                cx.shared.held_reply_bytes -= held_before - self.sender.held_bytes();
            }
            Feed::Responses => {
                self.sender.resume(|_| false, wire);
                cx.shared.held_reply_bytes -= held_before - self.sender.held_bytes();
            }
        }
    }

    /// Sends a flow if a drain is complete, an echo is due or the consumer's state has changed.
    fn report<B>(&mut self, channel: &Channel, cx: &mut Context<'_, B>) {
        let sender = &mut self.sender;
        let is_drained =
            self.drain == Drain::Dry || (self.drain != Drain::Off && sender.credit == 0);
        if !is_drained && self.echo != Echo::Due && self.is_active.is_none() {
            return;
        }
        if is_drained {
            let unused = std::mem::take(&mut sender.credit);
            sender.delivery_count = sender.delivery_count.wrapping_add(unused);
        }
        let activity = self.is_active.take().map(|it| cx.shared.terms.dialect.activity(it));
        let flow = Flow {
            handle: Some(sender.handle),
            delivery_count: Some(sender.delivery_count),
            link_credit: Some(sender.credit),
            available: Some(u32::try_from(self.available).unwrap_or(u32::MAX)),
            drain: self.drain != Drain::Off,
            properties: activity.as_ref().map(MapBuf::view).unwrap_or_default(),
            ..channel.flow()
        };
        flow.put(cx.out.buf(), channel.number);
        if is_drained {
            self.drain = Drain::Off;
        }
        if self.echo == Echo::Due {
            self.echo = Echo::Off;
        }
    }

    pub(super) fn release<B: Broker>(
        mut self,
        ending: Ending,
        key: ChannelKey,
        channel: &mut Channel,
        cx: &mut Context<'_, B>,
    ) {
        channel.forget(self.sender.handle);
        match self.feed {
            Feed::Queue(mut queue) => {
                let own = &mut cx.for_subscriber(&mut channel.stats);
                queue.ack_sent(&mut self.sender, own);
                // The messages that are requeued next must not come back.
                queue.grant(0, false, false, own);
                if !queue.plan.is_stream {
                    queue.put_back_held(&mut self.sender, 0, own);
                }
                match ending {
                    _ if queue.plan.locking.is_some() => {
                        queue.release_locks(&mut channel.stats, cx);
                    }
                    Ending::Detach => queue.credit.detach(own),
                    Ending::Session => _ = queue.credit.subscriber.close(own),
                }
            }
            Feed::Replies => {
                cx.shared.held_reply_bytes -= self.sender.held_bytes();
                cx.broker.close_reply(key);
            }
            Feed::Responses => cx.shared.held_reply_bytes -= self.sender.held_bytes(),
        }
    }

    pub(crate) fn queue(&mut self) -> Option<&mut QueueFeed> {
        if let Feed::Queue(queue) = &mut self.feed { Some(queue) } else { None }
    }

    pub(crate) fn feed(&self) -> Option<&QueueFeed> {
        if let Feed::Queue(queue) = &self.feed { Some(queue) } else { None }
    }

    pub(crate) fn info(&self, identity: &Identity) -> OutgoingLinkView {
        let Sender { handle, is_settled, bytes_max, delivery_count, credit, .. } = self.sender;
        let name = identity.name.clone();
        let address = identity.address.clone();
        let queue = self.feed();
        let mut filters = Vec::new();
        if let Some(map) = queue.map(|it| it.plan.filter.view()).filter(|map| !map.is_empty()) {
            Writer::new(&mut filters).value(map);
        }
        OutgoingLinkView {
            link: LinkState {
                handle,
                name,
                address,
                message_bytes_max: bytes_max,
                delivery_count,
                credit,
            },
            queue: queue.map(|it| it.plan.queue.clone()),
            is_presettled: is_settled,
            filters,
            is_timed_out: queue.is_some_and(|it| it.has_timed_out),
        }
    }
}

#[cold]
fn count_dropped_reply<B: Broker>(record: &Record<'_>, client: &ClientState, broker: &mut B) {
    let dropped = NewRecord { expires_at: None, ..record.to_new() };
    broker.report(Report::Dropped {
        vhost: &client.vhost,
        exchange: record.exchange(),
        record: &dropped,
        cause: DropCause::Refused,
    });
}
