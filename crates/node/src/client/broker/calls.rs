//! Serves the [`Call`]s of a connection, on the local queue or through its leader.
//!
//! A result of `None` means that the answer arrives later, through the mailbox.

use std::sync::Arc;
use std::task::Poll;

use leveret_cluster::metadata::late_request_error;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::view::DeleteConditions;
use leveret_engine::view::changes::FormerClient;
use leveret_engine::{
    BrokerError, ChannelCredit, ChannelKey, Command, ConsumerId, ConsumerSpec, Delivery, Effects,
    Flow, HandOver, Queue, QueueDeclare, QueueId, TopologyCommand,
};
use leveret_frontend::contract::{Call, Event};
use leveret_frontend::{Answer, Counts};

use super::NodeBroker;
use crate::client::ClientServices;
use crate::client::commands::{ClientCommands, QueueDelete};
use crate::proxy::{PendingRequest, RequestKind, overwrites};
use crate::state::{QueueCell, Ready, Removal, RequestFence, Retry, Source, declare_counts};
use crate::stats::log_purge;

impl NodeBroker<'_, '_> {
    pub(super) fn serve(&mut self, channel: ChannelKey, call: Call) -> Option<Answer> {
        if follows_batches(&call) {
            self.flush();
        }
        let ClientServices { state, origin, proxies, .. } = self.services;
        match call {
            Call::Open { vhost, user } => return Some(Answer::Opened(self.open(&vhost, &user))),
            Call::OpenChannel { user } => {
                return Some(Answer::Opened(self.open_channel(channel, &user)));
            }
            Call::Command(command) => return self.propose(channel, command.into()),
            Call::Propose(command) if command.basic().is_some() => {
                return self.propose(channel, *command);
            }
            Call::Propose(command) => {
                let commands = &self.services.commands;
                return commands.propose_durable(self.handle, channel, *command, self.turn.now);
            }
            Call::DeclareQueue(declare) => return self.declare_in_order(channel, declare),
            Call::DeleteQueue { queue, if_unused, if_empty } => {
                let only = DeleteConditions { if_unused, if_empty };
                return self.delete(channel, QueueDelete { queue, only, unclaimed_since: None });
            }
            Call::DeleteUnclaimed { queue, since } => {
                let only = DeleteConditions { if_unused: true, if_empty: false };
                let unclaimed_since = Some(since);
                return self.delete(channel, QueueDelete { queue, only, unclaimed_since });
            }
            Call::Consume { queue, spec } => return self.consume_anywhere(queue, spec),
            Call::Cancel { queue, consumer, hand_over } => {
                return self.cancel(queue, consumer, hand_over).map(Answer::Cancelled);
            }
            Call::Get { queue, no_ack } => {
                if self.is_behind_publishes(queue) {
                    return self.ask_leader(queue, RequestKind::Get { channel, no_ack });
                }
                let Some(cell) = state.queues().get(queue) else {
                    return Some(Answer::Got(Ok(None)));
                };
                return self.get_or_wait(&cell, channel, no_ack, None);
            }
            Call::Purge { queue } => {
                if let Err(error) = self.check_removal() {
                    return Some(Answer::Purged(Err(error)));
                }
                return self.purge(channel, queue);
            }
            Call::Counts { queue } => return self.counts(channel, queue),
            Call::CloseChannel { consumers, .. } => self.close_channel(channel, consumers),
            Call::ShareCredit { queue, consumer, credit } => {
                self.share_credit(queue, consumer, credit);
            }
            Call::Credit { queue, consumer } => self.credit_changed(queue, consumer),
            Call::Flow { queue, consumer, flow } => self.set_flow(queue, consumer, flow),
            Call::PutBack { queue, .. } | Call::Amend { queue, .. } if state.is_deleted(queue) => {}
            Call::PutBack { queue, consumer, ranges } => {
                origin.settles().put_back((queue, consumer), &ranges, self.turn);
            }
            Call::Amend { queue, position, amendment } => {
                proxies.annotations().hold(queue, position, amendment, self.turn.now);
            }
            Call::Lookup { queue, ticket, lookup }
                if overwrites(&lookup) && self.check_removal().is_err() =>
            {
                origin.lookups().refuse((channel, ticket), queue, &lookup);
            }
            Call::Lookup { queue, ticket, lookup } => {
                origin.lookups().start((channel, ticket), queue, lookup, self.turn);
            }
            Call::Lock(request) => origin.lookups().start_lock(channel, *request, self.turn),
            Call::KeepLocks(locks) => origin.locks().keep(locks),
            Call::ReportUnstored => self.handle.report_unstored(),
            Call::WatchQueue(queue) => {
                state.queue_watchers().add(queue, channel);
                if state.is_deleted(queue) {
                    state.notify_watchers(queue);
                }
            }
            Call::UnwatchQueue(queue) => state.queue_watchers().remove(queue, channel),
            Call::CheckReply(token) => origin.replies().check(token, (self.handle, channel)),
        }
        Some(Answer::Noted)
    }

