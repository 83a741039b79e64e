//! Publishes that nobody takes and questions that nobody answers: their queue is led by no node, or by one that this node does
//! not reach. They wait, since nodes are back soon as a rule, but not for ever: with much published under way a connection is
//! not read, and a client that has asked does nothing else.

use leveret_engine::{Settled, Timestamp};

use super::State;
use crate::effects::Scope;
use crate::node::Node;
use crate::peers::Leads;

/// How long they wait, in milliseconds.
const WAIT_MS: u64 = 60_000;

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
            let told = {
                let mut state = far.state.lock();
                if !state.is_stuck(is_reached, !questions.is_empty(), now) {
                    continue;
                }
                state.refuse_publishes()
            };
            self.tell_publishers(told, &mut scope);
            self.refuse_questions(far.id, questions, &mut scope);
        }
        self.finish(&mut scope);
    }
}

impl State {
    /// Whether something has waited for too long.
    fn is_stuck(&mut self, is_reached: bool, is_asked: bool, now: Timestamp) -> bool {
        if is_reached || self.waiting.is_empty() && !is_asked {
            self.stuck_since = None;
            return false;
        }
        now.since(*self.stuck_since.get_or_insert(now)) >= WAIT_MS
    }

    fn refuse_publishes(&mut self) -> Vec<Settled> {
        let mut told = Vec::new();
        self.publishers.values_mut().for_each(|publisher| publisher.refuse_all(&mut told));
        let gone = self.publishers.extract_if(|_, publisher| publisher.is_over());
        let gone: Vec<_> = gone.map(|(_, publisher)| publisher.session).collect();
        gone.into_iter().for_each(|session| self.note_ended(session));
        told
    }
}
