//! The random actions of clients.

use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};

use super::coverage::Milestone;
use super::ledger::{Settled, Target};
use super::plan::{DEAD, Kind};
use super::requests::Request;
use super::user::User;
use super::wire::{Protocol, Style, Transacted};
use super::{Run, Scene, numbers};

/// The seats whose clients always speak AMQP 0-9-1, and declare the queues at the start.
pub(super) const N_DECLARING_SEATS: usize = 2;

#[derive(Clone, Copy, Debug, Hash, PartialEq)]
pub(super) enum Action {
    Publish,
    /// Publishes many messages at once.
    Burst,
    /// Publishes an earlier message again, to be deduplicated or not.
    Repeat,
    /// Publishes a dead letter again, with its headers.
    Retry,
    Consume,
    Cancel,
    Get,
    /// A worker also publishes results, and commits.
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
    /// An operator scans a queue, and deletes or holds some messages.
    Workbench,
    /// An MQTT device leaves its connection, and makes another.
    Roam,
    /// See [`super::numbers`].
    UseNumbers,
}

impl Action {
    /// The actions of every run, with their weights.
    pub(super) const USUAL: &[(Self, u32)] =
        &[(Self::Publish, 16), (Self::Consume, 6), (Self::Ack, 10), (Self::Declare, 2)];

    /// The actions of many runs.
    pub(super) const OPTIONAL: &[(Self, u32)] = &[
        (Self::Burst, 2),
        (Self::Repeat, 2),
        (Self::Retry, 4),
        (Self::Cancel, 2),
        (Self::Get, 2),
        (Self::Requeue, 4),
        (Self::Reject, 3),
        (Self::RejectAll, 2),
        (Self::Leave, 1),
        (Self::Purge, 2),
        (Self::Delete, 1),
        (Self::Redeclare, 1),
        (Self::Unbind, 1),
        (Self::RedeclareExchange, 1),
    ];

    /// The actions of few runs.
    pub(super) const UNUSUAL: &[(Self, u32)] = &[(Self::Workbench, 12)];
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
        let action = self.scene.plan.clients.actions.choose(&mut self.scene.world.random).unwrap();
        let Some(user) = &mut self.users[seat] else { return self.reconnect(seat) };
        let machine = user.machine;
        match action {
            Action::Workbench => self.workbench.act(&mut self.scene),
            Action::UseNumbers => numbers::act(self),
            Action::Roam => self.fleet.roam(&mut self.scene.world),
            _ if !user.is_reading() => {}
            Action::Leave if user.can_leave() && self.scene.world.running(machine).is_some() => {
                self.disconnect(seat);
            }
            _ => {
                let queue = perform(action, user, &mut self.scene);
                self.aim = Some(Aim { machine, queue, action });
                return self.serve(machine);
            }
        }
        self.serve_all();
    }

    /// Returns the number of clients that act at random. The last ones own the exclusive queues.
    pub(super) fn n_seats(&self) -> usize {
        self.scene.plan.clients.n + self.scene.plan.exclusive_queues().len()
    }

    /// Connects a client to a random node, if one is running.
    pub(super) fn reconnect(&mut self, seat: usize) {
        let scene = &mut self.scene;
        let Some(machine) = scene.serving().choose(&mut scene.world.random).copied() else {
            return;
        };
        let style = draw_style(seat, scene);
        let user = self.users[seat].insert(User::connect(machine, style, scene));
        if let Some(n) = seat.checked_sub(scene.plan.clients.n) {
            let queue = scene.plan.exclusive_queues().start + n;
            user.own_queue = Some(queue);
            user.request(declare_and_bind(queue, scene), scene);
        }
        self.serve(machine);
    }

    /// Lets a client that a fault keeps waiting close its socket, and repeat its requests on
    /// another node.
    pub(super) fn give_up(&mut self) {
        let n_seats = self.n_seats();
        let scene = &mut self.scene;
        let serving = scene.serving();
        let can_give_up = |seat: &usize| {
            self.users[*seat]
                .as_ref()
                .is_some_and(|it| it.can_give_up() && serving.contains(&it.machine))
        };
        let Some(seat) = (0..n_seats).filter(can_give_up).choose(&mut scene.world.random) else {
            return;
        };
        let old = self.users[seat].as_ref().unwrap().machine;
        let new =
            serving.into_iter().filter(|machine| *machine != old).choose(&mut scene.world.random);
        let Some(new) = new else { return };
        if scene.ledger.is_calm_since(scene.world.now) {
            return;
        }
        let (socket, style, requests) = self.users[seat].take().unwrap().give_up(scene);
        self.abandoned.push((old, socket));
        if style.reference.is_some() {
            scene.reach(Milestone::PublisherAbandoned);
        }
        if !requests.is_empty() {
            scene.reach(Milestone::RequestRepeated);
        }
        self.users[seat].insert(User::connect(new, style, scene)).request(requests, scene);
    }
}