    /// Returns whether publishes of this connection have yet to enter a queue that this node leads.
    /// A call that takes or counts its messages then waits as an open request.
    fn is_behind_publishes(&self, queue: QueueId) -> bool {
        let ClientServices { peers, origin, .. } = self.services;
        !self.handle.unconfirmed.is_empty()
            && origin.publishes().has_waiting(queue, self.handle.id)
            && peers.leads(queue)
            && peers.has_majority(queue)
    }

    fn check_removal(&self) -> Result<(), BrokerError> {
        let state = &self.services.state;
        RequestFence::of_removal(self.handle, state).check(state, self.turn.now)
    }

    fn open(&mut self, vhost: &Arc<str>, user: &Arc<str>) -> Result<(), BrokerError> {
        let ClientServices { state, auth, events, .. } = self.services;
        auth.admission().connection(&state.topology().read(), self.handle.id, vhost, user)?;
        self.handle.note_opened(vhost, user);
        events.connection_opened(self.handle, user, vhost, self.turn);
        Ok(())
    }

    fn open_channel(&mut self, channel: ChannelKey, user: &Arc<str>) -> Result<(), BrokerError> {
        let ClientServices { state, auth, events, .. } = self.services;
        auth.admission().channel(&state.topology().read(), self.handle.id, user)?;
        events.publish_client_event(self.handle, self.turn, |client| {
            client.channel_opened(channel.number)
        });
        Ok(())
    }

    fn close_channel(&mut self, channel: ChannelKey, n_consumers: u32) {
        self.services.auth.admission().release_channel(self.handle.id);
        self.services.events.publish_client_event(self.handle, self.turn, |client| {
            client.channel_closed(channel.number, n_consumers)
        });
    }

    fn purge(&mut self, channel: ChannelKey, queue: QueueId) -> Option<Answer> {
        if !self.can_remove_now(queue, Removal::Purge) {
            return match self.services.origin.requests().no_leader_error(queue) {
                Some(error) => Some(Answer::Purged(Err(error))),
                None => self.ask_leader(queue, RequestKind::Purge { channel }),
            };
        }
        let purged = self.with_live_queue(queue, |queue, fx| Ok(queue.purge(fx)));
        if let Some(Ok(n)) = purged {
            log_purge(&self.services.state, self.handle, queue, n);
            self.services.events.purged(self.handle, queue, n, self.turn.now);
        }
        Some(Answer::Purged(purged.unwrap_or(Ok(0))))
    }

    fn share_credit(&mut self, queue: QueueId, consumer: ConsumerId, credit: Arc<ChannelCredit>) {
        match self.services.proxies.consumer(queue, consumer) {
            Some(proxy) => self.services.origin.credit().share_credit(&proxy, credit),
            None => _ = self.with(queue, |queue, _| queue.share_credit(consumer, credit)),
        }
    }

    fn credit_changed(&mut self, queue: QueueId, consumer: ConsumerId) {
        let now = self.turn.now;
        match self.services.proxies.consumer(queue, consumer) {
            Some(proxy) => self.services.origin.credit().credit_changed(&proxy, self.turn),
            None => _ = self.with(queue, |queue, fx| queue.credit_changed(consumer, now, fx)),
        }
    }

    fn set_flow(&mut self, queue: QueueId, consumer: ConsumerId, flow: Flow) {
        self.handle.note_credit();
        if !self.try_set_flow(queue, consumer, flow) {
            // The consumer has ended, or is moving between the queue and its proxy.
            let _guard = self.services.proxies.lock_consumers();
            self.try_set_flow(queue, consumer, flow);
        }
    }

