//! One session: passes frames and events to its links, flushes them, and detaches one that fails.
//! This is on the hot path.

mod staging;

use std::collections::{BTreeMap, BTreeSet};

use leveret_amqp10::condition::{
    FRAMING_ERROR, HANDLE_IN_USE, INVALID_FIELD, PRECONDITION_FAILED, RESOURCE_LIMIT_EXCEEDED,
    TRANSFER_LIMIT_EXCEEDED, UNATTACHED_HANDLE,
};
use leveret_amqp10::{
    Attach, DeliveryState, Detach, Disposition, Flow, Modified, Outbound, Outcome, Role, Transfer,
};
use leveret_frontend::contract::{Broker, Call, Event};
use leveret_frontend::objects::ObjectCharge;
use leveret_frontend::reuse;
use leveret_frontend::subscriber::{Consumers, Input, Recipient, SubscribeContext, Subscriber};
use leveret_frontend::{
    Access, Answer, ChannelInfo, ChannelStats, ClientState, Output, Publisher, Run, RunValue as _,
    Unstored,
};
use leveret_model::format::QueueFormat;
use leveret_model::session::SessionError;
use leveret_model::view::sessions::SessionView;
use leveret_model::{ChannelKey, Confirm, ConsumerId, Delivery, Permission, Timestamp, names};

use crate::channel::{Channel, Sent};
use crate::dialect::service_bus::condition::lock_lost;
use crate::dialect::service_bus::settlement;
use crate::fault::{Fault, Handled, Scope};
use crate::job::Wake;
use crate::limits::{REFUSED_LINKS_MAX, SESSION_BYTES, UNLOCKED_KEPT_MAX};
use crate::link::{Ending, Identity, Link, QueueFeed, State, Wire, delete_temporary};
use crate::shared::{Context, Shared, Terms, Undecided};

#[derive(Debug)]
pub(crate) struct Amqp10Session {
    pub(crate) key: ChannelKey,
    pub(crate) channel: Channel,
    /// Whether the channel limits count it, which they do from the login on.
    pub(crate) is_counted: bool,
    /// By handle.
    links: BTreeMap<u32, Link>,
    /// The handles by the incarnation of their key.
    by_serial: BTreeMap<u32, u32>,
    by_consumer: BTreeMap<ConsumerId, u32>,
    /// The links that the next flush visits.
    marked: BTreeSet<u32>,
    /// The links that would use a larger window, or room for unsettled deliveries.
    starved: BTreeSet<u32>,
    /// The links with management responses that wait for credit.
    answering: BTreeSet<u32>,
    /// The links whose queues have responded in this turn.
    confirmed: BTreeSet<u32>,
    settled_runs: Vec<Run<Sent>>,
    /// Empty until the login.
    charge: ObjectCharge,
}

impl Amqp10Session {
    pub(crate) fn new(key: ChannelKey, channel: Channel) -> Self {
        Self {
            key,
            channel,
            is_counted: false,
            links: BTreeMap::new(),
            by_serial: BTreeMap::new(),
            by_consumer: BTreeMap::new(),
            marked: BTreeSet::new(),
            starved: BTreeSet::new(),
            answering: BTreeSet::new(),
            confirmed: BTreeSet::new(),
            settled_runs: Vec::new(),
            charge: ObjectCharge::default(),
        }
    }

    /// Returns the estimate for the session and its links.
    pub(crate) fn estimated_bytes(&self) -> usize {
        SESSION_BYTES + self.links.values().map(|link| link.estimated_bytes()).sum::<usize>()
    }

    /// Charges the session, and the links that it had before the login. A refusal closes the
    /// connection.
    pub(crate) fn charge<B: Broker>(&mut self, cx: &Context<'_, B>) -> Handled {
        self.charge
            .grow_for(SESSION_BYTES, &cx.shared.client, &*cx.broker)
            .and_then(|()| self.links.values_mut().try_for_each(|link| link.charge_early(cx)))
            .map_err(|refusal| Box::<Fault>::from(refusal).ending(Scope::Connection))
    }