fn draw_style(seat: usize, scene: &mut Scene) -> Style {
    let plan = &scene.plan;
    let clients = &plan.clients;
    let random = &mut scene.world.random;
    let mut protocol = clients.protocols.choose(random).unwrap();
    if seat < N_DECLARING_SEATS || seat >= clients.n {
        protocol = Protocol::Amqp091;
    }
    let transacted = match random.random_range(0..3) {
        _ if !protocol.has_transactions() => Transacted::Nothing,
        0 if clients.has_transactions => Transacted::Publishes,
        1 if clients.has_workers => Transacted::PublishesAndAcks,
        _ => Transacted::Nothing,
    };
    // The bystanders' queue is the last.
    let used = &plan.queues[..plan.bystander_queue()];
    let is_all_classic =
        !plan.operator.changes_types && used.iter().all(|queue| queue.is_classic());
    let frame_bytes = *[20_000, 1 << 20].choose(random).unwrap();
    let mut reference = None;
    if protocol == Protocol::Stream {
        reference = clients.succession.map(|succession| (format!("seat{seat}"), succession));
    }
    Style {
        protocol,
        transacted,
        prefetch: *[1, 3, 3, 30].choose(random).unwrap(),
        is_global: random.random_ratio(1, 3) && is_all_classic,
        ignores_window: clients.ignore_windows && protocol == Protocol::Amqp10,
        is_link: false,
        frame_bytes_max: if clients.has_small_frames { frame_bytes } else { 1 << 20 },
        reference,
    }
}

/// Returns the requests that declare a queue and bind it to most exchanges.
pub(super) fn declare_and_bind(queue: usize, scene: &mut Scene) -> Vec<Request> {
    let mut requests = vec![Request::DeclareQueue(queue)];
    for exchange in 0..scene.plan.exchanges.len() {
        if scene.world.random.random_bool(0.8) && scene.plan.previous(queue).is_none() {
            requests
                .extend([Request::DeclareExchange(exchange), Request::Bind { exchange, queue }]);
        }
    }
    requests
}

/// Performs an action, and returns the queue that it is most likely about.
fn perform(action: Action, user: &mut User, scene: &mut Scene) -> usize {
    let plan = &scene.plan;
    let random = &mut scene.world.random;
    let reachable =
        plan.shared_queues().filter(|queue| user.can_reach(Target::Queue(*queue), plan));
    let shared = reachable.choose(random).unwrap_or_else(|| plan.shared_queues().start);
    let queue = user.own_queue.unwrap_or(shared);
    let exchange = (0..plan.exchanges.len()).choose(random);
    let target = match exchange.map(Target::Exchange) {
        Some(target) if random.random() && user.can_reach(target, plan) => target,
        _ => Target::Queue(shared),
    };
    let no_ack = random.random_ratio(1, 3) && plan.clients.has_no_ack;
    let n_settled = if random.random_bool(plan.clients.settle_probability) { 3 } else { 0 };
    let n = random.random_range(1..5);
    let is_rare = random.random_ratio(1, 8);
    let is_stream = plan.queues[queue].kind == Kind::Stream;
    match action {
        Action::Publish | Action::Ack if user.has_work() => {
            user.publish(target, n - 1, scene);
            user.settle(n_settled.max(1), Settled::Ack, scene);
        }
        Action::Ack if user.is_worker() => user.consume(queue, false, scene),
        Action::Publish | Action::Burst => {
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
        Action::Retry if user.own_queue.is_none() => user.retry(scene),
        Action::Consume if is_rare && user.own_queue.is_none() => user.consume(DEAD, false, scene),
        Action::Consume if is_stream && plan.clients.has_stream_groups && n > 1 => {
            user.join_group(queue, scene);
        }
        Action::Consume => user.consume(queue, no_ack, scene),
        Action::Cancel => user.cancel(scene),
        Action::Get => user.get(queue, no_ack, scene),
        Action::Ack => user.settle(n_settled, Settled::Ack, scene),
        Action::Requeue if n > 2 => user.settle(n_settled, Settled::Fail, scene),
        Action::Requeue => user.settle(n_settled, Settled::Return, scene),
        Action::Reject => user.settle(n_settled, Settled::Reject, scene),
        Action::RejectAll => user.settle(usize::MAX, Settled::Reject, scene),
        _ => {
            let requests = requests_of(action, queue, exchange, scene);
            user.request(requests, scene);
        }
    }
    queue
}

/// Returns the requests of an action on the topology, and none for other actions.
fn requests_of(
    action: Action,
    queue: usize,
    exchange: Option<usize>,
    scene: &mut Scene,
) -> Vec<Request> {
    let plan = &scene.plan.queues[queue];
    let delete = |if_unused, if_empty| Request::DeleteQueue { queue, if_unused, if_empty };
    match (action, exchange) {
        (Action::Purge, _) if plan.kind != Kind::Stream => vec![Request::Purge(queue)],
        (Action::Declare, _) => declare_and_bind(queue, scene),
        (Action::Delete, _) if plan.is_classic() && !scene.plan.operator.changes_types => {
            let condition = scene.world.random.random_range(0..4);
            vec![delete(condition == 0, condition == 1)]
        }
        (Action::Delete, _) => vec![delete(false, false)],
        (Action::Redeclare, _) => {
            [vec![delete(false, false)], declare_and_bind(queue, scene)].concat()
        }
        (Action::Unbind, Some(exchange)) => vec![Request::Unbind { exchange, queue }],
        (Action::RedeclareExchange, Some(exchange))
            if scene.plan.exchanges[exchange].is_stateless() =>
        {
            [vec![Request::DeleteExchange(exchange)], declare_and_bind(queue, scene)].concat()
        }
        _ => Vec::new(),
    }
}
