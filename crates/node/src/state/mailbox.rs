//! A connection's mailbox, through which other tasks send it confirms, responses and delivery
//! notifications. Only the connection's task drains it.
//!
//! *Invariant (no lost wake-up):* the contents and the waker share one lock. [`Mailbox::drain`]
//! takes the contents and registers the waker atomically, and the next post wakes it.

use std::sync::Arc;
use std::task::Waker;

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::view::holders::{HolderId, HolderView, Survey};
use leveret_engine::view::sessions::SessionView;
use leveret_engine::view::streams::StreamClients;
use leveret_engine::{ChannelKey, ConsumerId, QueueDeclare, QueueId};
use leveret_frontend::contract::Event;
use leveret_frontend::reuse;
use leveret_frontend::subscriber::LockRequest;
use parking_lot::Mutex;

use super::consumer::ProxyConsumer;
use super::queues::QueueCell;

/// A notification that a consumer has deliveries. A connection serves these in order, which
/// preserves the delivery order among the consumers of a channel.
pub(crate) struct Ready {
    pub(crate) source: Source,
    pub(crate) consumer: ConsumerId,
}

/// The place to take a consumer's deliveries from.
pub(crate) enum Source {
    /// A local queue that has assigned messages to the consumer.
    Queue(Arc<QueueCell>),
    /// The inbox of a proxied consumer. There is one notification per batch from the leader.
    Proxy(Arc<ProxyConsumer>),
}

/// A client call that had to wait and is to be retried.
pub(crate) enum Retry {
    /// A `basic.get` whose next message was paged out or not deliverable yet.
    Get {
        queue: Arc<QueueCell>,
        channel: ChannelKey,
        no_ack: bool,
        /// The queue's last op at the first attempt, or `None` if there was no attempt.
        asked_at: Option<OpIndex>,
    },
    /// A `basic.cancel` of a proxied consumer whose last deliveries have arrived.
    Cancel(Arc<ProxyConsumer>),
    /// A `queue.declare` whose queue was deleted before the response, or lost its name to a queue
    /// of another node. Or one that has waited for earlier publishes.
    Declare { channel: ChannelKey, declare: Arc<QueueDeclare> },
}

impl Retry {
    pub(crate) fn channel(&self) -> ChannelKey {
        match self {
            Self::Get { channel, .. } | Self::Declare { channel, .. } => *channel,
            Self::Cancel(consumer) => consumer.spec.channel,
        }
    }
}

/// An operator's request about a connection, with the receiver of its answer. It is
/// dropped unanswered if the connection closes first.
pub(crate) enum Errand {
    Survey(Survey, Box<dyn FnOnce(Vec<HolderView>) + Send + Sync>),
    Release(QueueId, HolderId, Box<dyn FnOnce(u64) + Send + Sync>),
    Sessions(Box<dyn FnOnce(Vec<SessionView>) + Send + Sync>),
    StreamClients(Box<dyn FnOnce(StreamClients) + Send + Sync>),
    /// The node's own request after it was fenced, which has no answer.
    EndLocks,
}

/// The most errands that wait for one connection. Further ones are dropped unanswered.
const ERRANDS_MAX: usize = 64;

/// A request to renew or settle a lock of this node, from a client of any node.
#[derive(Clone)]
pub(crate) struct LockCall {
    pub(crate) id: LockCallId,
    pub(crate) request: LockRequest,
}

/// The process that waits for the answer to a [`LockCall`], and its number for the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LockCallId {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) step: u64,
}

/// The most calls that wait for one connection. The sender of a further one has to repeat it.
const LOCK_CALLS_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct Mailbox {
    inner: Mutex<Inner>,
}

#[derive(Default)]
pub(crate) struct Inner {
    events: Vec<Event>,
    ready: Vec<Ready>,
    retries: Vec<Retry>,
    errands: Vec<Errand>,
    lock_calls: Vec<LockCall>,
    resumed: bool,
    waker: Option<Waker>,
    closed: bool,
}

/// The contents drained from a mailbox.
#[derive(Default)]
pub(crate) struct Mail {
    pub(crate) events: Vec<Event>,
    pub(crate) ready: Vec<Ready>,
    pub(crate) retries: Vec<Retry>,
    pub(crate) errands: Vec<Errand>,
    pub(crate) lock_calls: Vec<LockCall>,
    /// Whether backpressure has ended, so that the connection may read again.
    pub(crate) resumed: bool,
}

