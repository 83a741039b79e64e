//! Carries publisher confirms from a queue's leader to the publisher, on this node or another.

use leveret_cluster::ids::ProducerId;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::drops::DropCause;
use leveret_engine::{Confirm, ConfirmOutcome, ConnectionId, QueueId};

use crate::node::Node;
use crate::state::{ProxyWork, Turn, node_of_id};

impl Node {
    /// A queue that this node leads has answered publishes of a session.
    pub(crate) fn queue_confirmed(
        &self,
        queue: QueueId,
        session: ProducerId,
        settled: &Confirm,
        turn: &mut Turn<'_>,
    ) {
        let Confirm { first_tag, n, outcome, .. } = *settled;
        let key = (queue, session);
        let fresh = self.remote.producers.confirm(key, (first_tag, n), outcome);
        if !self.leads(queue) {
            // What it says is for its next leader to say.
            return;
        }
        for numbers in fresh {
            self.send_confirm(key, numbers, outcome, turn);
        }
    }

    /// Tells the node of a session what became of its publishes.
    pub(super) fn send_confirm(
        &self,
        (queue, session): (QueueId, ProducerId),
        (first, n): (u64, u32),
        outcome: ConfirmOutcome,
        turn: &mut Turn<'_>,
    ) {
        let home = node_of_id(session.channel);
        if self.membership().is_some_and(|me| me.node == home) {
            return self.receive_confirm(queue, session, (first, n), outcome, turn);
        }
        let taken = outcome == ConfirmOutcome::Accepted;
        self.send_event(home, ProxyEvent::Settled { queue, session, first, n, taken });
    }

    /// The leader has answered publishes of a client of this node.
    pub(super) fn receive_confirm(
        &self,
        queue: QueueId,
        session: ProducerId,
        (first, n): (u64, u32),
        outcome: ConfirmOutcome,
        turn: &mut Turn<'_>,
    ) {
        let Some(proxy) = self.remote.proxy(queue) else { return };
        let mut told = Vec::new();
        let (ended, n_dropped) = {
            let mut state = proxy.state.lock();
            let connection = ConnectionId(session.channel);
            let publisher = state.producers.get_mut(&connection);
            let Some(publisher) = publisher.filter(|known| known.id == session) else {
                return;
            };
            publisher.confirm(first, n, outcome, &mut told);
            let (ended, n_dropped) = (publisher.is_over(), publisher.take_dropped());
            if ended {
                state.producers.remove(&connection);
            }
            (ended, n_dropped)
        };
        let is_dead_lettered =
            || self.queue_meta(queue).is_some_and(|meta| meta.settings.dead_letters_refused());
        if n_dropped > 0 && !is_dead_lettered() {
            self.record_drop_in(queue, DropCause::Refused, n_dropped, turn);
        }
        self.confirm_publishers(told, turn);
        if ended {
            turn.defer(ProxyWork::EndProducer(queue, session));
        }
    }
}
