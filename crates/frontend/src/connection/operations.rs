//! [`Operations`]: the wait of a client's operations for an external backend.

use leveret_model::{ChannelKey, Timestamp};

use crate::broker::Broker;
use crate::client::ClientState;
use crate::deferred::Deferred;

/// Lets a sequence of operations wait for the backend that decides their permissions.
///
/// A permission check is synchronous, and fails if its decision is not known yet. The protocol
/// keeps the operation, and attempts it in this loop, first at once and again after each
/// [`Answer::Noted`](crate::Answer::Noted):
///
/// ```text
/// while operations.poll() {
///     let result = attempt();
///     if !operations.must_repeat(&result, channel, client, broker, now) { return result }
/// }
/// ```
///
/// *Invariant:* an operation checks permissions before it has any effect, so repeating it is safe.
#[derive(Debug, Default)]
pub struct Operations {
    /// Boxed, because most users have no external backend.
    inquiry: Option<Box<Deferred<()>>>,
    /// Whether the backend has been asked about the current operation.
    has_asked: bool,
}

impl Operations {
    /// Returns whether the current operation waits for the backend.
    #[inline]
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.inquiry.is_some()
    }

    /// Returns whether the current operation can be attempted. No other operation of the
    /// connection may run before that attempt, because it would take the backend's decisions.
    pub fn poll(&mut self) -> bool {
        self.inquiry.take_if(|inquiry| inquiry.poll().is_some());
        !self.is_waiting()
    }

    /// Takes the result of an attempt, and returns `false` if it is final. Otherwise the backend is
    /// asked, and wakes `channel` unless it has answered at once.
    #[inline]
    pub fn must_repeat<B: Broker, T, E>(
        &mut self,
        result: &Result<T, E>,
        channel: ChannelKey,
        client: &mut ClientState,
        broker: &B,
        now: Timestamp,
    ) -> bool {
        if result.is_err() && self.ask(channel, client, broker) {
            return true;
        }
        self.finish(client, now);
        false
    }

    /// Ends the current operation, and caches the permissions that the backend has granted for it.
    /// [`Self::must_repeat`] does this for a final result.
    #[inline]
    pub fn finish(&mut self, client: &mut ClientState, now: Timestamp) {
        if std::mem::take(&mut self.has_asked) {
            client.end_inquiry(now);
        }
    }

    /// Asks for the checks that have failed for lack of a decision. Returns `false` without any.
    #[cold]
    fn ask<B: Broker>(&mut self, channel: ChannelKey, client: &ClientState, broker: &B) -> bool {
        let Some(inquiry) = client.inquire(channel, broker) else { return false };
        self.inquiry = Some(Box::new(inquiry));
        self.has_asked = true;
        self.poll();
        true
    }
}
