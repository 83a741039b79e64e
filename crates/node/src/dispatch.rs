//! Drains the work list of a [`Turn`] by handing each item to its owner.

use crate::node::Node;
use crate::state::{ProxyWork, Turn};

impl Node {
    /// Ends a turn: dead letters reach their queues, queues that are to go are deleted.
    pub(crate) fn finish(&self, turn: &mut Turn<'_>) {
        loop {
            while let Some(work) = turn.proxy_work.pop_front() {
                self.run_proxy_work(work, turn);
            }
            // First, so that the dead letter of a refused publish does not meet its own claim.
            if !turn.tracked.is_empty() {
                self.confirm_tracked(turn);
            }
            while let Some(dead) = turn.dead_letters.pop_front() {
                self.dead_letter(&dead, turn);
            }
            if let Some(due) = turn.due.pop_front() {
                self.release_delayed(&due, turn);
                continue;
            }
            if let Some(consumer) = turn.ready_remote.pop() {
                self.serve_consumer(consumer, turn);
                continue;
            }
            turn.hold = None;
            if let Some(answered) = turn.letter_outcomes.pop() {
                self.complete_letter(answered, turn);
                continue;
            }
            if !turn.tracked.is_empty() || !turn.proxy_work.is_empty() {
                continue;
            }
            let Some(deletion) = turn.deletes.pop() else { break };
            self.propose_deletion(deletion, turn.now);
        }
        for dropped in turn.fx.dropped.drain(..) {
            self.record_drop(dropped, turn.now);
        }
    }

    fn run_proxy_work(&self, work: ProxyWork, turn: &mut Turn<'_>) {
        match work {
            ProxyWork::RetryGet { cell, node, request, asked_at } => {
                // Otherwise that node asks the next leader.
                if self.leads(cell.id) {
                    self.handle_get(node, request, (&cell, Some(asked_at)), turn);
                }
            }
            ProxyWork::AdmitConsumers(queue) => {
                self.admit_consumers(queue, turn);
            }
            ProxyWork::EndProducer(queue, session) => {
                self.end_producer_at_leader(queue, session, turn);
            }
        }
    }
}