    /// Starts a link. `frame` encodes `attach`.
    pub(crate) fn on_attach<B: Broker>(
        &mut self,
        attach: &Attach<'_>,
        frame: &[u8],
        cx: &mut Context<'_, B>,
    ) -> Handled {
        let handle = attach.handle;
        let links_max = cx.shared.settings.section.link_max_per_session;
        if handle >= links_max {
            let text =
                format!("handle {handle} exceeds the limit of {links_max} links per session");
            return Err(Fault::connection(FRAMING_ERROR, text));
        }
        if self.links.contains_key(&handle) {
            return Err(Fault::session(HANDLE_IN_USE, format!("handle {handle} is in use")));
        }
        let mut link = Link::new(attach, frame, self.channel.number, cx);
        let n_refused = || self.links.values().filter(|link| !link.is_charged()).count();
        if !link.is_charged() && n_refused() >= REFUSED_LINKS_MAX {
            let text = format!("a session has at most {REFUSED_LINKS_MAX} refused links");
            return Err(Fault::connection(RESOURCE_LIMIT_EXCEEDED, text));
        }
        let n_consumers = || self.links.values().filter(|link| link.is_consumer()).count();
        // The releases below feature level 3 do not apply the limit here.
        if link.is_consumer()
            && cx.broker.environment().level.queue_format() >= QueueFormat::V3
            && let Err(reply) = cx.shared.consumers.check_count(n_consumers)
        {
            let fault: Box<Fault> = reply.into();
            link.detach(true, Some(&fault), &mut self.channel, cx);
        }
        self.by_serial.insert(link.identity.key.incarnation, handle);
        self.links.insert(handle, link);
        self.wake(handle, None, cx)
    }

    pub(crate) fn on_flow<B: Broker>(
        &mut self,
        flow: &Flow<'_>,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        self.channel.on_flow(flow);
        self.mark_starved();
        match flow.handle {
            Some(handle) => self.with_link(handle, cx, |link, _, _| {
                link.on_flow(flow);
                Ok(())
            }),
            None => {
                if flow.echo {
                    self.channel.flow().put(cx.out.buf(), self.channel.number);
                }
                Ok(())
            }
        }
    }

    #[inline]
    pub(crate) fn on_transfer<B: Broker>(
        &mut self,
        transfer: &Transfer<'_>,
        payload: &[u8],
        cx: &mut Context<'_, B>,
    ) -> Handled {
        self.channel.on_transfers(1)?;
        self.with_link(transfer.handle, cx, |link, channel, cx| match &mut link.state {
            State::Incoming(incoming) => incoming.on_transfer(transfer, payload, channel, cx),
            State::Detached => Ok(()),
            State::Attaching(_) | State::Outgoing(_) => {
                Err(Fault::link(TRANSFER_LIMIT_EXCEEDED, "the link has no credit"))
            }
        })
    }

    /// Passes the input that follows a plain message to its link, unless that has ended.
    pub(crate) fn publish_run<B: Broker>(
        &mut self,
        link: ChannelKey,
        input: &mut &[u8],
        cx: &mut Context<'_, B>,
    ) -> Handled {
        let Some(handle) = self.handle_of(link) else { return Ok(()) };
        self.with_link(handle, cx, |link, channel, cx| {
            link.incoming().map_or(Ok(()), |it| it.publish_run(input, channel, cx))
        })
    }

