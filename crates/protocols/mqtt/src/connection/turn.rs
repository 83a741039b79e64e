//! The environment of one call into a connection.

use leveret_frontend::{Answer, Broker, Call, ClientState, Deferred, Output};
use leveret_model::Timestamp;

use crate::codec::Version;
use crate::hub::Hub;
use crate::message::inbound::Origin;

pub(super) struct Turn<'a, B> {
    pub(super) client: &'a mut ClientState,
    pub(super) inquiry: &'a mut Inquiry,
    pub(super) hub: &'a Hub,
    pub(super) broker: &'a mut B,
    pub(super) out: &'a mut Output,
    pub(super) version: Version,
    pub(super) now: Timestamp,
}

/// The question to an authentication backend about the permissions of the current packet.
#[derive(Default)]
pub(super) struct Inquiry {
    pending: Option<Box<Deferred<()>>>,
    has_asked: bool,
}

impl Inquiry {
    pub(super) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    pub(super) fn poll(&mut self) {
        self.pending.take_if(|it| it.poll().is_some());
    }
}

/// Whether a packet was handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    Done,
    /// It has had no effect, and must be handled again once the connection reads.
    Repeat,
}

impl<B: Broker> Turn<'_, B> {
    /// Call this after permission checks, and before their operation has any effect. Returns
    /// whether they must be repeated, once no inquiry is pending, because a backend had to be
    /// asked.
    pub(super) fn must_repeat_checks(&mut self) -> bool {
        let Some(question) = self.client.inquire(self.client.key(), self.broker) else {
            self.end_checks();
            return false;
        };
        *self.inquiry = Inquiry { pending: Some(Box::new(question)), has_asked: true };
        self.inquiry.poll();
        true
    }

    /// Like [`Self::must_repeat_checks`], after checks that have passed.
    #[inline]
    pub(super) fn end_checks(&mut self) {
        if std::mem::take(&mut self.inquiry.has_asked) {
            self.client.end_inquiry(self.now);
        }
    }

    pub(super) fn call(&mut self, call: Call) -> Option<Answer> {
        self.client.call(self.client.key(), call, self.broker)
    }

    #[inline]
    pub(super) fn origin(&mut self) -> Origin<'_, B> {
        Origin {
            settings: &self.hub.settings,
            client: self.client,
            broker: self.broker,
            now: self.now,
        }
    }
}
