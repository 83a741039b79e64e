//! Expires messages, and discards them as dead letters or for good.

use super::Backlog;
use crate::queue::deaths;
use crate::queue::effects::Effects;
use crate::queue::features::expiry;
use crate::queue::log::Log;
use crate::queue::storage::disk::{Disk, waiting_parts};
use crate::queue::storage::ops::{DropReason, QueueOp};
use crate::time::Timestamp;
use std::ops::Range;

impl Backlog {
    /// Discards expired messages at the head, that is, at the front of the highest priority with
    /// ready and visible messages. An expired message behind an unexpired one stays, whatever its
    /// priority. In a quorum queue every priority has its own head.
    // rabbitmq: ttl, per-message
    pub(in crate::queue) fn expire(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        self.reserve_claimed(log);
        if !log.replica.is_serving() || self.is_of_stream {
            return;
        }
        if log.settings.quorum_consumers {
            (0..log.messages.len()).for_each(|at| _ = self.expire_level(log, at, now, fx));
            if log.forwards() {
                self.forward_ready(log, fx);
            }
            return;
        }
        while let Some(at) = expiry::head_level(&log.messages)
            && self.expire_level(log, at, now, fx)
        {}
    }

    /// Parks the ready messages as letters, which the node [forwards](crate::dead_letter::forward).
    #[cold]
    fn forward_ready(&mut self, log: &mut Log, fx: &mut Effects) {
        for at in 0..log.messages.len() {
            while let Some(head) = log.messages[at].visible_head() {
                let range = log.messages.seq_range(at, &head);
                log.emit(QueueOp::Die { range, reason: DropReason::Rejected }, fx, self);
            }
        }
        log.send_dead_letters(fx);
    }

    /// Discards expired messages at the head of a level, and returns whether there were any.
    fn expire_level(&mut self, log: &mut Log, at: usize, now: Timestamp, fx: &mut Effects) -> bool {
        let mut any = false;
        while let Some(range) = expiry::expired_head(&mut log.messages[at], now, fx)
            && !log.is_step_full(fx)
            && let Some(range) = log.granted_part(at, range)
        {
            self.discard(log, at, range, DropReason::Expired, fx);
            any = true;
        }
        any
    }

    /// Drops the messages that are still ready and were appended after the positions in `before`.
    pub(in crate::queue) fn drop_undelivered(
        &mut self,
        log: &mut Log,
        before: &[(u8, u64)],
        fx: &mut Effects,
    ) {
        for at in 0..log.messages.len() {
            let priority = log.messages[at].priority;
            let end = log.messages[at].next();
            let known = before.iter().find(|(own, _)| *own == priority);
            let first = known.map_or(0, |(_, next)| *next);
            while let Some(range) = log.messages[at].first_ready(first..end) {
                self.discard(log, at, range, DropReason::Expired, fx);
            }
        }
    }

    /// Removes messages without an ack, and dead-letters them if configured. Paged-out messages are
    /// loaded first if their content is needed, and later rejects wait behind them.
    pub(in crate::queue) fn discard(
        &mut self,
        log: &mut Log,
        at: usize,
        range: Range<u64>,
        reason: DropReason,
        fx: &mut Effects,
    ) {
        // Only settled messages can wait. Ready ones would be delivered meanwhile.
        let is_behind = |disk: &Disk| {
            matches!(reason, DropReason::Rejected | DropReason::DeliveryLimit) && disk.has_waiting()
        };
        if !log.dead_letters(reason) {
            log.discard_now(at, range, reason, fx, self);
        } else if log.must_park(&range, fx)
            || !is_behind(&log.disk) && has_large_letter(log, at, &range)
        {
            self.park(log, at, range, reason, fx);
        } else if log.messages[at].has_paged_out() || is_behind(&log.disk) {
            let mut parts = Vec::new();
            log.messages[at].parts_by_presence(range, &mut parts);
            for (part, here) in parts {
                if here && !is_behind(&log.disk) {
                    log.discard_now(at, part, reason, fx, self);
                } else {
                    log.messages[at].request_chunks(part.start, 1, &mut fx.loads);
                    log.disk.push_waiting(log.messages.seq_range(at, &part), reason);
                }
            }
        } else {
            log.discard_now(at, range, reason, fx, self);
        }
    }

    /// Discards the waiting messages up to the first that is paged out, and requests that one.
    pub(in crate::queue) fn discard_waiting(&mut self, log: &mut Log, fx: &mut Effects) {
        while let Some((range, reason)) = log.disk.pop_waiting() {
            let Some(at) = log.messages.index_of(range.first.level()) else { continue };
            for (part, here) in waiting_parts(&log.messages[at], range) {
                if !log.dead_letters(reason) || log.must_park(&part, fx) {
                    // The content is no longer needed.
                    self.discard(log, at, part, reason, fx);
                } else if here && has_large_letter(log, at, &part) {
                    self.park(log, at, part, reason, fx);
                } else if here {
                    log.discard_now(at, part, reason, fx, self);
                } else {
                    log.messages[at].request_chunks(part.start, 1, &mut fx.loads);
                    let rest = log.messages.seq_range(at, &(part.start..range.end().index()));
                    return log.disk.put_back_waiting(rest, reason);
                }
            }
        }
    }

    fn park(
        &mut self,
        log: &mut Log,
        at: usize,
        range: Range<u64>,
        reason: DropReason,
        fx: &mut Effects,
    ) {
        deaths::count(&log.settings, range.end - range.start, reason, fx);
        log.emit(QueueOp::Die { range: log.messages.seq_range(at, &range), reason }, fx, self);
        log.send_dead_letters(fx);
    }
}

/// Applies [`Log::has_large_letter`] to the resident part of a range.
fn has_large_letter(log: &Log, at: usize, range: &Range<u64>) -> bool {
    let mut pieces = log.messages[at].pieces(range.clone());
    pieces.any(|piece| log.has_large_letter(piece.block, piece.records()))
}
