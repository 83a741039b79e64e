//! Replays the messages of a recent-history exchange to a new binding.

use std::sync::Arc;

use leveret_engine::exchange::RetainedMessage;
use leveret_engine::queue::Attempt;
use leveret_engine::{BindingSpec, BrokerError, Destination, QueueId, Topology};

use super::grants::{admit_copy, size_of_copy};
use super::{BROKER, InternalMessage, Router};
use crate::state::Turn;

/// Recent messages for a new binding.
pub(crate) struct Replay {
    vhost: Arc<str>,
    to: ReplayTo,
    /// Oldest first.
    messages: Vec<RetainedMessage>,
}

enum ReplayTo {
    Queue(QueueId),
    Exchange(Arc<str>),
}

impl Router {
    /// Refuses a new binding whose replay a disk alarm does not allow. The replay cannot wait,
    /// because it must precede the messages that the binding routes.
    pub(crate) fn check_replay(&self, spec: &BindingSpec) -> Result<(), BrokerError> {
        if !self.state.letter_throttle().is_on() {
            return Ok(());
        }
        let replay = {
            let topology = self.state.topology().read();
            if topology.is_bound(spec) {
                return Ok(());
            }
            self.replay_of(&topology, spec)
        };
        let Some(Replay { to, messages, .. }) = replay else { return Ok(()) };
        let bytes = messages.iter().map(|message| size_of_copy(message.record())).sum();
        // An exchange could copy the replay to any number of queues.
        if matches!(to, ReplayTo::Queue(id) if admit_copy(&self.state, id, bytes)) {
            return Ok(());
        }
        let BindingSpec { source, vhost, .. } = spec;
        let text = format!(
            "a disk alarm is active, and a binding to exchange '{source}' in vhost '{vhost}' would \
             write {bytes} bytes of recent history; bind again when the alarm has ended"
        );
        Err(BrokerError::Validation(text.into()))
    }

    /// Returns the recent messages to replay to a new binding. The caller holds the topology's
    /// write lock, so every message is either replayed or routed through the binding.
    // rabbitmq: x-recent-history
    pub(crate) fn replay_of(&self, topology: &Topology, spec: &BindingSpec) -> Option<Replay> {
        let cell = self.state.exchanges().find(&spec.vhost, &spec.source)?;
        let messages: Vec<_> = cell.state.lock().history()?.messages().cloned().collect();
        if messages.is_empty() {
            return None;
        }
        let to = match &spec.destination {
            Destination::Queue(name) => ReplayTo::Queue(topology.queue(&spec.vhost, name)?.id),
            Destination::Exchange(name) => ReplayTo::Exchange(Arc::clone(name)),
        };
        Some(Replay { vhost: Arc::clone(&spec.vhost), to, messages })
    }

    pub(crate) fn replay(&self, replay: &Replay, turn: &mut Turn<'_>) {
        let now = turn.now;
        match &replay.to {
            ReplayTo::Queue(id) => {
                let Some(cell) = self.state.queues().get(*id) else { return };
                let blocks = replay.messages.iter().map(|message| message.to_replay_block(now));
                self.publish_each(&cell, blocks, None, Attempt::Final, turn);
            }
            ReplayTo::Exchange(name) => {
                // rabbitmq: newest first, unlike to a queue; seen with 4.3 and 3.10
                for message in replay.messages.iter().rev() {
                    let block = message.to_replay_block(now);
                    let keys = message.routing_keys();
                    let message = InternalMessage::new(name, &keys, &block, BROKER);
                    self.send(&replay.vhost, &message, |_| true, turn);
                }
            }
        }
    }
}
