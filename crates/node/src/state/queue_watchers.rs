//! The channels that wait to hear of a queue's deletion, such as the sending links of AMQP 1.0.

use std::collections::BTreeSet;

use leveret_engine::{ChannelKey, ConnectionId, QueueId};
use parking_lot::Mutex;

/// The watches of all connections. Its lock is a leaf.
#[derive(Default)]
pub(crate) struct QueueWatchers {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    by_queue: BTreeSet<(QueueId, ChannelKey)>,
    by_channel: BTreeSet<(ChannelKey, QueueId)>,
}

impl QueueWatchers {
    pub(crate) fn add(&self, queue: QueueId, channel: ChannelKey) {
        let mut inner = self.inner.lock();
        inner.by_queue.insert((queue, channel));
        inner.by_channel.insert((channel, queue));
    }

    pub(crate) fn remove(&self, queue: QueueId, channel: ChannelKey) {
        self.inner.lock().remove(queue, channel);
    }

    /// Ends the watches of a queue, and returns their channels.
    pub(super) fn take(&self, queue: QueueId) -> Vec<ChannelKey> {
        let mut inner = self.inner.lock();
        let later = inner.by_queue.range((queue, ChannelKey::default())..);
        let channels = Vec::from_iter(later.take_while(|it| it.0 == queue).map(|it| it.1));
        channels.iter().for_each(|channel| inner.remove(queue, *channel));
        channels
    }

    /// Ends the watches of a connection.
    pub(crate) fn forget(&self, connection: ConnectionId) {
        let mut inner = self.inner.lock();
        let first = (ChannelKey { connection, ..ChannelKey::default() }, QueueId(0));
        while let Some(&(channel, queue)) = inner.by_channel.range(first..).next()
            && channel.connection == connection
        {
            inner.remove(queue, channel);
        }
    }
}

impl Inner {
    fn remove(&mut self, queue: QueueId, channel: ChannelKey) {
        self.by_queue.remove(&(queue, channel));
        self.by_channel.remove(&(channel, queue));
    }
}
