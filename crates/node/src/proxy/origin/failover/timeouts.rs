//! Times out publishes, requests and consumers whose queue has no reachable leader.
//!
//! They wait first, because most outages are short. The wait is bounded, because a connection with
//! too many unconfirmed bytes is not read, and a client blocks on its request. Consumers are
//! cancelled after the same time, before the leader gives up on them.

use leveret_engine::Timestamp;
use leveret_engine::drops::DropCause;

use super::OriginFailover;
use crate::state::{Leads, Turn};

impl OriginFailover {
    /// Nacks the publishes, fails the requests and cancels the consumers that have waited too long.
    /// Called periodically.
    pub(crate) fn apply_timeouts(&self, now: Timestamp) {
        let mut turn = Turn::new(now);
        let mut open_by_queue = self.open_requests.numbers_by_queue();
        for proxy in self.proxies.all() {
            self.requests.end_if_deleted(&proxy, &mut turn);
            let is_reachable = match self.peers.leader_of(proxy.id) {
                Leads::Here => true,
                Leads::There(node) => self.peers.is_linked(node),
                Leads::Nobody => false,
            };
            let requests = open_by_queue.remove(&proxy.id).unwrap_or_default();
            let _guard = (!is_reachable).then(|| self.proxies.lock_consumers());
            let ((confirms, n_dropped), cancelled) = {
                let mut state = proxy.state.lock();
                if !state.is_stuck(is_reachable, !requests.is_empty(), now) {
                    continue;
                }
                (state.refuse_publishes(), state.cancel_consumers())
            };
            self.state.record_drop_in(proxy.id, DropCause::Refused, n_dropped, &mut turn);
            self.state.confirm_publishers(confirms, &mut turn);
            self.requests.refuse_requests(proxy.id, requests, &mut turn);
            cancelled
                .iter()
                .for_each(|consumer| self.consumers.notify_cancelled(consumer, &mut turn));
        }
        self.state.finish(&mut turn);
    }
}
