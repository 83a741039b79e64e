//! The locks of a [`FakeNode`].

use leveret_model::ChannelKey;

use super::FakeNode;
use crate::broker::{Broker as _, Event};
use crate::lock::{LockRequest, LockResult};
use crate::subscriber::{EndedLock, lock_duration_ms};

/// A `Call::Lock` that waits for the driver, which reaches the connections.
#[derive(Debug)]
pub(super) struct LockCall {
    pub(super) channel: ChannelKey,
    pub(super) request: LockRequest,
}

impl FakeNode {
    /// Answers a call with the result of a subscriber, or else from the detached locks.
    pub(super) fn answer_lock(&mut self, call: &LockCall, found: Option<LockResult>) {
        let LockCall { channel, ref request } = *call;
        let (duration_ms, mut ended) =
            (lock_duration_ms(&self.topology, request.queue), Vec::new());
        let result =
            found.unwrap_or_else(|| self.locks.serve(request, duration_ms, self.now, &mut ended));
        self.end_locks(ended);
        self.notify(channel.connection, Event::Found { channel, ticket: 0, result });
    }

    pub(super) fn expire_locks(&mut self) {
        let expired = self.locks.expire(usize::MAX, self.now);
        if !expired.is_empty() {
            self.end_locks(expired);
        }
    }

    fn end_locks(&mut self, ended: Vec<EndedLock>) {
        let now = self.now;
        for EndedLock { queue, settle, amendment } in ended {
            if let Some(amendment) = amendment {
                let position = settle.range.first;
                self.with_queue(queue, |queue, fx| queue.amend(position, &amendment, now, fx));
            }
            self.settle(queue, settle);
        }
        self.flush();
    }
}
