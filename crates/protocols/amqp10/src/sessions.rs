//! The sessions of a connection: begins and ends them, and passes frames and events to them. This
//! is on the hot path.
//!
//! The broker uses the client's channel numbers. A method's error closes the connection.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use leveret_amqp10::condition::{FRAMING_ERROR, ILLEGAL_STATE};
use leveret_amqp10::{
    Begin, DeliveryState, Disposition, End, Frame, Performative, Transfer, descriptor_code,
};
use leveret_frontend::contract::{Broker, Call, Event};
use leveret_frontend::subscriber::Input;
use leveret_frontend::{Answer, ChannelStats, ClientState, Output, Unstored};
use leveret_model::{ChannelKey, Confirm, Delivery, Timestamp};

use crate::channel::Channel;
use crate::dialect::Dialect;
use crate::fault::{Fault, Handled, Scope};
use crate::limits::DELETED_DETACH_MS;
use crate::link::QueueFeed;
use crate::receipt::TransactionId;
use crate::session::{Amqp10Session, on_orphan};
use crate::shared::{Context, Shared, channel_of};

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    by_channel: BTreeMap<u16, Box<Amqp10Session>>,
    /// The session whose `begin` waits for the channel limits. No frame is processed meanwhile.
    beginning: Option<Box<Amqp10Session>>,
    /// The channels that the broker has ended. Their frames are ignored until the client's `end`.
    ending: BTreeSet<u16>,
    /// The sessions that the next flush visits.
    marked: BTreeSet<u16>,
    /// The sessions whose queues have responded to publishes in this turn.
    confirmed: BTreeSet<u16>,
    /// The events of deleted queues that are put off, each with its time, the earliest first.
    postponed: VecDeque<(Timestamp, ChannelKey, Event)>,
}

/// The link that carries a response.
#[derive(Clone, Copy)]
struct ReplyLink {
    channel: u16,
    handle: u32,
}

