//! Makes publishers wait, the heaviest first, while the node has no room for small messages,
//! either in its queues or on their way to the disk and to other nodes. Hot path.

use leveret_cluster::limits::Limits;
use leveret_frontend::contract::Protocol;
use leveret_frontend::memory::MemoryUse;

use crate::state::{ConnectionHandle, NodeState, Originator};

/// The bytes that a connection may publish without room, so that light publishers pass heavy ones.
const ALLOWANCE_BYTES: usize = 16 * 1024;

/// The size of an incomplete message or batch from which it waits for room in the queues at once.
const ARRIVING_BYTES_MAX: usize = 64 * 1024;

/// The divisor of the memory budget that gives the room for messages that are not stored yet.
const UNSTORED_SHARE: usize = 4;

/// The divisor of the memory budget that gives the size of a turn.
const TURN_SHARE: usize = 4;

/// How many times shorter a turn is without room, since any number of light publishers get one.
const SHORT_TURN_DIVISOR: usize = 256;

/// The divisor of the memory budget that gives the room for messages that are copied in steps.
const FAN_OUT_SHARE: usize = 4;

/// The multiple of the memory budget from which those messages stop consumers too. They can outlast
/// their connections, so nothing else bounds them.
const CONSUMER_FAN_OUT_BUDGETS: usize = 2;

/// The input below which a connection stops later than others. It fits a small message, and the
/// requests with which a client opens a channel and subscribes.
const SMALL_INPUT_BYTES: usize = 2 * 1024;

/// Returns how many bytes a turn may add to queues while the node has room.
#[inline]
pub(super) fn full_turn_bytes(state: &NodeState) -> usize {
    Limits::get().turn_bytes.min(state.memory().limits().total / TURN_SHARE).max(1)
}

/// Returns how many bytes a turn may add to queues.
#[inline]
pub(super) fn turn_bytes_max(state: &NodeState) -> usize {
    let memory = state.memory();
    let full = full_turn_bytes(state);
    let lacks_room = state.journal().pressure().is_overrun()
        || memory.exceeds_share(MemoryUse::Unstored, UNSTORED_SHARE);
    if lacks_room { full.div_ceil(SHORT_TURN_DIVISOR) } else { full }
}

/// What a connection does in its next turn.
#[derive(Clone, Copy)]
pub(super) enum NextTurn {
    /// It continues a deferred fan-out.
    Copies,
    /// It takes input, of which the protocol has yet to see this many bytes.
    Input { unparsed: usize },
}

impl NextTurn {
    fn has_small_input(self, connection: &impl Protocol) -> bool {
        let Self::Input { unparsed } = self else { return false };
        let consumed = connection.incomplete_input().buffered + connection.held_input_bytes();
        unparsed + consumed < SMALL_INPUT_BYTES
    }
}

/// A connection's use of its allowance.
#[derive(Default)]
pub(super) struct PublishGate {
    /// The bytes of its last turn with publishes, and of all since the queues were overrun.
    published: usize,
}

impl PublishGate {
    /// Counts the bytes that a turn has added to the queues, besides large bodies.
    #[inline]
    pub(super) fn note_published(&mut self, bytes: usize, state: &NodeState) {
        let pressure = state.journal().pressure();
        self.published = if pressure.is_overrun() { self.published + bytes } else { bytes };
        pressure.note_published(bytes);
    }

    /// Records input without a publish. Acks must not wait for what a worker has published before.
    #[inline]
    pub(super) fn note_other_input(&mut self) {
        self.published = 0;
    }

    /// Returns whether the connection must wait before its next turn.
    #[inline]
    pub(super) fn is_closed(
        &self,
        connection: &impl Protocol,
        next: NextTurn,
        handle: &ConnectionHandle,
        state: &NodeState,
    ) -> bool {
        let pressure = state.journal().pressure();
        if pressure.is_overrun() && (self.is_heavy(connection) || pressure.stops_all()) {
            return true;
        }
        let memory = state.memory();
        // Any further input may add one.
        if memory.exceeds_share(MemoryUse::FanOuts, FAN_OUT_SHARE)
            && !matches!(next, NextTurn::Copies)
            && memory.used_for(MemoryUse::FanOuts) > self.fan_out_limit(connection, next, state)
            && holds_much(handle, state)
        {
            return true;
        }
        if !memory.exceeds_share(MemoryUse::Unstored, UNSTORED_SHARE) {
            return false;
        }
        if handle.unconfirmed.bytes() >= ALLOWANCE_BYTES {
            return true;
        }
        // With a wide fan-out, the first publishes of many connections fill the whole budget. So
        // can an unavailable queue, for a minute. Consumers therefore go on, and small input,
        // which may make a connection one, stops last.
        let is_light = next.has_small_input(connection) && !self.is_heavy(connection);
        let n_budgets = if is_light { 2 } else { 1 };
        memory.used_for(MemoryUse::Unstored) > n_budgets * memory.limits().total
            && !is_consumer(connection)
            && holds_much(handle, state)
    }

    fn is_heavy(&self, connection: &impl Protocol) -> bool {
        self.published >= ALLOWANCE_BYTES
            || connection.incomplete_input().largest >= ARRIVING_BYTES_MAX
    }

    /// Returns the bytes of the node's deferred fan-outs beyond which a connection's input waits.
    fn fan_out_limit(
        &self,
        connection: &impl Protocol,
        next: NextTurn,
        state: &NodeState,
    ) -> usize {
        let budget = state.memory().limits().total;
        let is_new = connection.counters().messages.publish == 0;
        let may_consume = is_consumer(connection) || is_new && next.has_small_input(connection);
        // Only consumers can end a pause. The next check of the alarms stops nearly all publishes.
        match (may_consume, state.are_steps_paused(Originator::Client)) {
            (true, true) => usize::MAX,
            (true, false) | (false, true) => CONSUMER_FAN_OUT_BUDGETS * budget,
            (false, false) if is_new || self.is_heavy(connection) => budget / FAN_OUT_SHARE,
            (false, false) => budget,
        }
    }
}

/// Returns whether a connection has received messages, so that its acks may be needed.
fn is_consumer(connection: &impl Protocol) -> bool {
    let messages = connection.counters().messages;
    messages.deliver + messages.deliver_no_ack + messages.get + messages.get_no_ack > 0
}

/// Returns whether a connection's vhost holds so much that it waits for the messages of others.
fn holds_much(handle: &ConnectionHandle, state: &NodeState) -> bool {
    let memory = state.memory();
    handle.vhost_bytes(memory) > memory.limits().vhost_share()
}