    /// Sets a flow where the consumer is now. Returns whether any move of the consumer will carry
    /// it along. Setting a flow twice is harmless.
    fn try_set_flow(&mut self, queue: QueueId, consumer: ConsumerId, flow: Flow) -> bool {
        let ClientServices { proxies, peers, .. } = self.services;
        let now = self.turn.now;
        let Some(proxied) = proxies.consumer(queue, consumer) else {
            // A move reads the flow and detaches the consumer under the queue's lock.
            let is_found = self.with(queue, |queue, fx| {
                queue.set_flow(consumer, flow, None, now, fx);
                queue.consumer(consumer).is_some()
            });
            return is_found == Some(true);
        };
        if proxied.set_flow(flow, peers) {
            let source = Source::Proxy(Arc::clone(&proxied));
            self.turn.ready(&proxied.handle, Ready { source, consumer });
        }
        // A move reads the flow only after it has removed the consumer from the proxy.
        proxies.consumer(queue, consumer).is_some_and(|current| Arc::ptr_eq(&current, &proxied))
    }

    /// Runs `work` on a queue if it still exists.
    fn with<R>(
        &mut self,
        queue: QueueId,
        work: impl FnOnce(&mut Queue, &mut Effects) -> R,
    ) -> Option<R> {
        let cell = self.services.state.queues().get(queue)?;
        Some(self.services.executor.with_queue(&cell, self.turn, work))
    }

    /// Returns whether a queue acts as the leader on this node, and is ready for `removal`.
    fn can_remove_now(&self, queue: QueueId, removal: Removal) -> bool {
        self.services.peers.leads(queue)
            && !self.services.state.is_taking_over(queue, removal)
            && !self.is_behind_publishes(queue)
    }

    /// Proposes `command` and responds with its outcome, now or later.
    fn propose(&mut self, channel: ChannelKey, command: TopologyCommand) -> Option<Answer> {
        let reply = |_: &ClientCommands, proposed, _| Some(Answer::Applied(proposed));
        self.services.commands.propose_for_client(
            self.handle,
            channel,
            command,
            self.turn.now,
            reply,
        )
    }

    /// Like [`Self::declare`], after this connection's earlier publishes to the queue.
    fn declare_in_order(&mut self, channel: ChannelKey, declare: QueueDeclare) -> Option<Answer> {
        if self.handle.unconfirmed.is_empty() {
            return self.declare(channel, declare);
        }
        let topology = self.services.state.topology().read();
        let existing = topology.queue(&declare.vhost, &declare.name).map(|queue| queue.id);
        drop(topology);
        if let Some(queue) = existing
            && self.is_behind_publishes(queue)
        {
            let declare = Arc::new(declare);
            return self.ask_leader(queue, RequestKind::DeclareLater { channel, declare });
        }
        self.declare(channel, declare)
    }

    /// Declares a queue. The counts of an existing queue come from its leader.
    fn declare(&mut self, channel: ChannelKey, declare: QueueDeclare) -> Option<Answer> {
        self.note_former_arguments(&declare);
        let command = Command::DeclareQueue(declare.clone()).into();
        let handle = Arc::clone(self.handle);
        let declare = Arc::new(declare);
        let now = self.turn.now;
        let waiting = Arc::clone(&declare);
        let answer = self.services.commands.propose_for_client(
            self.handle,
            channel,
            command,
            now,
            move |commands, proposed, now| match proposed {
                Ok(outcome) => commands.answer_declare((&handle, channel), &declare, outcome, now),
                Err(error) if error == late_request_error() => {
                    handle.mailbox.retry(Retry::Declare { channel, declare: Arc::clone(&declare) });
                    None
                }
                Err(error) => Some(Answer::Declared(Err(error))),
            },
        );
        if answer.is_none() {
            self.services.waiting_declares.add(waiting, self.turn);
        }
        answer
    }

    /// Lists this client for operators if it declares the former arguments of a changed queue.
    fn note_former_arguments(&self, declare: &QueueDeclare) {
        let topology = self.services.state.topology().read();
        let Some((queue, former)) = topology.former_match(declare) else { return };
        let queue = queue.id;
        let replaced_at = former.replaced_at;
        drop(topology);
        let details = self.handle.details();
        let connection = details.as_ref().map(|details| &details.connection);
        let peer = connection.map_or("", |connection| &connection.peer);
        let client = FormerClient {
            replaced_at,
            user: Arc::clone(&declare.user),
            host: peer.rsplit_once(':').map_or(peer, |(host, _)| host).into(),
            connection_name: connection.and_then(|own| own.user_provided_name.clone()),
            protocol: self.handle.protocol(),
            n_declares: 1,
            last_at: self.turn.now,
        };
        self.services.stats.former_clients().note(queue, client);
    }