impl Sessions {
    pub(crate) fn len(&self) -> usize {
        self.by_channel.len()
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.beginning.is_some()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Amqp10Session> {
        self.by_channel.values().map(|session| &**session)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Amqp10Session> {
        self.by_channel.values_mut().map(|session| &mut **session)
    }

    /// Handles any frame with a body but `close`.
    #[inline]
    pub(crate) fn on_frame<B: Broker>(
        &mut self,
        frame: Frame<'_>,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        let Frame { channel, body, .. } = frame;
        match descriptor_code(body)? {
            Transfer::CODE => {
                let (transfer, payload) = match Transfer::decode_plain(body) {
                    Some(decoded) => decoded,
                    None => Transfer::decode(body)?,
                };
                if let Some(id) = TransactionId::of(transfer.state.as_ref()) {
                    self.note_transactional(channel, transfer.handle, id, cx);
                }
                self.with_session(channel, cx, |it, cx| it.on_transfer(&transfer, payload, cx))
            }
            Disposition::CODE => {
                let (disposition, _) = Disposition::decode(body)?;
                self.with_session(channel, cx, |it, cx| it.on_disposition(&disposition, cx))
            }
            _ => self.on_other_frame(channel, body, cx),
        }
    }

    /// Publishes the run of transfers that follows a plain message of `link`, and advances `input`.
    #[inline(never)]
    pub(crate) fn publish_run<B: Broker>(
        &mut self,
        link: ChannelKey,
        input: &mut &[u8],
        cx: &mut Context<'_, B>,
    ) -> Handled {
        let Some(channel) = self.open_channel(link) else { return Ok(()) };
        self.with_session(channel, cx, |it, cx| it.publish_run(link, input, cx))
    }

    /// Tells a transaction that a message begins, even if its link or session has ended.
    #[inline(never)]
    fn note_transactional<B: Broker>(
        &mut self,
        channel: u16,
        handle: u32,
        id: TransactionId,
        cx: &mut Context<'_, B>,
    ) {
        let mut session = self.by_channel.get_mut(&channel);
        let Shared { transactions, client, bus, .. } = &mut *cx.shared;
        if session.as_mut().and_then(|session| session.partial_transaction(handle)) != Some(id)
            && let Ok(work) = transactions.find(id)
        {
            work.begin_transfer();
            if bus.is_some()
                && let Some(identity) = session.and_then(|it| it.identity_at(handle))
            {
                for address in identity.token_addresses() {
                    work.note_address(address, client, &*cx.broker);
                }
            }
        }
    }

    /// Returns whether a frame has a message for a queue that waits for the end of an alarm. The
    /// Python SDK of Service Bus sends without credit, and must then wait instead of failing.
    #[cold]
    pub(crate) fn must_wait(&mut self, frame: &Frame<'_>) -> bool {
        if descriptor_code(frame.body) != Ok(Transfer::CODE) {
            return false;
        }
        let Ok((transfer, _)) = Transfer::decode(frame.body) else { return false };
        let session = self.by_channel.get_mut(&frame.channel);
        session.is_some_and(|session| session.must_wait(transfer.handle))
    }

    #[inline(never)]
    fn on_other_frame<B: Broker>(
        &mut self,
        channel: u16,
        body: &[u8],
        cx: &mut Context<'_, B>,
    ) -> Handled {
        match &Performative::decode(body)?.0 {
            Performative::Flow(flow) => {
                self.with_session(channel, cx, |it, cx| it.on_flow(flow, cx))
            }
            Performative::Attach(attach) => {
                self.with_session(channel, cx, |it, cx| it.on_attach(attach, body, cx))
            }
            // The Python SDK of Service Bus detaches some links after their session has ended.
            Performative::Detach(_)
                if cx.shared.bus.is_some() && !self.by_channel.contains_key(&channel) =>
            {
                Ok(())
            }
            Performative::Detach(detach) => {
                self.with_session(channel, cx, |it, cx| it.on_detach(detach, cx))
            }
            Performative::Begin(begin) => self.begin(channel, begin, cx),
            Performative::End(_) => {
                self.with_session(channel, cx, Amqp10Session::flush)?;
                if !self.ending.remove(&channel) {
                    self.end(channel, None, cx);
                }
                Ok(())
            }
            _ => Err(Fault::connection(ILLEGAL_STATE, "the connection is open already")),
        }
    }

    fn begin<B: Broker>(
        &mut self,
        channel: u16,
        begin: &Begin<'_>,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        let max = cx.shared.sessions_max();
        if channel >= max {
            let text = format!("channel {channel} exceeds the limit of {max} sessions");
            return Err(Fault::connection(FRAMING_ERROR, text));
        }
        let is_used = self.by_channel.contains_key(&channel) || self.ending.contains(&channel);
        if is_used || begin.remote_channel.is_some() {
            return Err(Fault::connection(
                ILLEGAL_STATE,
                format!("channel {channel} cannot begin"),
            ));
        }
        let key = cx.shared.next_key(channel);
        let state = Channel::new(channel, begin, !cx.shared.core.alarm.is_clear());
        let mut session = Box::new(Amqp10Session::new(key, state));
        if cx.shared.client.user.is_none() {
            self.insert(session, cx);
            return Ok(());
        }
        session.charge(cx)?;
        self.beginning = Some(session);
        self.count(key, cx)
    }

    /// Counts the sessions and links that have begun before the login.
    pub(crate) fn count_early<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        self.iter_mut().try_for_each(|session| session.charge(cx))?;
        Vec::from_iter(self.iter().map(|it| it.key))
            .into_iter()
            .try_for_each(|it| self.count(it, cx))
    }

    fn insert<B>(&mut self, session: Box<Amqp10Session>, cx: &mut Context<'_, B>) {
        session.channel.put_begin(cx.shared.settings.section.link_max_per_session - 1, cx.out);
        self.marked.insert(session.channel.number);
        self.by_channel.insert(session.channel.number, session);
    }

    /// Checks the channel limits for a session.
    fn count<B: Broker>(&mut self, key: ChannelKey, cx: &mut Context<'_, B>) -> Handled {
        let call = Call::OpenChannel { user: cx.shared.client.user_name.clone() };
        match cx.shared.client.call(key, call, cx.broker) {
            Some(answer) => self.on_event(key, Event::Answer { channel: key, answer }, cx),
            None => Ok(()),
        }
    }

    fn end<B: Broker>(&mut self, channel: u16, fault: Option<&Fault>, cx: &mut Context<'_, B>) {
        let Some(session) = self.by_channel.remove(&channel) else {
            unreachable!("only an open session ends");
        };
        session.close(cx);
        End { error: fault.map(Fault::to_error) }.put(cx.out.buf(), channel);
        if let Some(fault) = fault {
            cx.log(channel, "end", fault);
            self.ending.insert(channel);
        }
    }

    /// Handles an event for the session or link with this key.
    pub(crate) fn on_event<B: Broker>(
        &mut self,
        key: ChannelKey,
        event: Event,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        if let Event::Answer { answer: Answer::Opened(result), .. } = event {
            result?;
            cx.shared.client.counters.channels_opened += 1;
            if let Some(session) = self.beginning.take_if(|it| it.key == key) {
                self.insert(session, cx);
            }
            let Some(session) = channel_of(key).and_then(|it| self.by_channel.get_mut(&it)) else {
                unreachable!("the node answers before the session ends");
            };
            session.is_counted = true;
        } else if matches!(event, Event::QueueDeleted { .. }) && self.has_management_link(key) {
            self.postponed.push_back((cx.now.plus(DELETED_DETACH_MS), key, event));
        } else {
            self.pass_event(key, event, cx)?;
        }
        Ok(())
    }

    fn has_management_link(&mut self, key: ChannelKey) -> bool {
        let session = channel_of(key).and_then(|channel| self.by_channel.get_mut(&channel));
        session.is_some_and(|session| session.has_management_link())
    }

    /// Returns when [`Self::tick`] is due.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        self.postponed.front().map(|(at, ..)| *at)
    }

