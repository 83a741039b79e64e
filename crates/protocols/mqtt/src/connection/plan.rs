//! The requests to the node and the store that precede the answer to a CONNECT, SUBSCRIBE or
//! UNSUBSCRIBE. They run one after another, and the connection is not read meanwhile.

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::{Answer, Output};
use leveret_model::{
    BindingSpec, BrokerError, Command, QueueId, QueueMeta, ResourceName, Timestamp,
};
use tracing::warn;

use super::call_batch::CallBatch;
use super::consuming::Consuming;
use super::deliveries::Deliveries;
use super::retained::Scans;
use super::session::MqttSession;
use super::subscriptions::Subscriptions;
use super::turn::Turn;
use crate::codec::Version;
use crate::fault::{Fault, Reason};
use crate::limits::OPEN_TIMEOUT_MS;
use crate::removals::Removals;
use crate::store::entry::{Qos2State, Share, Will};
use crate::store::journal::Ticket;
use crate::topic;

pub(super) enum Step {
    /// A declare or a topology command.
    Call(Call),
    /// Several of them at once.
    Batch(CallBatch),
    /// Removes a part of the session. If a successor could share it, a `CatchUp` comes first.
    Remove(Removal),
    /// Creates a binding that a tentative batch has not created.
    EnsureBound(BindingSpec),
    /// Starts the consumer of an imported QoS 0 queue, unless that is gone.
    Drain(Arc<Share>),
    /// Starts the consumer of a shared subscription, or without one that of the session's queue.
    Consume { queue: Arc<str>, share: Option<Arc<Share>>, no_ack: bool },
    /// Begins the steps of a shared subscription, which end with its `Consume`. `reason_at` is the
    /// distance of its reason code from the end of the SUBACK; a CONNECT has none.
    Join { filter: Arc<str>, reason_at: Option<usize> },
    /// Deletes the queue that the last member of a shared subscription has left behind, with the
    /// messages that were published to nobody. It follows a `Save`, which makes the store current.
    Clear { filter: Arc<str>, queue: Arc<QueueMeta> },
    /// Cancels a consumer.
    Cancel { share: Option<Arc<str>> },
    /// Learns of takeovers on other nodes. It precedes a step that could harm a successor, and that
    /// no stamp orders.
    CatchUp,
    /// Makes the session's entry durable.
    Save,
    /// Makes the retained messages that follow a SUBACK outlast the connection.
    PromiseRetained,
    /// Takes over the QoS 2 state, and makes the will durable.
    Resume { is_present: bool, will: Option<Box<Will>> },
}

pub(super) enum Removal {
    /// Bindings of the session's queue.
    Bindings(Vec<BindingSpec>),
    /// Bindings of its imported QoS 0 queue.
    ImportedBindings(QueueId, Vec<BindingSpec>),
    /// A queue of the previous session.
    Queue(Arc<QueueMeta>),
}

pub(super) struct RequestPlan {
    steps: VecDeque<Step>,
    awaited: Option<Awaited>,
    /// Begun with the plan, and again with each [`Step::CatchUp`].
    removals: Removals,
    /// The content of the current [`Step::Join`].
    joining: Option<(Arc<str>, Option<usize>)>,
    timeout_at: Timestamp,
    /// The packet to send if a step fails.
    refusal: Vec<u8>,
    pub(super) outcome: Outcome,
}

enum Awaited {
    Answer,
    /// The calls of a [`Step::Batch`], or of this [`Step::Remove`].
    Batch(CallBatch, Option<Removal>),
    Cancellation(Option<Arc<str>>),
    Store(Ticket),
}

/// The things to do once all steps have succeeded.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) reply: Vec<u8>,
    /// The filters whose retained messages follow the reply.
    pub(super) scans: Vec<Arc<str>>,
    pub(super) resumed: Option<Qos2State>,
    /// The error that closes the connection after the reply.
    pub(super) fault: Option<Fault>,
}

/// The parts of a connection that a plan changes.
pub(super) struct Parts<'a> {
    pub(super) session: &'a mut MqttSession,
    pub(super) subscriptions: &'a mut Subscriptions,
    pub(super) deliveries: &'a mut Deliveries,
    pub(super) scans: &'a mut Option<Box<Scans>>,
}

impl RequestPlan {
    pub(super) fn new<B: Broker>(reply: Vec<u8>, cx: &Turn<'_, B>) -> Self {
        let outcome = Outcome { reply, ..Outcome::default() };
        Self {
            steps: VecDeque::new(),
            awaited: None,
            removals: Removals::begin(&*cx.broker),
            joining: None,
            timeout_at: cx.now.plus(OPEN_TIMEOUT_MS),
            refusal: Vec::new(),
            outcome,
        }
    }

