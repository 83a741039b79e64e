//! Publishes that nobody takes and questions that nobody answers: their queue is led by no node, or by one that this node does
//! not reach. They wait, since nodes are back soon as a rule, but not for ever: with much published under way a connection is
//! not read, and a client that has asked does nothing else. Consumers are cancelled after the same time, before the leader
//! gives them up.

use std::sync::Arc;

use leveret_engine::drops::DropCause;
use leveret_engine::{Settled, Timestamp};

use super::publisher::Publisher;
use super::{Consumer, State};
use crate::effects::Scope;
use crate::node::Node;
use crate::peers::Leads;

/// How long they wait, in milliseconds.
pub(super) const WAIT_MS: u64 = 60_000;

impl Node {
    /// Refuses what has waited for too long. To be called now and then.
    pub(crate) fn refuse_stuck(&self, now: Timestamp) {
        let mut scope = Scope::new(now);
        let mut asked = self.remote.requests.of_clients();
        for far in self.remote.all_far() {
            self.end_if_deleted(&far, &mut scope);
            let is_reached = match self.leader_of(far.id) {
                Leads::Here => true,
                Leads::There(node) => self.remote.is_linked(node),
                Leads::Nobody => false,
            };
            let questions = asked.remove(&far.id).unwrap_or_default();
            let _held = (!is_reached).then(|| self.hold_consumers());
            let ((told, n_dropped), cancelled) = {
                let mut state = far.state.lock();
                if !state.is_stuck(is_reached, !questions.is_empty(), now) {
                    continue;
                }
                (state.refuse_publishes(), state.cancel_consumers())
            };
            self.record_drop_in(far.id, DropCause::Refused, n_dropped, &mut scope);
            self.tell_publishers(told, &mut scope);
            self.refuse_questions(far.id, questions, &mut scope);
            cancelled.iter().for_each(|consumer| self.tell_cancelled(consumer, &mut scope));
        }
        self.finish(&mut scope);
    }
}

impl State {
    /// Whether something has waited for too long.
    fn is_stuck(&mut self, is_reached: bool, is_asked: bool, now: Timestamp) -> bool {
        let consumes = || self.consumers.values().any(|consumer| !consumer.is_gone());
        if is_reached || self.waiting.is_empty() && !is_asked && !consumes() {
            self.stuck_since = None;
            return false;
        }
        now.since(*self.stuck_since.get_or_insert(now)) >= WAIT_MS
    }

    fn cancel_consumers(&mut self) -> Vec<Arc<Consumer>> {
        let running = self.consumers.values().filter(|it| it.is_told() && !it.is_gone());
        let mut running: Vec<_> = running.cloned().collect();
        running.sort_by_key(|consumer| consumer.spec.id);
        for consumer in &running {
            self.drop_consumer(consumer.spec.id);
            consumer.leave();
        }
        running
    }

    /// Returns the nacks, and the number of messages that have no confirm to carry one.
    fn refuse_publishes(&mut self) -> (Vec<Settled>, u64) {
        let mut told = Vec::new();
        self.publishers.values_mut().for_each(|publisher| publisher.refuse_all(&mut told));
        let n_dropped = self.publishers.values_mut().map(Publisher::take_dropped).sum();
        let gone = self.publishers.extract_if(|_, publisher| publisher.is_over());
        let gone: Vec<_> = gone.map(|(_, publisher)| publisher.session).collect();
        gone.into_iter().for_each(|session| self.note_ended(session));
        (told, n_dropped)
    }
}
