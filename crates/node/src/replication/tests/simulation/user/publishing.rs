//! [`Publishing`]: a client's publishes and transactions.

use leveret_engine::Table;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{KEY, Line};
use crate::replication::tests::simulation::coverage::Milestone;
use crate::replication::tests::simulation::ledger::{Actor, Outcome, Publication, Target};
use crate::replication::tests::simulation::plan::{
    Feature, GROUP_HEADER, Kind, N_GROUPS, Succession,
};
use crate::replication::tests::simulation::wire::{Outgoing, Protocol, Transacted};
use crate::replication::tests::simulation::{Scene, trace};

pub(super) struct Publishing {
    /// The publisher within which messages keep their order.
    actor: Actor,
    /// The messages that wait for a confirm or the end of a transaction.
    unconfirmed: Vec<usize>,
    is_ending_transaction: bool,
}

impl Publishing {
    /// Starts a publisher. One with a reference may first resend its predecessors' messages.
    pub(super) fn start(line: &mut Line, scene: &mut Scene) -> Self {
        let mut publishing = Self {
            actor: scene.ledger.new_actor(),
            unconfirmed: Vec::new(),
            is_ending_transaction: false,
        };
        if let Some((reference, Succession::Resends)) = &line.style.reference {
            for number in scene.streams.to_resend(reference, &scene.ledger) {
                scene.ledger.resend(number);
                publishing.send(line, number, Table::new(), scene);
                scene.reach(Milestone::Resend);
            }
        }
        publishing
    }

    /// Publishes a new message, which has `headers` besides its own.
    pub(super) fn publish(
        &mut self,
        line: &mut Line,
        target: Target,
        headers: Table,
        scene: &mut Scene,
    ) {
        let may_be_transient = scene.plan.clients.has_transient_messages
            && !scene.ledger.is_delayed(target)
            && !matches!(line.style.protocol, Protocol::Stream | Protocol::ServiceBus);
        let is_persistent = !may_be_transient || scene.world.random.random();
        let random = &mut scene.world.random;
        let can_expire = scene.plan.clients.has_message_ttls
            && !scene.ledger.is_delayed(target)
            && target != Target::Queue(scene.plan.bystander_queue());
        let can_schedule = line.style.protocol == Protocol::ServiceBus
            && matches!(target, Target::Queue(queue) if scene.plan.queues[queue].has(Feature::Numbered));
        let sent = Publication {
            publisher: self.actor,
            target,
            is_persistent,
            ttl_ms: [0, 150, 600]
                .choose(random)
                .copied()
                .filter(|_| can_expire && random.random_ratio(1, 4)),
            due_at: (can_schedule && random.random())
                .then(|| scene.world.now + random.random_range(1..2_000)),
            is_retry: !headers.is_empty(),
        };
        let number =
            scene.ledger.publish(sent, |target, queue| scene.routes.is_certain(target, queue));
        if let Some((reference, _)) = &line.style.reference {
            scene.streams.published(reference, number);
        }
        self.send(line, number, headers, scene);
    }

    /// Sends a message that the ledger knows.
    pub(super) fn send(
        &mut self,
        line: &mut Line,
        number: usize,
        mut headers: Table,
        scene: &mut Scene,
    ) {
        let Publication { target, is_persistent, ttl_ms, due_at, .. } =
            scene.ledger.publication(number);
        let (exchange, key) = match target {
            Target::Queue(queue) => (String::new(), scene.plan.queues[queue].name.clone()),
            Target::Exchange(exchange) => {
                let plan = &scene.plan.exchanges[exchange];
                match plan.source() {
                    Some(queue) => (String::new(), queue),
                    None => (plan.name.clone(), KEY.to_owned()),
                }
            }
        };
        headers.insert("x-deduplication-header", number.to_string().as_str());
        if scene.plan.has_feature(Feature::MessageGroups) {
            headers.insert(GROUP_HEADER, (number % N_GROUPS) as i32);
        }
        if scene.ledger.is_delayed(target) {
            headers.insert("x-delay", scene.world.random.random_range(1..1_500_i32));
        }
        trace!(
            scene,
            "c{} publishes {number} to '{exchange}' {key} {is_persistent} {ttl_ms:?} {due_at:?}",
            line.name
        );
        let message = Outgoing {
            number,
            exchange,
            key,
            headers,
            is_persistent,
            ttl_ms,
            due_at,
            priority: draw_priority(target, scene),
            body: scene.ledger.body(number).into_bytes(),
        };
        line.wire.publish(&mut line.socket, message);
        self.unconfirmed.push(number);
    }

    pub(super) fn has_open_transaction(&self, line: &Line) -> bool {
        line.style.transacted != Transacted::Nothing
            && !self.is_ending_transaction
            && !self.unconfirmed.is_empty()
    }

    /// Returns whether the open transaction exceeds the memory budget. A server would refuse it
    /// earlier, by a limit that the simulation does not scale.
    pub(super) fn is_transaction_full(&self, line: &Line, scene: &Scene) -> bool {
        let Some(budget) = scene.plan.resources.budget else { return false };
        let sizes = self.unconfirmed.iter().map(|number| scene.ledger.body(*number).len());
        self.has_open_transaction(line) && sizes.sum::<usize>() > budget.total
    }

    pub(super) fn end_transaction(&mut self, line: &mut Line, commits: bool, scene: &mut Scene) {
        trace!(scene, "c{} ends its transaction, commits: {commits}", line.name);
        self.is_ending_transaction = true;
        line.wire.end_transaction(&mut line.socket, commits);
        if !commits {
            self.answer_all(line, Outcome::RolledBack, scene);
        }
    }

    pub(super) fn is_ending_transaction(&self) -> bool {
        self.is_ending_transaction
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.is_ending_transaction || !self.unconfirmed.is_empty()
    }

    pub(super) fn answered(
        &mut self,
        line: &Line,
        number: usize,
        outcome: Outcome,
        scene: &mut Scene,
    ) {
        trace!(scene, "{number} is {outcome:?}");
        let index = self.unconfirmed.iter().position(|other| *other == number);
        self.unconfirmed.remove(index.expect("O4: a confirm without a publish"));
        scene.ledger.answered(number, outcome);
        if outcome == Outcome::Confirmed {
            scene.reach(Milestone::Confirm(line.style.protocol));
        }
    }

    pub(super) fn transaction_ended(&mut self, line: &Line, outcome: Outcome, scene: &mut Scene) {
        trace!(scene, "the transaction of c{} is {outcome:?}", line.name);
        assert!(std::mem::take(&mut self.is_ending_transaction), "O4: an unasked commit");
        if outcome == Outcome::CommitFailed {
            scene.ledger.commit_failed(&self.unconfirmed);
        }
        self.answer_all(line, outcome, scene);
        if outcome == Outcome::Confirmed {
            scene.reach(Milestone::Commit(line.style.protocol));
        }
    }

    fn answer_all(&mut self, line: &Line, outcome: Outcome, scene: &mut Scene) {
        for number in self.unconfirmed.clone() {
            self.answered(line, number, outcome, scene);
        }
    }
}

fn draw_priority(target: Target, scene: &mut Scene) -> u8 {
    let priority = scene.world.random.random_range(0..4);
    let mut shared = scene.plan.shared_queues();
    if target == Target::Queue(scene.plan.bystander_queue()) {
        0
    } else if scene.plan.operator.changes_types {
        // A quorum queue sorts this priority into another level than a classic queue does.
        4
    } else if shared.any(|queue| scene.plan.queues[queue].kind == Kind::Quorum) {
        // A quorum queue has priorities without asking, which would change the order.
        0
    } else {
        priority
    }
}
