//! How the rest of the node reaches a connection: a mailbox of events and of queues that have something
//! for one of its consumers. Only the task that owns the connection empties it.
//!
//! *Invariant (no lost wake-up):* what is posted and the waker are under one lock. [`Mailbox::drain`] either
//! hands out what is there or leaves the waker behind; whoever posts next takes that waker and wakes it.

use std::sync::Arc;
use std::task::Waker;

use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::{ChannelKey, ConsumerId, QueueDeclare};
use leveret_frontend::Event;
use parking_lot::Mutex;

use super::consumer::ProxyConsumer;
use super::queues::QueueCell;

/// Something for a consumer of this connection. Connections take in this order what several consumers of a channel have.
pub(crate) struct Ready {
    pub(crate) source: Source,
    pub(crate) consumer: ConsumerId,
}

/// Where it is.
pub(crate) enum Source {
    /// A queue has assigned messages to the consumer.
    Queue(Arc<QueueCell>),
    /// Another node has sent messages for it; once for each time that some have come.
    Proxy(Arc<ProxyConsumer>),
}

/// What a client waits for, to be tried again.
pub(crate) enum Retry {
    /// A `basic.get` whose queue was reading from disk.
    Get {
        queue: Arc<QueueCell>,
        channel: ChannelKey,
        no_ack: bool,
        /// The last op of the queue when it was first tried; `None` if it was not.
        asked_at: Option<OpIndex>,
    },
    /// The end of a consumer for which nothing more comes from another node.
    Cancel(Arc<ProxyConsumer>),
    /// A `queue.declare` whose queue went before it was answered: another node may have given the name away, too.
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

#[derive(Default)]
pub(crate) struct Mailbox {
    inner: Mutex<Inner>,
}

#[derive(Default)]
pub(crate) struct Inner {
    events: Vec<Event>,
    ready: Vec<Ready>,
    retries: Vec<Retry>,
    rested: bool,
    waker: Option<Waker>,
    closed: bool,
}

/// What a connection finds in its mailbox.
#[derive(Default)]
pub(crate) struct Mail {
    pub(crate) events: Vec<Event>,
    pub(crate) ready: Vec<Ready>,
    pub(crate) retries: Vec<Retry>,
    /// Whether what the client was not read for is over.
    pub(crate) resumed: bool,
}

impl Mailbox {
    /// Leaves an event for the connection.
    pub(crate) fn post(&self, event: Event) {
        self.try_post(event);
    }

    /// The same; false if the connection is gone and will not see it.
    pub(crate) fn try_post(&self, event: Event) -> bool {
        self.push(|inner| inner.events.push(event))
    }

    /// Tells the connection that there is something for one of its consumers.
    pub(crate) fn ready(&self, ready: Ready) {
        self.push(|inner| inner.ready.push(ready));
    }

    /// Tells the connection that the disk has caught up with what it published.
    pub(crate) fn resume_reading(&self) {
        self.push(|inner| inner.rested = true);
    }

    /// Tells the connection that something is worth another try.
    pub(crate) fn retry(&self, retry: Retry) {
        self.push(|inner| inner.retries.push(retry));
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

    /// Takes nothing from now on, and gives the last events out. What else is left may refer to its connection, which would stay.
    pub(crate) fn close(&self) -> Vec<Event> {
        let closed = Inner { closed: true, ..Inner::default() };
        std::mem::replace(&mut *self.inner.lock(), closed).events
    }

    /// Moves everything out, and leaves `waker` for the next arrival.
    pub(crate) fn drain(&self, mail: &mut Mail, waker: &Waker) {
        let mut inner = self.inner.lock();
        match &inner.waker {
            Some(known) if known.will_wake(waker) => {}
            _ => inner.waker = Some(waker.clone()),
        }
        mail.events.append(&mut inner.events);
        mail.ready.append(&mut inner.ready);
        mail.retries.append(&mut inner.retries);
        mail.resumed |= std::mem::take(&mut inner.rested);
    }
}