    fn delete(&mut self, channel: ChannelKey, delete: QueueDelete) -> Option<Answer> {
        if let Err(error) = self.check_removal() {
            return Some(Answer::Deleted(Err(error)));
        }
        let ClientServices { commands, deletions, origin, .. } = self.services;
        let queue = delete.queue.id;
        let now = self.turn.now;
        let counts = if self.can_remove_now(queue, Removal::Delete(delete.only)) {
            deletions.decide_delete_if(&delete.queue, delete.leader_conditions())
        } else {
            match origin.requests().no_leader_error(queue) {
                Some(error) if delete.only != DeleteConditions::default() => {
                    return Some(Answer::Deleted(Err(error)));
                }
                // rabbitmq: a queue can be deleted while its node is down
                Some(_) => Counts::default(),
                None => {
                    commands.delete_remote(self.handle, channel, delete, now);
                    return None;
                }
            }
        };
        commands.delete_with_counts(self.handle, channel, &delete, counts, now)
    }

    /// Runs `work` on a queue if it still exists. Refuses the client if its deletion is decided.
    fn with_live_queue<R>(
        &mut self,
        queue: QueueId,
        work: impl FnOnce(&mut Queue, &mut Effects) -> Result<R, BrokerError>,
    ) -> Option<Result<R, BrokerError>> {
        let cell = self.services.state.queues().get(queue)?;
        Some(self.services.executor.with_queue(&cell, self.turn, |queue, fx| {
            cell.check_not_deleting(queue)?;
            work(queue, fx)
        }))
    }

    /// Sends a request to the queue's leader. Always returns `None`, as the response comes later.
    fn ask_leader(&self, queue: QueueId, kind: RequestKind) -> Option<Answer> {
        let handle = Arc::clone(self.handle);
        self.services.origin.requests().send(PendingRequest { queue, handle, kind }, self.turn.now);
        None
    }

    /// Starts a consumer on the local queue or through the proxy; `None` if the response comes
    /// later.
    fn consume_anywhere(&mut self, queue: QueueId, spec: ConsumerSpec) -> Option<Answer> {
        let ClientServices { proxies, peers, leader, origin, .. } = self.services;
        let _guard = proxies.lock_consumers();
        if peers.leads(queue) && !leader.roll_call().defers_consumers(queue) {
            return Some(Answer::Consuming(self.consume(queue, spec)));
        }
        if let Some(error) = origin.requests().no_leader_error(queue) {
            return Some(Answer::Consuming(Err(error)));
        }
        origin.requests().consume_remote(queue, spec, self.handle, self.turn.now);
        None
    }

    fn consume(&mut self, queue: QueueId, spec: ConsumerSpec) -> Result<(), BrokerError> {
        let now = self.turn.now;
        let channel = spec.channel;
        let consumer = spec.id;
        let event = self.services.events.queue_if_listened(queue).map(|meta| (meta, spec.clone()));
        let taken = self.with_live_queue(queue, |queue, fx| queue.consume(spec, now, fx));
        if let (Some((meta, spec)), Some(Ok(()))) = (event, &taken) {
            self.services.events.publish_client_event(self.handle, self.turn, |client| {
                client.consumer_created(&meta.name, &spec)
            });
        }
        if self.services.state.is_deleted(queue) {
            // The queue was deleted after the lookup; present that as a cancel after the consume.
            self.handle.mailbox.post(Event::Cancelled { channel, consumer });
        }
        taken.unwrap_or(Ok(()))
    }

    /// Cancels a consumer, and returns the deliveries to send before `basic.cancel-ok`. Returns
    /// `None` while a remote leader may still have deliveries in flight.
    fn cancel(
        &mut self,
        queue: QueueId,
        consumer: ConsumerId,
        hand_over: HandOver,
    ) -> Option<Vec<Delivery>> {
        let _guard = self.services.proxies.lock_consumers();
        let channel_stays = hand_over == HandOver::AtOnce;
        if let Some(consumer) = self.services.proxies.consumer(queue, consumer) {
            if channel_stays && self.services.origin.consumers().is_served(&consumer) {
                self.ask_leader(queue, RequestKind::Finish { consumer });
                return None;
            }
            return Some(
                self.services.origin.consumers().end_consumer(&consumer, hand_over, self.turn),
            );
        }
        let mut last = Vec::new();
        let now = self.turn.now;
        let listened = self.services.events.is_listened();
        let cancelled = self.with(queue, |queue, fx| {
            let cancelled = if listened { queue.consumer(consumer) } else { None };
            let cancelled = cancelled.map(|view| view.spec.clone());
            if channel_stays {
                queue.take_remaining(consumer, now, &mut last, fx);
            }
            queue.cancel(consumer, hand_over, now, fx);
            cancelled
        });
        // Mark it now: the deletion is proposed at the end of the turn, which may include the
        // client's next frame.
        if let Some(deletion) = self.turn.deletes.last().filter(|last| last.queue == queue) {
            self.services.deletions.mark_deleting(*deletion);
        }
        if let Some(spec) = cancelled.flatten() {
            self.services.events.consumer_cancelled(
                self.handle,
                (queue, &spec),
                hand_over,
                self.turn,
            );
        }
        Some(last)
    }