    /// Requeues the deliveries that are held too long, and flushes the links that wait for a time.
    pub(crate) fn check_timeouts<B: Broker>(&mut self, input: Input, cx: &mut Context<'_, B>) {
        for session in self.iter_mut() {
            session.check_timeouts(input, cx);
        }
        self.mark_starved();
    }

    /// Flushes the links that wait for room at the end of this turn.
    pub(crate) fn mark_starved(&mut self) {
        self.iter_mut().for_each(Amqp10Session::mark_starved);
        self.mark_all();
    }

    pub(crate) fn tick<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        while let Some((_, key, event)) = self.postponed.pop_front_if(|(at, ..)| *at <= cx.now) {
            self.pass_event(key, event, cx)?;
        }
        Ok(())
    }

    fn pass_event<B: Broker>(
        &mut self,
        key: ChannelKey,
        event: Event,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        let Some(channel) = self.open_channel(key) else {
            on_orphan(key, event, cx);
            return Ok(());
        };
        self.with_session(channel, cx, |session, cx| session.on_event(key, event, cx))
    }

    /// Applies a queue's response to publishes. [`Self::flush_confirmed`] must end the turn.
    pub(crate) fn on_confirm<B: Broker>(
        &mut self,
        confirm: &Confirm,
        unstored: Option<Unstored>,
        client: &mut ClientState,
        broker: &B,
    ) {
        if let Some(session) =
            channel_of(confirm.channel).and_then(|it| self.by_channel.get_mut(&it))
        {
            session.on_confirm(confirm, unstored, client, broker);
            self.confirmed.insert(session.channel.number);
        }
    }

    /// Sends the outcomes of a whole turn, so that adjacent ones share a disposition.
    pub(crate) fn flush_confirmed(&mut self, cx: &mut Context<'_, ()>) {
        while let Some(channel) = self.confirmed.pop_first() {
            if let Some(session) = self.by_channel.get_mut(&channel) {
                session.flush_confirmed(cx);
            }
        }
    }

    /// Publishes the message that has waited for an authentication backend, if that has decided.
    pub(crate) fn poll_undecided<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        while let Some(message) = cx.shared.undecided.take_if(|_| cx.shared.operations.poll()) {
            if let Some(channel) = self.open_channel(message.link) {
                self.with_session(channel, cx, |it, cx| it.republish(&message, cx))?;
            }
            if cx.shared.undecided.is_none() {
                cx.shared.operations.finish(&mut cx.shared.client, cx.now);
            }
        }
        Ok(())
    }

    /// Sends messages to their link. Returns `false` if it is gone.
    #[inline]
    pub(crate) fn deliver(
        &mut self,
        delivery: &Delivery,
        shared: &mut Shared,
        now: Timestamp,
        out: &mut Output,
    ) -> bool {
        let Shared { client, consumers, terms, outbound, .. } = shared;
        let Some(recipient) = consumers.recipient(delivery, now) else { return false };
        let channel = recipient.channel() - 1;
        let Some(session) = self.by_channel.get_mut(&channel) else {
            unreachable!("each consumer has a session");
        };
        session.deliver((recipient, delivery), (client, outbound), terms, now, out);
        self.marked.insert(channel);
        true
    }

    /// Returns the first receiving link whose key and queue are `is_wanted`.
    pub(crate) fn find_feed(
        &mut self,
        is_wanted: impl Fn(ChannelKey, &QueueFeed) -> bool,
    ) -> Option<(&mut QueueFeed, &mut ChannelStats)> {
        self.by_channel.values_mut().find_map(|session| session.find_feed(&is_wanted))
    }

    /// Returns the queue of a receiving link, unless that has ended.
    pub(crate) fn feed_of(
        &mut self,
        link: ChannelKey,
    ) -> Option<(&mut QueueFeed, &mut ChannelStats)> {
        self.by_channel.get_mut(&channel_of(link)?)?.feed_of(link)
    }

    pub(crate) fn is_attached(&self, link: ChannelKey) -> bool {
        let session = channel_of(link).and_then(|channel| self.by_channel.get(&channel));
        session.is_some_and(|session| session.is_attached(link))
    }

    /// See [`Amqp10Session::settle_delivery`].
    pub(crate) fn settle_delivery(
        &mut self,
        link: ChannelKey,
        delivery_id: u32,
        state: DeliveryState<'_>,
        out: &mut Output,
    ) {
        if let Some(session) = channel_of(link).and_then(|own| self.by_channel.get_mut(&own)) {
            session.settle_delivery(link, delivery_id, state, out);
            self.marked.insert(session.channel.number);
        }
    }

    /// Sends the responder's response to a request that has arrived on `link`.
    pub(crate) fn respond<B: Broker>(
        &mut self,
        link: ChannelKey,
        reply_to: Option<&str>,
        response: &[u8],
        cx: &mut Context<'_, B>,
    ) {
        let found = self.find_reply_link(link, reply_to, cx.shared.terms.dialect);
        if let Some(ReplyLink { channel, handle }) = found
            && let Some(session) = self.by_channel.get_mut(&channel)
        {
            session.respond(handle, response, cx);
            self.marked.insert(channel);
        } else if let Some(channel) = self.open_channel(link) {
            let ended =
                self.with_session(channel, cx, |session, cx| session.detach_unpaired(link, cx));
            assert!(ended.is_ok(), "a missing reply link ends only the link of the request");
        }
    }

    /// Chooses among the links that the dialect pairs with that of a request: the one that
    /// `reply_to` names, or else any. In both cases the request's own session comes first.
    fn find_reply_link(
        &self,
        link: ChannelKey,
        reply_to: Option<&str>,
        dialect: &dyn Dialect,
    ) -> Option<ReplyLink> {
        let own_session = &**self.by_channel.get(&channel_of(link)?)?;
        let requests = own_session.identity(link)?;
        let find = |name: Option<&str>| {
            std::iter::once(own_session).chain(self.iter()).find_map(|session| {
                let handle = session.find_reply_link(|responses| {
                    requests.pairs_with(responses, dialect.pairing())
                        && name.is_none_or(|name| responses.is_named(name))
                })?;
                Some(ReplyLink { channel: session.channel.number, handle })
            })
        };
        find(reply_to).or_else(|| find(None))
    }

    /// Detaches the Service Bus links whose token or session lock has expired.
    pub(crate) fn check_expiries<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        for channel in Vec::from_iter(self.by_channel.keys().copied()) {
            self.with_session(channel, cx, Amqp10Session::check_expiries)?;
        }
        Ok(())
    }

    pub(crate) fn mark_all(&mut self) {
        self.marked.extend(self.by_channel.keys());
    }

    /// Flushes the marked sessions.
    pub(crate) fn flush<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        if std::mem::take(&mut cx.shared.has_new_token) {
            for channel in Vec::from_iter(self.by_channel.keys().copied()) {
                self.with_session(channel, cx, |session, cx| {
                    session.clear_routes(cx.shared);
                    session.check_permissions(cx)
                })?;
            }
        }
        while let Some(channel) = self.marked.pop_first() {
            if let Some(Err(fault)) = self.by_channel.get_mut(&channel).map(|it| it.flush(cx)) {
                self.fail(channel, fault, cx)?;
            }
        }
        Ok(())
    }

    /// Ends all sessions without a frame, because the connection closes.
    pub(crate) fn close<B: Broker>(&mut self, cx: &mut Context<'_, B>) {
        let Self { by_channel, beginning, .. } = std::mem::take(self);
        by_channel.into_values().chain(beginning).for_each(|session| session.close(cx));
        cx.shared.undecided = None;
    }

    /// Marks a session and runs `work` on it. A fault of the session ends it.
    #[inline]
    fn with_session<'c, B: Broker>(
        &mut self,
        channel: u16,
        cx: &mut Context<'c, B>,
        work: impl FnOnce(&mut Amqp10Session, &mut Context<'c, B>) -> Handled,
    ) -> Handled {
        match self.by_channel.get_mut(&channel) {
            Some(session) => {
                self.marked.insert(channel);
                work(session, cx).or_else(|fault| self.fail(channel, fault, cx))
            }
            None if self.ending.contains(&channel) => Ok(()),
            None => {
                Err(Fault::connection(ILLEGAL_STATE, format!("channel {channel} has no session")))
            }
        }
    }

    #[cold]
    fn fail<B: Broker>(
        &mut self,
        channel: u16,
        fault: Box<Fault>,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        if fault.scope == Scope::Connection {
            return Err(fault);
        }
        self.end(channel, Some(&fault), cx);
        Ok(())
    }

    fn open_channel(&self, key: ChannelKey) -> Option<u16> {
        channel_of(key).filter(|channel| self.by_channel.contains_key(channel))
    }
}