    /// Applies a receiver's outcomes. The broker settles its own at once, so it ignores a sender's.
    pub(crate) fn on_disposition<B: Broker>(
        &mut self,
        disposition: &Disposition<'_>,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        let Disposition { role, first, last, settled, state, .. } = *disposition;
        if role == Role::Sender || (!settled && matches!(state, Some(DeliveryState::Received(_)))) {
            return Ok(());
        }
        let mut runs = std::mem::take(&mut self.settled_runs);
        self.channel.take_unsettled(first, last.unwrap_or(first), &mut runs);
        let Some(state) = state else {
            let fault = || Fault::session(INVALID_FIELD, "a disposition needs a state");
            return if runs.is_empty() { Ok(()) } else { Err(fault()) };
        };
        if let DeliveryState::Transactional(state) = state {
            self.stage_outcome(&runs, disposition, state, cx);
            return Ok(());
        }
        if cx.shared.bus.is_some() {
            self.settle_locks(&runs, disposition, state, cx);
            return Ok(());
        }
        let settlement = cx.shared.terms.dialect.settlement(&state, cx.now);
        let mut is_applied = true;
        for Run { n, value: Sent { handle, tag }, .. } in runs.drain(..) {
            self.with_link(handle, cx, |link, channel, cx| {
                // An earlier run may have detached the link.
                let Some(queue) = link.outgoing().and_then(|it| it.queue()) else { return Ok(()) };
                let cx = &mut cx.for_subscriber(&mut channel.stats);
                let settlement = settlement.as_ref().map_err(Clone::clone);
                let result =
                    settlement.and_then(|it| queue.settle(tag..tag + u64::from(n), it, cx));
                is_applied &= result.is_ok();
                result
            })?;
        }
        reuse::release(&mut runs);
        self.settled_runs = runs;
        self.mark_starved();
        if !settled && is_applied {
            let state = Some(without_details(state));
            Disposition { role: Role::Sender, settled: true, state, ..*disposition }
                .put(cx.out.buf(), self.channel.number);
        }
        Ok(())
    }

    /// Applies an outcome to locks of Service Bus. Each may fail by itself, and keeps its link.
    fn settle_locks<B: Broker>(
        &mut self,
        runs: &[Run<Sent>],
        disposition: &Disposition<'_>,
        outcome: DeliveryState<'_>,
        cx: &mut Context<'_, B>,
    ) {
        let settlement = cx.shared.terms.dialect.settlement(&outcome, cx.now);
        let channel = self.channel.number;
        let answer = |(first, last), result: Handled, out: &mut Output| {
            let state = Some(match &result {
                Ok(()) => without_details(outcome),
                Err(fault) => DeliveryState::Rejected(Some(fault.to_error())),
            });
            if !disposition.settled {
                Disposition {
                    role: Role::Sender,
                    first,
                    last,
                    settled: true,
                    state,
                    ..*disposition
                }
                .put(out.buf(), channel);
            }
        };
        let mut first_fault = None;
        for (id, Sent { handle, tag }) in runs.iter().flat_map(deliveries_of) {
            let Some(feed) = self.links.get_mut(&handle).and_then(|it| it.outgoing()?.queue())
            else {
                unreachable!("the deliveries of a link end with it");
            };
            let own = &mut cx.for_subscriber(&mut self.channel.stats);
            let result = match (&settlement, &feed.plan.locking) {
                (Err(fault), _) => Err(fault.clone()),
                (_, Some(locking)) if locking.has_expired(own.now) => {
                    Err(SessionError::LockLost.into())
                }
                (Ok(settlement), _) => settlement::apply(settlement, &mut feed.credit, tag, own),
            };
            // The client may settle it in another way.
            if result.is_err() && feed.credit.subscriber.is_unacked(tag) {
                self.channel.restore(id, Sent { handle, tag });
            }
            first_fault = first_fault.or_else(|| result.clone().err());
            answer((id as u32, None), result, cx.out);
        }
        // A client that has settled gets no answer. A released message returns either way.
        if let Some(fault) = first_fault
            && disposition.settled
            && outcome != DeliveryState::Released
        {
            cx.log(channel, "disposition", &fault);
        }
        if runs.is_empty() {
            answer((disposition.first, disposition.last), Err(lock_lost()), cx.out);
        }
        self.mark_starved();
    }

