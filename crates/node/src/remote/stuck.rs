//! Publishes that nobody takes and questions that nobody answers: their queue is led by no node, or by one that this node does
//! not reach. They wait, since nodes are back soon as a rule, but not for ever: with much published under way a connection is
//! not read, and a client that has asked does nothing else. Consumers are cancelled after the same time, before the leader
//! gives them up.

use std::sync::Arc;

use leveret_engine::drops::DropCause;
use leveret_engine::{Confirm, Timestamp};

use super::publisher::Producer;
use super::{ProxyConsumer, ProxyState};
use crate::effects::Turn;
use crate::node::Node;
use crate::peers::Leads;

/// How long they wait, in milliseconds.
pub(super) const WAIT_MS: u64 = 60_000;

impl Node {
    /// Refuses what has waited for too long. To be called now and then.
    pub(crate) fn apply_timeouts(&self, now: Timestamp) {
        let mut turn = Turn::new(now);
        let mut asked = self.remote.requests.of_clients();
        for proxy in self.remote.all_proxies() {
            self.end_if_deleted(&proxy, &mut turn);
            let is_reached = match self.leader_of(proxy.id) {
                Leads::Here => true,
                Leads::There(node) => self.remote.is_linked(node),
                Leads::Nobody => false,
            };
            let questions = asked.remove(&proxy.id).unwrap_or_default();
            let _held = (!is_reached).then(|| self.lock_consumers());
            let ((told, n_dropped), cancelled) = {
                let mut state = proxy.state.lock();
                if !state.is_stuck(is_reached, !questions.is_empty(), now) {
                    continue;
                }
                (state.refuse_publishes(), state.cancel_consumers())
            };
            self.record_drop_in(proxy.id, DropCause::Refused, n_dropped, &mut turn);
            self.confirm_publishers(told, &mut turn);
            self.refuse_requests(proxy.id, questions, &mut turn);
            cancelled.iter().for_each(|consumer| self.notify_cancelled(consumer, &mut turn));
        }
        self.finish(&mut turn);
    }
}

impl ProxyState {
    /// Whether something has waited for too long.
    fn is_stuck(&mut self, is_reached: bool, is_asked: bool, now: Timestamp) -> bool {
        let consumes = || self.consumers.values().any(|consumer| !consumer.is_cancelled());
        if is_reached || self.waiting.is_empty() && !is_asked && !consumes() {
            self.stuck_since = None;
            return false;
        }
        now.since(*self.stuck_since.get_or_insert(now)) >= WAIT_MS
    }

    fn cancel_consumers(&mut self) -> Vec<Arc<ProxyConsumer>> {
        let running = self.consumers.values().filter(|it| it.is_announced() && !it.is_cancelled());
        let mut running: Vec<_> = running.cloned().collect();
        running.sort_by_key(|consumer| consumer.spec.id);
        for consumer in &running {
            self.drop_consumer(consumer.spec.id);
            consumer.cancel();
        }
        running
    }

    /// Returns the nacks, and the number of messages that have no confirm to carry one.
    fn refuse_publishes(&mut self) -> (Vec<Confirm>, u64) {
        let mut told = Vec::new();
        self.producers.values_mut().for_each(|publisher| publisher.nack_all(&mut told));
        let n_dropped = self.producers.values_mut().map(Producer::take_dropped).sum();
        let gone = self.producers.extract_if(|_, publisher| publisher.is_over());
        let gone: Vec<_> = gone.map(|(_, publisher)| publisher.id).collect();
        gone.into_iter().for_each(|session| self.note_ended(session));
        (told, n_dropped)
    }
}
