//! Publishes that nobody takes and questions that nobody answers: their queue is led by no node, or by one that this node does
//! not reach. They wait, since nodes are back soon as a rule, but not for ever: with much published under way a connection is
//! not read, and a client that has asked does nothing else. Consumers are cancelled after the same time, before the leader
//! gives them up.

use leveret_engine::Timestamp;
use leveret_engine::drops::DropCause;

use super::OriginFailover;
use crate::state::{Leads, Turn};

impl OriginFailover {
    /// Refuses what has waited for too long. To be called now and then.
    pub(crate) fn apply_timeouts(&self, now: Timestamp) {
        let mut turn = Turn::new(now);
        let mut asked = self.open_requests.of_clients();
        for proxy in self.proxies.all() {
            self.requests.end_if_deleted(&proxy, &mut turn);
            let is_reached = match self.peers.leader_of(proxy.id) {
                Leads::Here => true,
                Leads::There(node) => self.peers.is_linked(node),
                Leads::Nobody => false,
            };
            let questions = asked.remove(&proxy.id).unwrap_or_default();
            let _held = (!is_reached).then(|| self.proxies.lock_consumers());
            let ((confirms, n_dropped), cancelled) = {
                let mut state = proxy.state.lock();
                if !state.is_stuck(is_reached, !questions.is_empty(), now) {
                    continue;
                }
                (state.refuse_publishes(), state.cancel_consumers())
            };
            self.state.record_drop_in(proxy.id, DropCause::Refused, n_dropped, &mut turn);
            self.state.confirm_publishers(confirms, &mut turn);
            self.requests.refuse_requests(proxy.id, questions, &mut turn);
            cancelled
                .iter()
                .for_each(|consumer| self.consumers.notify_cancelled(consumer, &mut turn));
        }
        self.state.finish(&mut turn);
    }
}