    /// Retries a call. Returns `None` if it must wait again.
    pub(crate) fn retry(&mut self, retry: Retry) -> Option<Answer> {
        match retry {
            Retry::Get { queue, channel, no_ack, asked_at } => {
                self.get_or_wait(&queue, channel, no_ack, asked_at)
            }
            Retry::Declare { channel, declare } => {
                self.declare(channel, Arc::unwrap_or_clone(declare))
            }
            Retry::Cancel(consumer) => {
                let _guard = self.services.proxies.lock_consumers();
                let queue = consumer.queue;
                let id = consumer.spec.id;
                let last = match self.services.proxies.consumer(queue, id) {
                    _ if consumer.is_cancelled() => Vec::new(),
                    // Leadership may have come and gone meanwhile, which replaces `consumer`.
                    Some(current) => self.services.origin.consumers().end_consumer(
                        &current,
                        HandOver::AtOnce,
                        self.turn,
                    ),
                    // This node has become the queue's leader meanwhile.
                    None => self.cancel(queue, id, HandOver::AtOnce)?,
                };
                Some(Answer::Cancelled(last))
            }
        }
    }

    /// Runs a `basic.get`. Returns `None` if it is forwarded to the leader or parked for a retry.
    /// `asked_at` is the queue's last op at the first attempt.
    fn get_or_wait(
        &mut self,
        cell: &Arc<QueueCell>,
        channel: ChannelKey,
        no_ack: bool,
        asked_at: Option<OpIndex>,
    ) -> Option<Answer> {
        let now = self.turn.now;
        let services = self.services;
        let handle = self.handle;
        let is_served_here = services.peers.leads(cell.id) && services.peers.has_majority(cell.id);
        if !is_served_here && !cell.journal.is_deleted() {
            return match services.origin.requests().no_leader_error(cell.id) {
                Some(error) => Some(Answer::Got(Err(error))),
                None => self.ask_leader(cell.id, RequestKind::Get { channel, no_ack }),
            };
        }
        handle.note_get(cell.id);
        services.executor.with_queue(cell, self.turn, |queue, fx| {
            if let Err(error) = cell.check_not_deleting(queue) {
                return Some(Answer::Got(Err(error)));
            }
            let upto = asked_at.or_else(|| queue.log().last_op()).unwrap_or_default();
            let get = |queue: &mut Queue| {
                if no_ack { queue.get_no_ack(now, fx) } else { queue.get(now, fx) }
            };
            let Poll::Ready(found) = cell.get(queue, upto, get) else {
                // Park under the queue's lock, so that the wake-up cannot be missed.
                services.state.journal().loads().wait_for_client(
                    cell,
                    handle,
                    (channel, no_ack),
                    upto,
                );
                return None;
            };
            Some(Answer::Got(Ok(found)))
        })
    }

    fn counts(&mut self, channel: ChannelKey, queue: QueueId) -> Option<Answer> {
        if !self.services.peers.leads(queue) || self.is_behind_publishes(queue) {
            return match self.services.origin.requests().no_leader_error(queue) {
                Some(error) => Some(Answer::Counts(Err(error))),
                None => self.ask_leader(queue, RequestKind::Counts { channel }),
            };
        }
        let now = self.turn.now;
        // A paused link keeps a queue of any type from expiring.
        let mark_used = if self.handle.is_link() { Queue::renew } else { Queue::touch };
        let counts = self.with_live_queue(queue, |queue, _| {
            mark_used(queue, now);
            Ok(declare_counts(queue))
        });
        Some(Answer::Counts(Ok(counts.and_then(Result::ok))))
    }
}

/// Returns whether the connection's earlier publishes and settlements must take effect first.
fn follows_batches(call: &Call) -> bool {
    !matches!(
        call,
        Call::Amend { .. }
            | Call::ReportUnstored
            | Call::WatchQueue(_)
            | Call::UnwatchQueue(_)
            | Call::CheckReply(_)
    )
}
