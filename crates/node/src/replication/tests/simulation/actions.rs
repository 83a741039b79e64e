//! The random actions of clients.

use rand::Rng;
use rand::seq::{IndexedRandom, IteratorRandom};

use super::ledger::{Settled, Target};
use super::plan::{DEAD, Kind, QueuePlan};
use super::requests::Request;
use super::user::{Style, User};
use super::{Run, Scene};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Publish,
    /// Publishes many messages at once.
    Burst,
    /// Publishes an earlier message again, to be deduplicated or not.
    Repeat,
    Consume,
    Cancel,
    Get,
    Ack,
    Requeue,
    Reject,
    /// Rejects every delivery that the client holds.
    RejectAll,
    Leave,
    Purge,
    /// Declares a queue and binds it.
    Declare,
    Delete,
    /// Deletes a queue, declares it again and binds it.
    Redeclare,
    Unbind,
    /// Deletes an exchange, declares it again and binds a queue.
    RedeclareExchange,
    /// New clients publish in transactions.
    Transactions,
    /// Some consumers and gets are no-ack.
    NoAck,
}

impl Action {
    /// The actions of every run, with their weights.
    pub(super) const USUAL: &[(Self, usize)] =
        &[(Self::Publish, 16), (Self::Consume, 6), (Self::Ack, 10), (Self::Declare, 2)];

    /// The actions of some runs, with their weights.
    pub(super) const OPTIONAL: &[(Self, usize)] = &[
        (Self::Burst, 2),
        (Self::Repeat, 3),
        (Self::Cancel, 2),
        (Self::Get, 3),
        (Self::Requeue, 3),
        (Self::Reject, 4),
        (Self::RejectAll, 2),
        (Self::Leave, 1),
        (Self::Purge, 2),
        (Self::Delete, 1),
        (Self::Redeclare, 1),
        (Self::Unbind, 1),
        (Self::RedeclareExchange, 1),
        (Self::Transactions, 1),
        (Self::NoAck, 1),
    ];
}

/// The last action, at which a fault can be aimed.
#[derive(Clone, Copy)]
pub(super) struct Aim {
    pub(super) machine: usize,
    pub(super) queue: usize,
    pub(super) action: Action,
}

impl Run {
    /// Lets a random client perform a random action. A client that is gone reconnects instead.
    pub(super) fn act(&mut self) {
        self.aim = None;
        let n_seats = self.n_seats();
        let seat = self.scene.world.random.random_range(0..n_seats);
        let action = *self.scene.plan.actions.choose(&mut self.scene.world.random).unwrap();
        let Some(user) = &mut self.users[seat] else { return self.reconnect(seat) };
        let machine = user.machine;
        if action == Action::Leave
            && user.can_leave()
            && self.scene.world.running(machine).is_some()
        {
            self.disconnect(seat);
        } else {
            let queue = perform(action, user, &mut self.scene);
            self.aim = Some(Aim { machine, queue, action });
        }
        self.serve(machine);
    }

    /// Returns the number of clients that act at random. The last ones own the exclusive queues.
    pub(super) fn n_seats(&self) -> usize {
        let plan = &self.scene.plan;
        plan.n_clients + plan.queues.len() - plan.shared_queues().end
    }

    /// Connects a client to a random node, if one is running.
    pub(super) fn reconnect(&mut self, seat: usize) {
        let scene = &mut self.scene;
        let Some(machine) = scene.serving().choose(&mut scene.world.random).copied() else {
            return;
        };
        let (plan, random) = (&scene.plan, &mut scene.world.random);
        let own_queue = seat.checked_sub(plan.n_clients).map(|n| plan.shared_queues().end + n);
        let is_all_classic = !plan.changes_types && plan.queues.iter().all(QueuePlan::is_classic);
        let style = Style {
            own_queue,
            is_transactional: plan.actions.contains(&Action::Transactions) && random.random(),
            prefetch: *[1, 3, 3, 30].choose(random).unwrap(),
            is_global: is_all_classic && random.random_ratio(1, 3),
        };
        let user = self.users[seat].insert(User::connect(machine, style, scene));
        if let Some(queue) = own_queue {
            user.request(declare_and_bind(queue, scene), scene);
        }
        self.serve(machine);
    }
}