    pub(super) fn push(&mut self, step: Step) {
        self.steps.push_back(step);
    }

    pub(super) fn prepend(&mut self, steps: Vec<Step>) {
        steps.into_iter().rev().for_each(|step| self.steps.push_front(step));
    }

    pub(super) fn set_replies(&mut self, reply: Vec<u8>, refusal: Vec<u8>) {
        (self.outcome.reply, self.refusal) = (reply, refusal);
    }

    pub(super) fn scan_afterwards(&mut self, filter: Arc<str>) {
        self.outcome.scans.push(filter);
    }

    pub(super) fn fail_afterwards(&mut self, fault: Fault) {
        self.outcome.fault.get_or_insert(fault);
    }

    pub(super) fn deadline(&self) -> Timestamp {
        self.timeout_at
    }

    pub(super) fn refuse(&self, out: &mut Output) {
        out.buf().extend_from_slice(&self.refusal);
    }

    /// Runs steps until one has to wait. Returns whether all are complete.
    pub(super) fn advance<B: Broker>(
        &mut self,
        mut answer: Option<Answer>,
        parts: &mut Parts<'_>,
        cx: &mut Turn<'_, B>,
    ) -> Result<bool, Fault> {
        loop {
            if let Some(Awaited::Batch(batch, removal)) = &mut self.awaited {
                if answer.is_some() {
                    self.timeout_at = cx.now.plus(OPEN_TIMEOUT_MS);
                }
                if batch.advance(answer.take(), cx)? {
                    // The claim is that of a successor, or the late one of a predecessor.
                    if batch.is_refused()
                        && let Some(removal) = removal.take()
                    {
                        self.prepend(vec![Step::CatchUp, Step::Remove(removal)]);
                    }
                    self.awaited = None;
                }
            }
            match (&self.awaited, answer.take()) {
                (None, _) => {}
                (Some(Awaited::Store(ticket)), _) if parts.session.is_done(*ticket) => {}
                (Some(Awaited::Cancellation(share)), Some(Answer::Cancelled(last))) => {
                    let (consuming, sources) = parts.deliveries.consuming(cx);
                    let last = consuming.on_unsubscribed(share.as_deref(), last, sources, cx);
                    parts.deliveries.waiting.extend(last);
                }
                (
                    Some(Awaited::Answer),
                    Some(Answer::Applied(Err(error)) | Answer::Declared(Err(error))),
                ) => {
                    self.recover(error, parts.session, cx)?;
                }
                // A deletion is refused if another member has come first.
                (
                    Some(Awaited::Answer),
                    Some(Answer::Applied(_) | Answer::Declared(_) | Answer::Deleted(_)),
                ) => {}
                (Some(Awaited::Answer), Some(Answer::Consuming(result))) => {
                    let (consuming, _) = parts.deliveries.consuming(cx);
                    consuming.on_subscribed(result, cx)?;
                }
                _ if cx.now >= self.timeout_at => {
                    let text = "timeout while waiting for the session's queue or the MQTT store";
                    return Err(Fault::new(Reason::UNAVAILABLE, text));
                }
                _ => return Ok(false),
            }
            parts.session.check_claim(cx.client.id)?;
            let Some(step) = self.steps.pop_front() else { return Ok(true) };
            self.timeout_at = cx.now.plus(OPEN_TIMEOUT_MS);
            (self.awaited, answer) = self.start(step, parts, cx)?;
        }
    }

    /// Goes on after a failed step of a shared subscription, which would otherwise fail every later
    /// CONNECT. One that has no queue is given up.
    fn recover<B: Broker>(
        &mut self,
        error: BrokerError,
        session: &mut MqttSession,
        cx: &Turn<'_, B>,
    ) -> Result<(), Fault> {
        let Some((filter, reason_at)) = self.joining.clone() else { return Err(error.into()) };
        if cx.broker.topology().queue(&cx.client.vhost, &topic::shared_queue(&filter)).is_some() {
            if reason_at.is_some() {
                return Err(error.into());
            }
            warn!(%error, filter = &*filter, "cannot renew a shared subscription");
            return Ok(());
        }
        warn!(%error, filter = &*filter, "a shared subscription is refused");
        session.remove_share(&filter);
        while self.steps.pop_front().is_some_and(|step| !matches!(step, Step::Consume { .. })) {}
        self.steps.push_front(Step::Save);
        self.joining = None;
        if let Some(at) = reason_at.map(|at| self.outcome.reply.len() - at) {
            let is_v5 = cx.version == Version::V5;
            self.outcome.reply[at] =
                if is_v5 { Reason::QUOTA_EXCEEDED } else { Reason::UNSPECIFIED }.0;
        }
        Ok(())
    }