    pub(crate) fn on_detach<B: Broker>(
        &mut self,
        detach: &Detach<'_>,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        // Responses, and the answers to earlier flows, go first.
        self.flush(cx)?;
        let mut link =
            self.links.remove(&detach.handle).ok_or_else(|| unattached(detach.handle))?;
        self.by_serial.remove(&link.identity.key.incarnation);
        self.by_consumer.retain(|_, handle| *handle != detach.handle);
        link.detach(detach.closed, None, &mut self.channel, cx);
        self.mark_starved();
        Ok(())
    }

    /// Handles an event for the link with this key.
    pub(crate) fn on_event<B: Broker>(
        &mut self,
        key: ChannelKey,
        event: Event,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        let handle = self.handle_of(key);
        let is_live = |handle: &u32| !matches!(self.links[handle].state, State::Detached);
        let Some(handle) = handle.filter(is_live) else {
            on_orphan(key, event, cx);
            return Ok(());
        };
        match event {
            Event::Answer { answer, .. } => self.wake(handle, Some(Wake::Answer(answer)), cx),
            Event::ReplyChecked { is_alive, .. } => {
                self.wake(handle, Some(Wake::ReplyChecked { is_alive }), cx)
            }
            Event::Session { notice, .. } => {
                self.with_link(handle, cx, |link, _, cx| link.on_session_notice(notice, cx))?;
                self.wake(handle, None, cx)
            }
            event => self.with_link(handle, cx, |link, channel, cx| {
                match (event, &mut link.state) {
                    (Event::Found { .. }, State::Incoming(incoming)) => {
                        incoming.resume(channel, cx);
                        link.check_expiry(cx)?;
                    }
                    (Event::Reply { block, .. }, State::Outgoing(outgoing)) => {
                        outgoing.reply(&block, channel, cx);
                    }
                    (Event::Consumer { notice, .. }, State::Outgoing(outgoing)) => {
                        outgoing.on_notice(notice)?;
                    }
                    (Event::Cancelled { .. }, State::Outgoing(outgoing)) => {
                        outgoing.on_cancelled(cx.now);
                    }
                    (Event::Cancelled { .. }, _)
                    | (Event::QueueDeleted { .. }, State::Incoming(_)) => {
                        return Err(Fault::queue_deleted());
                    }
                    (Event::Consumer { .. } | Event::QueueDeleted { .. }, _) => {}
                    (event, state) => unreachable!("{event:?} does not fit {state:?}"),
                }
                Ok(())
            }),
        }
    }

    /// Applies a queue's response to the publishes of a link, unless that has ended.
    pub(crate) fn on_confirm<B: Broker>(
        &mut self,
        confirm: &Confirm,
        unstored: Option<Unstored>,
        client: &mut ClientState,
        broker: &B,
    ) {
        let Some(handle) = self.handle_of(confirm.channel) else { return };
        let link = self.links.get_mut(&handle).and_then(|it| it.incoming()?.publisher());
        let (Some(publisher), stats) = (link, &mut self.channel.stats) else { return };
        match unstored {
            Some(why) => publisher.on_unstored(confirm, why, client, stats, broker),
            None => publisher.on_confirm(confirm, client, stats),
        }
        self.confirmed.insert(handle);
    }

    /// Sends the outcomes and the credit that follow from those responses.
    pub(crate) fn flush_confirmed(&mut self, cx: &mut Context<'_, ()>) {
        while let Some(handle) = self.confirmed.pop_first() {
            if let Some(link) = self.links.get_mut(&handle).and_then(Link::incoming) {
                link.flush(&mut self.channel, cx);
            }
        }
    }

    pub(crate) fn has_management_link(&mut self) -> bool {
        self.links
            .values_mut()
            .any(|link| link.incoming().is_some_and(|it| it.requests().is_some()))
    }

