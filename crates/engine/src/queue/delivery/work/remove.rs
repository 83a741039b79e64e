//! An operator's removal of messages: a purge, a deletion or a move.

use super::WorkDelivery;
use crate::ids::Seq;
use crate::queue::delivery::work::hold::Chosen;
use crate::queue::effects::Effects;
use crate::queue::log::Log;
use crate::queue::ranges::n_in;
use crate::queue::storage::messages::transition::{Return, Taker, Transition};
use crate::queue::storage::ops::QueueOp;
use crate::time::Timestamp;

impl WorkDelivery {
    pub(in crate::queue) fn purge(&mut self, log: &mut Log, fx: &mut Effects) -> u64 {
        if log.settings.delays_for.is_some() {
            let delayed = log.parked.cancel_all(&log.messages);
            return log.emit_purge(n_in(&delayed), delayed, fx, &mut self.backlog);
        }
        let n = log.messages.ready().n + log.n_delayed_retries();
        log.emit_purge(n, log.messages.ready_and_delayed(), fx, &mut self.backlog);
        self.prune_lookups(log);
        let blocked = log.parked.blocked_letters(&log.messages, &log.settings, log.letter_flow);
        let n_blocked = log.emit_purge(n_in(&blocked), blocked, fx, &mut self.backlog);
        if n_blocked > 0 {
            self.delete_if_abandoned(log, fx);
        }
        n + n_blocked
    }

    pub(in crate::queue) fn hold(
        &mut self,
        log: &mut Log,
        chosen: &[Seq],
        now: Timestamp,
        fx: &mut Effects,
    ) -> Vec<Seq> {
        if !log.replica.is_serving() {
            return Vec::new();
        }
        let mut held = Vec::new();
        for range in Chosen::new(chosen).deliverable(&log.messages) {
            log.transition(range, Transition::Outstanding(Taker::Hold), &mut self.backlog);
            self.backlog.groups.set_aside(range);
            held.extend((0..range.n).map(|n| range.first.plus(n.into())));
        }
        self.serve_new_head(log, now, fx);
        held
    }

    pub(in crate::queue) fn release_held(
        &mut self,
        log: &mut Log,
        chosen: &[Seq],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let parts = Chosen::new(chosen).held(&log.messages);
        if parts.is_empty() {
            return;
        }
        for range in parts {
            log.transition(range, Transition::Ready(Return::Released), &mut self.backlog);
        }
        self.drop_excess(log, fx);
        self.serve_new_head(log, now, fx);
    }

    pub(in crate::queue) fn remove_held(
        &mut self,
        log: &mut Log,
        chosen: &[Seq],
        now: Timestamp,
        fx: &mut Effects,
    ) -> u64 {
        if !log.replica.is_leader() || log.is_closed() {
            return 0;
        }
        let chosen = Chosen::new(chosen);
        let ranges = [chosen.held(&log.messages), chosen.deliverable(&log.messages)].concat();
        let n = n_in(&ranges);
        if n > 0 {
            log.stats.acked += n;
            log.emit_all(
                log.tables.window().and_then(|seen| seen.expiry_op(&ranges, now)),
                fx,
                &mut self.backlog,
            );
            log.emit(QueueOp::Ack(ranges.into()), fx, &mut self.backlog);
            // The look-ahead may not have reached these messages.
            self.backlog.groups.block_until_durable();
            self.serve_new_head(log, now, fx);
        }
        n
    }

    pub(in crate::queue) fn delete_chosen(
        &mut self,
        log: &mut Log,
        chosen: &[Seq],
        now: Timestamp,
        fx: &mut Effects,
    ) -> u64 {
        if !log.replica.is_serving() {
            return 0;
        }
        let chosen = Chosen::new(chosen);
        let mut ranges = chosen.deliverable(&log.messages);
        if log.n_delayed_retries() > 0 {
            ranges.extend(chosen.delayed(&log.messages));
        }
        let n = log.emit_purge(n_in(&ranges), ranges, fx, &mut self.backlog);
        if n > 0 {
            self.serve_new_head(log, now, fx);
        }
        n
    }

    fn serve_new_head(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        self.backlog.expire(log, now, fx);
        self.assign(log, now, fx);
    }
}