    fn start<B: Broker>(
        &mut self,
        step: Step,
        Parts { session, deliveries, scans, .. }: &mut Parts<'_>,
        cx: &mut Turn<'_, B>,
    ) -> Result<(Option<Awaited>, Option<Answer>), Fault> {
        Ok(match step {
            Step::Call(call) => (Some(Awaited::Answer), cx.call(call)),
            Step::Batch(batch) => (Some(Awaited::Batch(batch, None)), None),
            Step::Remove(removal) => {
                let batch = CallBatch::new(self.calls_for(&removal, session));
                (Some(Awaited::Batch(batch, Some(removal))), None)
            }
            Step::EnsureBound(spec) if cx.broker.topology().is_bound(&spec) => (None, None),
            Step::EnsureBound(spec) => {
                (Some(Awaited::Answer), cx.call(Call::Command(Command::Bind(spec))))
            }
            Step::Drain(share) => {
                let queue = Arc::clone(&share.filter);
                if cx.broker.topology().queue(&cx.client.vhost, &queue).is_some() {
                    self.steps.push_front(Step::Consume {
                        queue,
                        share: Some(share),
                        no_ack: false,
                    });
                }
                (None, None)
            }
            Step::Join { filter, reason_at } => {
                self.joining = Some((filter, reason_at));
                (None, None)
            }
            Step::Consume { queue: name, share, no_ack } => {
                self.joining = None;
                let queue = cx.broker.topology().queue(&cx.client.vhost, &name).cloned();
                let missing = || {
                    BrokerError::NotFound(ResourceName::queue(&cx.client.vhost, Arc::clone(&name)))
                };
                // Another queue of that name lacks the session's messages and bindings.
                let expected = if share.is_none() { session.queue() } else { None };
                let queue = queue.filter(|queue| expected.is_none_or(|id| id == queue.id));
                let queue = queue.ok_or_else(missing)?;
                if share.is_none() {
                    session.set_queue(queue.id);
                }
                let (consuming, sources) = deliveries.consuming(cx);
                let call = consuming.subscribe(&queue, share, no_ack, sources, cx)?;
                (Some(Awaited::Answer), cx.call(call))
            }
            Step::Clear { filter, queue } => {
                if session.store().lock().index.n_members(&filter) > 1 {
                    return Ok((None, None));
                }
                (Some(Awaited::Answer), cx.call(self.removals.delete_if_unused(queue)))
            }
            Step::Cancel { share } => {
                let own_queue = || topic::session_queue(session.client_id());
                let queue = share.as_deref().map_or_else(own_queue, topic::shared_queue);
                let (Consuming { subscriber, consumers, .. }, _) = deliveries.consuming(cx);
                match subscriber.unsubscribe(&queue, consumers) {
                    Some(call) => (Some(Awaited::Cancellation(share)), cx.call(call)),
                    None => (None, None),
                }
            }
            Step::CatchUp => {
                self.removals = Removals::begin(&*cx.broker);
                let is_member = cx.broker.environment().process.is_some();
                (is_member.then(|| Awaited::Store(session.sync())), None)
            }
            Step::Save => {
                session.save();
                (Some(Awaited::Store(session.sync())), None)
            }
            Step::PromiseRetained => {
                let scans = if self.outcome.scans.is_empty() { None } else { scans.as_mut() };
                let ticket = scans.and_then(|scans| scans.promise(session, cx));
                (ticket.map(Awaited::Store), None)
            }
            Step::Resume { is_present, will } => {
                let (resumed, ticket) =
                    session.resume(is_present, will.map(|it| *it), cx.client.id, cx.now);
                self.outcome.resumed = resumed;
                (ticket.map(Awaited::Store), None)
            }
        })
    }

    fn calls_for(&self, removal: &Removal, session: &MqttSession) -> Vec<Call> {
        let unbind = |spec: &BindingSpec| {
            let Some(queue) = session.queue() else { unreachable!("a binding has a queue") };
            self.removals.unbind(queue, spec.clone())
        };
        match removal {
            Removal::Bindings(specs) => specs.iter().map(unbind).collect(),
            Removal::ImportedBindings(queue, specs) => {
                specs.iter().map(|spec| self.removals.unbind(*queue, spec.clone())).collect()
            }
            Removal::Queue(queue) => vec![self.removals.delete(queue)],
        }
    }
}