    /// Publishes a message again, once the backend has decided on its permissions.
    pub(crate) fn republish<B: Broker>(
        &mut self,
        message: &Undecided,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        let Some(handle) = self.handle_of(message.link) else { return Ok(()) };
        self.with_link(handle, cx, |link, channel, cx| {
            link.incoming()
                .map_or(Ok(()), |it| it.accept(message.receipt, &message.payload, channel, cx))
        })
    }

    #[inline]
    pub(crate) fn deliver(
        &mut self,
        run: (Recipient<'_, '_>, &Delivery),
        parts: (&mut ClientState, &mut Outbound),
        terms: &Terms,
        now: Timestamp,
        out: &mut Output,
    ) {
        let handle = self.by_consumer[&run.1.consumer];
        let Some(link) = self.links.get_mut(&handle).and_then(Link::outgoing) else {
            unreachable!("each consumer has an attached link");
        };
        link.deliver(run, parts, now, &mut Wire { channel: &mut self.channel, terms, out });
        self.marked.insert(handle);
    }

    /// Sends all that is due, and passes the credit of the marked links to their queues.
    pub(crate) fn flush<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        self.flush_marked(cx)?;
        if !self.answering.is_empty() {
            for handle in std::mem::take(&mut self.answering) {
                self.forward_responses(handle, cx)?;
            }
            self.flush_marked(cx)?;
        }
        let is_closed = !cx.shared.core.alarm.is_clear() && !self.keeps_window(cx);
        self.channel.update_window(is_closed, cx.out);
        Ok(())
    }

    /// Returns whether the window stays open during an alarm. A receiver may clear the alarm, and
    /// needs transfers for its commits, and in Service Bus for its tokens and locks.
    #[cold]
    fn keeps_window<B>(&mut self, cx: &mut Context<'_, B>) -> bool {
        if !self.has_coordinator() {
            return cx.shared.bus.is_some() && !self.may_publish();
        }
        // A client keeps a message for which it has no credit, and lets the commit overtake it.
        for link in self.links.values_mut().filter_map(Link::incoming) {
            link.restore_credit(&self.channel, cx.out);
        }
        true
    }

    /// Returns whether a transfer on this link waits for the end of an alarm: it has no credit, or
    /// no closed window will stop those that follow.
    pub(crate) fn must_wait(&mut self, handle: u32) -> bool {
        let is_open = self.has_coordinator();
        let link = self.links.get_mut(&handle).and_then(Link::incoming);
        link.is_some_and(|link| link.publisher().is_some() && (is_open || !link.may_publish()))
    }

    fn may_publish(&mut self) -> bool {
        self.links.values_mut().filter_map(Link::incoming).any(|link| link.may_publish())
    }

    /// Marks all links, so that those which an alarm has left without credit get some.
    pub(crate) fn mark_links(&mut self) {
        self.marked.extend(self.links.keys());
    }

    fn flush_marked<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        let mut first = self.channel.unfinished.filter(|handle| self.marked.remove(handle));
        while let Some(handle) = first.take().or_else(|| self.marked.pop_first()) {
            let Some(link) = self.links.get_mut(&handle) else { continue };
            match &mut link.state {
                State::Incoming(incoming) => {
                    incoming.flush(&mut self.channel, cx);
                    if incoming.requests().is_some_and(|it| !it.responses.is_empty()) {
                        self.answering.insert(handle);
                    }
                }
                State::Outgoing(outgoing) => match outgoing.flush(&mut self.channel, cx) {
                    Ok(true) => _ = self.starved.insert(handle),
                    Ok(false) => {}
                    Err(fault) => self.fail_link(handle, fault, cx)?,
                },
                State::Attaching(_) | State::Detached => {}
            }
        }
        Ok(())
    }

    /// Passes the responses of a link's requests to the link that the dialect pairs with it.
    fn forward_responses<B: Broker>(&mut self, handle: u32, cx: &mut Context<'_, B>) -> Handled {
        let Some(own) = self.links.get(&handle).map(|it| &it.identity) else { return Ok(()) };
        let pair_handle =
            self.find_reply_link(|link| own.pairs_with(link, cx.shared.terms.dialect.pairing()));
        let mut requests = None;
        let mut pair = None;
        for (at, link) in &mut self.links {
            match &mut link.state {
                State::Incoming(it) if *at == handle => requests = it.requests(),
                State::Outgoing(it) if Some(*at) == pair_handle => pair = Some((*at, it)),
                _ => {}
            }
        }
        let Some(requests) = requests else { return Ok(()) };
        let (pair_handle, pair) = pair.ok_or_else(|| unpaired().ending(Scope::Session))?;
        while let Some(response) = requests.responses.pop_front_if(|_| pair.takes_response()) {
            pair.respond(response, &mut self.channel, cx);
        }
        self.marked.extend([handle, pair_handle]);
        Ok(())
    }

    /// Requeues the deliveries that are held too long, and tells the client of consumer timeouts.
    pub(crate) fn check_timeouts<B: Broker>(&mut self, input: Input, cx: &mut Context<'_, B>) {
        for (handle, link) in &mut self.links {
            let Some(queue) = link.outgoing().and_then(|it| it.queue()) else { continue };
            let late = queue.check_timeouts(input, &mut cx.for_subscriber(&mut self.channel.stats));
            // A client of Service Bus learns of a lost lock when it settles.
            if !late.is_empty() && cx.shared.bus.is_none() {
                self.channel.put_released(*handle, &late, cx.out);
            }
        }
        if cx.shared.bus.is_some() {
            self.forget_lost_locks();
        }
    }

    fn forget_lost_locks(&mut self) {
        let n_locks = |link: &Link| link.feed().map(|feed| feed.credit.subscriber.n_locks());
        let n_locks: u64 = self.links.values().filter_map(n_locks).sum();
        if self.channel.n_unsettled() >= n_locks + UNLOCKED_KEPT_MAX {
            let feed = |handle| self.links.get(&handle).and_then(Link::feed);
            self.channel.retain(|Sent { handle, tag }| {
                feed(handle).is_some_and(|feed| feed.credit.subscriber.is_unacked(tag))
            });
        }
    }

    /// Detaches the links whose token or session lock has expired.
    pub(crate) fn check_expiries<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        for handle in Vec::from_iter(self.links.keys().copied()) {
            self.with_link(handle, cx, |link, _, cx| link.check_expiry(cx))?;
        }
        Ok(())
    }

    /// Returns the first receiving link whose key and queue are `is_wanted`.
    pub(crate) fn find_feed(
        &mut self,
        is_wanted: impl Fn(ChannelKey, &QueueFeed) -> bool,
    ) -> Option<(&mut QueueFeed, &mut ChannelStats)> {
        let mut links = self.links.values_mut();
        let link =
            links.find(|it| it.feed().is_some_and(|feed| is_wanted(it.identity.key, feed)))?;
        Some((link.outgoing()?.queue()?, &mut self.channel.stats))
    }

    pub(crate) fn identity(&self, link: ChannelKey) -> Option<&Identity> {
        Some(&self.links.get(&self.handle_of(link)?)?.identity)
    }

    /// Returns the handle of the first link for responses that `is_wanted`.
    pub(crate) fn find_reply_link(&self, is_wanted: impl Fn(&Identity) -> bool) -> Option<u32> {
        let mut links = self.links.values().filter(|link| link.carries_responses());
        links.find(|link| is_wanted(&link.identity)).map(|link| link.identity.handle)
    }

    /// Detaches a link whose responses no other link takes, unless it has ended.
    pub(crate) fn detach_unpaired<B: Broker>(
        &mut self,
        link: ChannelKey,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        self.handle_of(link).map_or(Ok(()), |handle| self.fail_link(handle, unpaired(), cx))
    }

    /// Passes a response to a link that [`Self::find_reply_link`] has returned.
    pub(crate) fn respond<B>(&mut self, handle: u32, response: &[u8], cx: &mut Context<'_, B>) {
        if let Some(link) = self.links.get_mut(&handle).and_then(Link::outgoing) {
            link.send_response(response, &mut self.channel, cx.shared, cx.out);
            self.marked.insert(handle);
        }
    }

    pub(crate) fn visit_subscribers<B: Broker>(
        &mut self,
        cx: &mut Context<'_, B>,
        mut visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        for queue in self.links.values_mut().filter_map(|link| link.outgoing()?.queue()) {
            visit(&mut queue.credit.subscriber, &mut cx.for_subscriber(&mut self.channel.stats));
        }
    }

    pub(crate) fn refresh_locks(&mut self, consumers: &Consumers) {
        let feeds = self.links.values_mut().filter_map(|link| link.outgoing()?.queue());
        feeds.for_each(|feed| feed.refresh_lock(consumers));
    }

    /// A paused batch cannot ask a backend again, so its link clears its routes after it.
    pub(crate) fn clear_routes(&mut self, shared: &Shared) {
        let links = self.links.values_mut().filter(|link| !shared.is_paused(link.identity.key));
        let all = links.filter_map(|link| link.incoming()?.publisher());
        all.for_each(Publisher::clear_routes);
    }

    /// Detaches the links whose queue the user may no longer read.
    pub(crate) fn check_permissions<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        for handle in Vec::from_iter(self.by_consumer.values().copied()) {
            self.with_link(handle, cx, |link, _, cx| {
                let Some(queue) = link.outgoing().and_then(|it| it.queue()) else { return Ok(()) };
                let topology = cx.broker.topology();
                let access = Access::new(&cx.shared.client, &topology);
                Ok(access.check_queue(Permission::Read, &queue.plan.queue)?)
            })?;
        }
        Ok(())
    }

    /// Ends all links, and releases the session from the channel limits.
    pub(crate) fn close<B: Broker>(mut self, cx: &mut Context<'_, B>) {
        self.channel.forget_all();
        for link in self.links.values_mut() {
            link.release(Ending::Session, &mut self.channel, cx);
        }
        let client = &mut cx.shared.client;
        let consumers = self.by_consumer.len() as u32;
        if self.is_counted {
            let call = Call::CloseChannel { user: client.user_name.clone(), consumers };
            client.call(self.key, call, cx.broker);
            client.counters.channels_closed += 1;
        }
        self.channel.stats.close(self.key, client, cx.broker);
    }

    pub(crate) fn channel_info(&mut self, consumers: &Consumers) -> ChannelInfo {
        self.channel.stats.flush();
        let mut info = ChannelInfo {
            key: self.key,
            consumers: Vec::new(),
            unacked: 0,
            unconfirmed: 0,
            uncommitted: 0,
            uncommitted_acks: 0,
            prefetch: 0,
            global_prefetch: 0,
            confirm: true,
            transactional: false,
            waiting: false,
            counters: self.channel.stats.totals,
            flows: self.channel.stats.info(),
        };
        for link in self.links.values_mut() {
            info.unconfirmed += link.incoming().map_or(0, |it| it.n_unconfirmed());
            if let Some(queue) = link.outgoing().and_then(|it| it.queue()) {
                let subscriber = queue.credit.subscriber.info(consumers);
                info.consumers.extend(subscriber.consumers);
                info.unacked += subscriber.unacked;
            }
        }
        info
    }

    pub(crate) fn info(&self, handle_max: u32) -> SessionView {
        let mut info = self.channel.info(handle_max);
        for Link { identity, state } in self.links.values() {
            match state {
                State::Incoming(it) => info.incoming.push(it.info(identity)),
                State::Outgoing(it) => info.outgoing.push(it.info(identity)),
                State::Attaching(_) | State::Detached => {}
            }
        }
        info
    }

    fn wake<B: Broker>(
        &mut self,
        handle: u32,
        wake: Option<Wake>,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        self.with_link(handle, cx, |link, channel, cx| {
            link.wake(wake, channel, cx)?;
            link.check_expiry(cx)
        })?;
        if let Some(queue) = self.links.get_mut(&handle).and_then(|it| it.outgoing()?.queue()) {
            self.by_consumer.insert(queue.credit.id(), handle);
        }
        Ok(())
    }

    /// Marks a link and runs `work` on it. A fault of the link detaches it.
    #[inline]
    fn with_link<'c, B: Broker>(
        &mut self,
        handle: u32,
        cx: &mut Context<'c, B>,
        work: impl FnOnce(&mut Link, &mut Channel, &mut Context<'c, B>) -> Handled,
    ) -> Handled {
        let link = self.links.get_mut(&handle).ok_or_else(|| unattached(handle))?;
        self.marked.insert(handle);
        work(link, &mut self.channel, cx).or_else(|fault| self.fail_link(handle, fault, cx))
    }

    /// Detaches a link, unless the fault ends more than that.
    #[cold]
    fn fail_link<B: Broker>(
        &mut self,
        handle: u32,
        fault: Box<Fault>,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        if fault.scope != Scope::Link {
            return Err(fault);
        }
        let Some(link) = self.links.get_mut(&handle) else { return Err(fault) };
        link.detach(true, Some(&fault), &mut self.channel, cx);
        self.by_consumer.retain(|_, other| *other != handle);
        self.mark_starved();
        Ok(())
    }

    pub(crate) fn mark_starved(&mut self) {
        while let Some(handle) = self.starved.pop_first() {
            self.marked.insert(handle);
        }
    }

    fn handle_of(&self, key: ChannelKey) -> Option<u32> {
        self.by_serial.get(&key.incarnation).copied()
    }
}

