//! Describes a consumer for management.

use super::Consumer;
use crate::queue::ConsumerView;
use crate::view::{ConsumerFlow, ConsumerState};
use std::sync::Arc;

impl Consumer {
    /// Returns the public view. `active` is whether the consumer may receive messages.
    pub(in crate::queue) fn view(&self, active: bool) -> ConsumerView<'_> {
        ConsumerView { spec: &self.spec, active, unacked: self.unacked() }
    }

    /// Returns the state that decides whether it gets messages, for diagnosis.
    pub(in crate::queue) fn flow(&self, active: bool) -> ConsumerFlow {
        let (unacked, prefetch) = (self.unacked(), u32::from(self.spec.prefetch));
        let state = match &self.spec.channel_credit {
            _ if !active => ConsumerState::Waiting,
            _ if self.suspended => ConsumerState::Suspended,
            _ if self.grant.is_some() && self.window == 0 => ConsumerState::NO_CREDIT,
            _ if !self.spec.no_ack && prefetch > 0 && unacked >= prefetch => {
                ConsumerState::PrefetchFull(prefetch)
            }
            Some(credit) if credit.limit() > 0 && credit.used() >= credit.limit() => {
                ConsumerState::ChannelPrefetchFull(credit.limit())
            }
            _ => ConsumerState::Open,
        };
        ConsumerFlow { tag: Arc::clone(&self.spec.tag), unacked, state }
    }
}