/// Returns the requests that declare a queue and bind it to most exchanges.
pub(super) fn declare_and_bind(queue: usize, scene: &mut Scene) -> Vec<Request> {
    let exchanges = (0..scene.plan.exchanges.len()).filter(|_| scene.world.random.random_bool(0.8));
    let binds = exchanges.flat_map(|exchange| {
        [Request::DeclareExchange(exchange), Request::Bind { exchange, queue }]
    });
    [Request::DeclareQueue(queue)].into_iter().chain(binds).collect()
}

/// Performs an action, and returns the queue that it is most likely about.
fn perform(action: Action, user: &mut User, scene: &mut Scene) -> usize {
    let (plan, random) = (&scene.plan, &mut scene.world.random);
    let shared = random.random_range(plan.shared_queues());
    let queue = user.own_queue.unwrap_or(shared);
    let exchange = (0..plan.exchanges.len()).choose(random);
    let target =
        exchange.filter(|_| random.random()).map_or(Target::Queue(shared), Target::Exchange);
    let no_ack = plan.actions.contains(&Action::NoAck) && random.random_ratio(1, 3);
    let n_settled = if random.random_bool(plan.settle_probability) { 3 } else { 0 };
    let (n, is_rare) = (random.random_range(1..5), random.random_ratio(1, 8));
    let is_classic = plan.queues[queue].is_classic() && !plan.changes_types;
    let (if_unused, if_empty) = (is_classic && n == 1, is_classic && n == 2);
    match action {
        Action::Publish | Action::Burst if user.can_publish() => {
            user.publish(target, if action == Action::Burst { 6 * n } else { n }, scene);
            if n > 1 {
                user.end_transaction(!is_rare, scene);
            }
        }
        Action::Repeat if user.can_publish() => {
            if let Some(number) = scene.ledger.repeatable().choose(random) {
                user.repeat(*number, scene);
            }
        }
        Action::Consume if is_rare && user.own_queue.is_none() => user.consume(DEAD, false, scene),
        Action::Consume => user.consume(queue, no_ack, scene),
        Action::Cancel => user.cancel(scene),
        Action::Get => user.get(queue, no_ack, scene),
        Action::Ack => user.settle(n_settled, Settled::Ack, scene),
        Action::Requeue => user.settle(n_settled, Settled::Requeue, scene),
        Action::Reject => user.settle(n_settled, Settled::Reject, scene),
        Action::RejectAll => user.settle(usize::MAX, Settled::Reject, scene),
        Action::Purge if plan.queues[queue].kind != Kind::Stream => {
            user.request(vec![Request::Purge(queue)], scene);
        }
        Action::Declare => user.request(declare_and_bind(queue, scene), scene),
        Action::Delete => {
            user.request(vec![Request::DeleteQueue { queue, if_unused, if_empty }], scene);
        }
        Action::Redeclare => {
            let delete = Request::DeleteQueue { queue, if_unused: false, if_empty: false };
            user.request([vec![delete], declare_and_bind(queue, scene)].concat(), scene);
        }
        Action::Unbind => {
            let unbind = exchange.map(|exchange| Request::Unbind { exchange, queue });
            user.request(Vec::from_iter(unbind), scene);
        }
        Action::RedeclareExchange => {
            if let Some(exchange) = exchange.filter(|x| plan.exchanges[*x].is_stateless()) {
                let delete = Request::DeleteExchange(exchange);
                user.request([vec![delete], declare_and_bind(queue, scene)].concat(), scene);
            }
        }
        _ => {}
    }
    queue
}