impl Mailbox {
    /// Posts an event to the connection.
    pub(crate) fn post(&self, event: Event) {
        self.try_post(event);
    }

    /// Posts an event, and returns false if the connection has closed.
    pub(crate) fn try_post(&self, event: Event) -> bool {
        self.push(|inner| inner.events.push(event))
    }

    /// Notifies the connection that one of its consumers has deliveries.
    pub(crate) fn ready(&self, ready: Ready) {
        self.push(|inner| inner.ready.push(ready));
    }

    /// Notifies the connection that backpressure has ended.
    pub(crate) fn resume_reading(&self) {
        self.push(|inner| inner.resumed = true);
    }

    /// Asks the connection to retry a call.
    pub(crate) fn retry(&self, retry: Retry) {
        self.push(|inner| inner.retries.push(retry));
    }

    /// Asks the connection to run an operator's errand.
    pub(crate) fn ask(&self, errand: Errand) {
        self.push(|inner| {
            if inner.errands.len() < ERRANDS_MAX {
                inner.errands.push(errand);
            }
        });
    }

    /// Asks the connection to serve a call for a lock. Returns false if it has closed.
    pub(crate) fn ask_for_lock(&self, call: &LockCall) -> bool {
        self.push(|inner| {
            if inner.lock_calls.len() < LOCK_CALLS_MAX {
                inner.lock_calls.push(call.clone());
            }
        })
    }

    /// Wakes the connection without an event, so that it recomputes its next deadline.
    pub(crate) fn wake(&self) {
        self.push(|_| {});
    }

    fn push(&self, put: impl FnOnce(&mut Inner)) -> bool {
        let waker = {
            let mut inner = self.inner.lock();
            if inner.closed {
                return false;
            }
            put(&mut inner);
            inner.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }

    /// Rejects further posts and returns the remaining events. Everything else is dropped, because
    /// it may form a reference cycle with the connection's handle.
    pub(crate) fn close(&self) -> Vec<Event> {
        let closed = Inner { closed: true, ..Inner::default() };
        std::mem::replace(&mut *self.inner.lock(), closed).events
    }

    /// Moves the contents to `mail`, and registers `waker` for the next post.
    pub(crate) fn drain(&self, mail: &mut Mail, waker: &Waker) {
        let mut inner = self.inner.lock();
        match &inner.waker {
            Some(known) if known.will_wake(waker) => {}
            _ => inner.waker = Some(waker.clone()),
        }
        if !inner.events.is_empty() {
            mail.events.append(&mut inner.events);
            // A publish brings one confirm from each of its queues.
            reuse::release(&mut inner.events);
        }
        if !inner.ready.is_empty() {
            mail.ready.append(&mut inner.ready);
        }
        if !inner.retries.is_empty() {
            mail.retries.append(&mut inner.retries);
        }
        if !inner.errands.is_empty() {
            mail.errands.append(&mut inner.errands);
        }
        if !inner.lock_calls.is_empty() {
            mail.lock_calls.append(&mut inner.lock_calls);
        }
        mail.resumed |= std::mem::take(&mut inner.resumed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_of_events_leaves_no_memory_behind() {
        let mailbox = Mailbox::default();
        let mut mail = Mail::default();
        (0..1000).for_each(|_| mailbox.post(Event::Delivered));
        mailbox.drain(&mut mail, Waker::noop());
        assert_eq!((mail.events.len(), mailbox.inner.lock().events.capacity()), (1000, 0));
    }

    #[test]
    fn errands_beyond_the_limit_are_dropped() {
        let (mailbox, mut mail) = (Mailbox::default(), Mail::default());
        for _ in 0..=ERRANDS_MAX {
            mailbox.ask(Errand::Survey(Survey::default(), Box::new(drop)));
        }
        mailbox.drain(&mut mail, Waker::noop());
        assert_eq!(mail.errands.len(), ERRANDS_MAX);
    }

    #[test]
    fn lock_calls_beyond_the_limit_are_left_to_be_repeated() {
        let (mailbox, mut mail) = (Mailbox::default(), Mail::default());
        let id = LockCallId { node: NodeId(1), incarnation: Incarnation(1), step: 1 };
        let request = LockRequest { queue: QueueId(1), lock: Default::default(), settlement: None };
        let call = LockCall { id, request };
        assert!((0..=LOCK_CALLS_MAX).all(|_| mailbox.ask_for_lock(&call)));
        mailbox.drain(&mut mail, Waker::noop());
        assert_eq!(mail.lock_calls.len(), LOCK_CALLS_MAX);
    }
}