/// Handles an event for a link that has ended: deletes a queue that was declared for it. Only those
/// have reserved names.
pub(crate) fn on_orphan<B: Broker>(key: ChannelKey, event: Event, cx: &mut Context<'_, B>) {
    if let Event::Answer { answer: Answer::Declared(Ok(declared)), .. } = event
        && names::is_reserved(&declared.queue.name)
        && declared.queue.exclusive_owner == Some(key.connection)
    {
        delete_temporary(declared.queue, key, cx);
    }
}

/// Returns the id and the delivery of each element of a run.
fn deliveries_of(run: &Run<Sent>) -> impl Iterator<Item = (u64, Sent)> {
    (0..run.n).map(|at| (run.first + u64::from(at), run.value.advanced(at)))
}

/// Returns the outcome that confirms a client's. Some clients take an error in it for a failure.
fn without_details(outcome: DeliveryState<'_>) -> DeliveryState<'_> {
    outcome.outcome().map_or(outcome, |outcome| bare_outcome(outcome).into())
}

fn bare_outcome(outcome: Outcome<'_>) -> Outcome<'static> {
    match outcome {
        Outcome::Accepted => Outcome::Accepted,
        Outcome::Released => Outcome::Released,
        Outcome::Rejected(_) => Outcome::Rejected(None),
        Outcome::Modified(Modified { delivery_failed, undeliverable_here, .. }) => {
            Outcome::Modified(Modified {
                delivery_failed,
                undeliverable_here,
                ..Modified::default()
            })
        }
    }
}

fn unpaired() -> Box<Fault> {
    let text = "a management request needs a receiver that is paired with its sender";
    Fault::link(PRECONDITION_FAILED, text)
}

#[cold]
fn unattached(handle: u32) -> Box<Fault> {
    Fault::session(UNATTACHED_HANDLE, format!("handle {handle} is not attached"))
}
