//! The environment of one call into a connection.

use bytes::Bytes;
use leveret_frontend::connection::{ConnectionCore, Operations};
use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::{Answer, ClientState, Output};
use leveret_model::Timestamp;

use crate::codec::Version;
use crate::hub::Hub;
use crate::message::inbound::Origin;

pub(super) struct Turn<'a, B> {
    pub(super) client: &'a mut ClientState,
    pub(super) core: &'a mut ConnectionCore,
    pub(super) operations: &'a mut Operations,
    pub(super) hub: &'a Hub,
    pub(super) broker: &'a mut B,
    pub(super) out: &'a mut Output,
    pub(super) version: Version,
    pub(super) now: Timestamp,
    /// The buffer in which the current packet was collected, if it is large.
    pub(super) assembled: Option<&'a Bytes>,
}

/// Whether a packet was handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    Done,
    /// It has had no effect, and must be handled again once the connection reads.
    Repeat,
}

impl<B: Broker> Turn<'_, B> {
    /// Call this after permission checks that may have failed, and before their operation has any
    /// effect. Returns whether they must be repeated, once the backend has decided.
    pub(super) fn must_repeat_checks(&mut self) -> bool {
        let failed = Err::<(), ()>(());
        let key = self.client.key();
        self.operations.must_repeat(&failed, key, self.client, self.broker, self.now)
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
            assembled: self.assembled,
        }
    }
}
