//! [`Consuming`]: a client's consumer, gets and deliveries.

use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::{QueueId, Value};
use rand::RngExt;

use super::Line;
use crate::replication::tests::simulation::coverage::Milestone;
use crate::replication::tests::simulation::ledger::{
    Actor, DELAY_MS, Death, Hold, Outcome, Settled,
};
use crate::replication::tests::simulation::plan::{DEAD, Feature, Kind};
use crate::replication::tests::simulation::streams::Member;
use crate::replication::tests::simulation::wire::{Delivery, Protocol, Subscription, amqp091};
use crate::replication::tests::simulation::{Scene, trace};
use crate::testing::amqp::table;

const UNASKED: &str = "O4: a response or delivery without a request";

#[derive(Default)]
pub(super) struct Consuming {
    consumer: Option<Consumer>,
    /// The queue of a pending `basic.get`, and whether it is no-ack.
    get: Option<(usize, bool)>,
    /// The unsettled deliveries, from the oldest on.
    held: Vec<Held>,
    /// The queues, messages and delivery times of the acks in the transaction that is being
    /// committed.
    staged_acks: Vec<((usize, usize), u64)>,
    /// The acks that the node has yet to read from the socket.
    unread_acks: Vec<(usize, usize)>,
    /// The acks that follow an unanswered call. If that ends the channel, the node discards them.
    queued_acks: Vec<(usize, usize)>,
}

struct Consumer {
    actor: Actor,
    queue: usize,
    /// The queue's id and the time when the consumer was requested.
    id: Option<QueueId>,
    asked_at: u64,
    no_ack: bool,
    group: Option<&'static str>,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Starting,
    Running,
    Cancelling,
}

struct Held {
    queue: usize,
    number: usize,
    /// When it arrived.
    since: u64,
    /// The member of a stream's group that has received it.
    member: Option<Member>,
    /// Whether a client of AMQP 0-9-1 has.
    may_be_link: bool,
    delivery: Delivery,
}

/// Actions.
impl Consuming {
    /// Starts a consumer, unless there is one.
    pub(super) fn consume(
        &mut self,
        line: &mut Line,
        queue: usize,
        no_ack: bool,
        group: Option<&'static str>,
        scene: &mut Scene,
    ) {
        if self.consumer.is_some() || self.get.is_some() {
            return;
        }
        let actor = scene.ledger.new_actor();
        let plan = &scene.plan.queues[queue];
        let is_stream = plan.kind == Kind::Stream;
        let wants_receipts = scene.plan.clients.has_receipts && !is_stream;
        let subscription =
            Subscription { actor, queue: &plan.name, is_stream, group, no_ack, wants_receipts };
        scene.routes.consumer_requested(queue, line.style.is_link);
        scene.ledger.read_requested(queue);
        line.wire.consume(&mut line.socket, &subscription);
        trace!(scene, "c{} consumes {}, no-ack: {no_ack}, group: {group:?}", line.name, plan.name);
        self.consumer = Some(Consumer {
            actor,
            queue,
            id: scene.routes.id(queue),
            asked_at: scene.world.now,
            no_ack,
            group,
            phase: Phase::Starting,
        });
    }

    pub(super) fn cancel(&mut self, line: &mut Line, scene: &mut Scene) {
        let Some(consumer) = &mut self.consumer else { return };
        if consumer.phase != Phase::Running || self.get.is_some() {
            return;
        }
        trace!(scene, "c{} cancels", line.name);
        consumer.phase = Phase::Cancelling;
        consumer.end(scene);
        // From level 4 on, a cancelled member keeps its turn until it has settled its deliveries.
        if let Some(member) = consumer.member()
            && scene.world.metadata().feature_level() < FeatureLevel::V4
        {
            scene.streams.dismissed(member);
        }
        line.wire.cancel(&mut line.socket);
        if !line.style.protocol.settles_after_cancel() {
            self.drop_deliveries(scene);
        }
    }

    pub(super) fn get(&mut self, line: &mut Line, queue: usize, no_ack: bool, scene: &mut Scene) {
        if !self.is_calling() {
            let name = &scene.plan.queues[queue].name;
            trace!(scene, "c{} gets from {name}, no-ack: {no_ack}", line.name);
            amqp091::get(&mut line.socket, name, no_ack);
            self.get = Some((queue, no_ack));
            scene.ledger.read_requested(queue);
        }
    }

    /// Settles up to `n` deliveries. A stored offset settles all earlier messages, so the stream
    /// protocol takes the oldest, and the others random ones.
    pub(super) fn settle(&mut self, line: &mut Line, n: usize, how: Settled, scene: &mut Scene) {
        for _ in 0..n.min(self.held.len()) {
            if line.style.protocol == Protocol::Stream {
                self.settle_at(line, 0, Settled::Ack, scene);
            } else {
                let index = scene.world.random.random_range(0..self.held.len());
                self.settle_at(line, index, how, scene);
            }
        }
    }

    fn settle_at(&mut self, line: &mut Line, index: usize, how: Settled, scene: &mut Scene) {
        let Held { queue, number, since, member, may_be_link, delivery } = self.held.remove(index);
        let plan = &scene.plan.queues[queue];
        let has_no_dead_letters =
            queue == DEAD || matches!(plan.kind, Kind::Stream | Kind::Exclusive);
        let is_service_bus = line.style.protocol == Protocol::ServiceBus;
        let can_defer = is_service_bus && plan.has(Feature::Numbered);
        let how = match how {
            _ if has_no_dead_letters && member.is_none() => Settled::Ack,
            Settled::Ack if can_defer && scene.world.random.random_ratio(1, 3) => Settled::Defer,
            // Service Bus refuses to drop a message that it should dead-letter.
            Settled::Reject if is_service_bus && plan.dead_letter_route().is_none() => Settled::Ack,
            _ => how,
        };
        trace!(scene, "c{} settles {number} of {} with {how:?}", line.name, plan.name);
        if let Some(member) = member {
            scene.streams.settled(member, delivery.offset.unwrap(), number, how);
            return line.wire.settle(&mut line.socket, delivery.tag, how);
        }
        let receipt = delivery.headers.get("x-receipt");
        if how == Settled::Ack {
            self.unread_acks.push((queue, number));
            if self.is_calling() {
                self.queued_acks.push((queue, number));
            }
        } else {
            if let Some(receipt) = receipt {
                let annotation = table(&[
                    ("x-receipt", receipt.clone()),
                    ("x-reason", reason_for(number).as_str().into()),
                    ("x-delay", (DELAY_MS as i32).into()),
                ]);
                amqp091::annotate(&mut line.socket, &annotation);
            }
            scene.ledger.annotated((queue, number), how, receipt.is_some());
        }
        line.wire.settle(&mut line.socket, delivery.tag, how);
        let is_amqp10 = matches!(line.style.protocol, Protocol::Amqp10 | Protocol::ServiceBus);
        if is_amqp10 && how == Settled::Return {
            // `released` counts for no limit.
            scene.ledger.returned((queue, number), may_be_link);
        } else {
            scene.ledger.settled((queue, number), since, how, may_be_link);
        }
    }

    /// Acknowledges up to `n` deliveries within a transaction, whose commit follows.
    pub(super) fn stage_acks(&mut self, line: &mut Line, n: usize, scene: &mut Scene) {
        for Held { queue, number, delivery, since, .. } in self.held.drain(..n.min(self.held.len()))
        {
            trace!(
                scene,
                "c{} stages the ack of {number} of {}", line.name, scene.plan.queues[queue].name
            );
            line.wire.settle(&mut line.socket, delivery.tag, Settled::Ack);
            scene.ledger.ack_staged((queue, number));
            self.staged_acks.push(((queue, number), since));
        }
    }

    /// Returns the oldest delivery from the dead-letter queue.
    pub(super) fn dead_letter(&self) -> Option<&Delivery> {
        self.held.iter().find(|held| held.queue == DEAD).map(|held| &held.delivery)
    }

    pub(super) fn ack_dead_letter(&mut self, line: &mut Line, scene: &mut Scene) {
        let index = self.held.iter().position(|held| held.queue == DEAD).unwrap();
        self.settle_at(line, index, Settled::Ack, scene);
    }

    /// Forgets the deliveries of some queues without a word to the node or the checkers.
    pub(super) fn forget(&mut self, is_chosen: impl Fn(usize) -> bool) {
        self.held.retain(|held| !is_chosen(held.queue));
    }
}

/// Questions.
impl Consuming {
    pub(super) fn queue(&self) -> Option<usize> {
        self.consumer.as_ref().map(|consumer| consumer.queue)
    }

    pub(super) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) fn n_held(&self, queue: usize) -> usize {
        self.held.iter().filter(|held| held.queue == queue).count()
    }

    pub(super) fn is_calling(&self) -> bool {
        self.get.is_some() || self.consumer.as_ref().is_some_and(|it| it.phase != Phase::Running)
    }

    /// Returns the queue of an unanswered no-ack get.
    pub(super) fn no_ack_get(&self) -> Option<usize> {
        self.get.and_then(|(queue, no_ack)| no_ack.then_some(queue))
    }

    pub(super) fn is_no_ack(&self) -> bool {
        self.no_ack_get().is_some()
            || self.consumer.as_ref().is_some_and(|consumer| consumer.no_ack)
    }
}

/// Input.
impl Consuming {
    pub(super) fn note_input_is_read(&mut self) {
        self.unread_acks.clear();
        if !self.is_calling() {
            self.queued_acks.clear();
        }
    }

    pub(super) fn started(&mut self, scene: &mut Scene) {
        let consumer = self.consumer.as_mut().expect(UNASKED);
        consumer.phase = Phase::Running;
        if consumer.id.is_some() && consumer.id == scene.routes.id(consumer.queue) {
            scene.routes.consumer_started(consumer.queue, consumer.actor, consumer.asked_at);
        }
    }

    pub(super) fn ended(&mut self) {
        self.consumer.take().expect(UNASKED);
    }

    /// Checks the reason for which the node has cancelled the consumer.
    pub(super) fn cancelled(&mut self, line: &Line, scene: &mut Scene) {
        trace!(scene, "c{} is cancelled", line.name);
        let Some(consumer) = &self.consumer else { return };
        if let Some(member) = consumer.member() {
            scene.streams.dismissed(member);
        }
        if consumer.phase == Phase::Running {
            let was_known = consumer.end(scene);
            let is_calm = scene.ledger.is_calm_since(consumer.asked_at);
            let exists = consumer.id.is_some_and(|id| scene.exists(id));
            let role = if consumer.group.is_some() { "member of a group" } else { "consumer" };
            assert!(
                !(was_known && is_calm && exists),
                "O5: a {role} is cancelled without a reason"
            );
            self.consumer = None;
        }
    }

    pub(super) fn delivered(
        &mut self,
        line: &Line,
        machine: usize,
        delivery: Delivery,
        scene: &mut Scene,
    ) {
        let consumer = self.consumer.as_ref().expect(UNASKED);
        let queue = consumer.queue;
        let member = consumer.member();
        let is_running = consumer.phase == Phase::Running;
        let is_cancelling = consumer.phase == Phase::Cancelling;
        let is_unwanted = is_cancelling && !line.style.protocol.settles_after_cancel();
        if is_running {
            scene.ledger.served(queue, consumer.actor);
        }
        // A member of a group goes back to the stored offset, so its deliveries have no order.
        let holder = (is_running && member.is_none()).then_some(consumer.actor);
        let number = check_delivery(line, queue, holder, false, &delivery, scene);
        if let Some(member) = member
            && !is_cancelling
        {
            scene.check_group_delivery(member, machine, number, &delivery);
        }
        let since = scene.world.now;
        if consumer.no_ack {
            scene.ledger.settled((queue, number), since, Settled::Ack, false);
        } else {
            let may_be_link = line.style.protocol == Protocol::Amqp091;
            self.held.push(Held { queue, number, since, member, may_be_link, delivery });
        }
        if is_unwanted {
            self.drop_deliveries(scene);
        }
    }

    pub(super) fn got(&mut self, line: &Line, delivery: Option<Delivery>, scene: &mut Scene) {
        let (queue, no_ack) = self.get.take().expect(UNASKED);
        let Some(delivery) = delivery else { return };
        let number = check_delivery(line, queue, None, no_ack, &delivery, scene);
        let since = scene.world.now;
        if no_ack {
            scene.ledger.settled((queue, number), since, Settled::Ack, false);
        } else {
            self.held.push(Held {
                queue,
                number,
                since,
                member: None,
                may_be_link: true,
                delivery,
            });
        }
    }

    pub(super) fn transaction_ended(&mut self, outcome: Outcome, scene: &mut Scene) {
        for (acked, since) in self.staged_acks.drain(..) {
            scene.ledger.staged_ack_ended(acked, since, outcome);
            scene.reach(match outcome {
                Outcome::Confirmed => Milestone::AckCommitted,
                _ => Milestone::AckFailsWithItsCommit,
            });
        }
    }

    /// Records that the unsettled deliveries go back to their queues.
    pub(super) fn drop_deliveries(&mut self, scene: &mut Scene) {
        for Held { queue, number, member, may_be_link, .. } in self.held.drain(..) {
            match member {
                Some(member) => scene.streams.dismissed(member),
                None => scene.ledger.returned((queue, number), may_be_link),
            }
        }
    }

    pub(super) fn lose_channel(&mut self, scene: &mut Scene) {
        for acked in self.queued_acks.drain(..) {
            scene.ledger.ack_never_arrived(acked);
        }
        if let Some(consumer) = self.consumer.take() {
            consumer.end(scene);
        }
        self.get = None;
        self.staged_acks.clear();
        self.drop_deliveries(scene);
    }

    pub(super) fn lose_connection(&mut self, scene: &mut Scene) {
        for acked in self.unread_acks.drain(..) {
            scene.ledger.ack_never_arrived(acked);
        }
        self.lose_channel(scene);
    }
}

impl Consumer {
    fn member(&self) -> Option<Member> {
        self.group.map(|group| Member { stream: self.queue, group, actor: self.actor })
    }

    /// Tells the checkers that the consumer is ending. Returns whether its queue still exists.
    fn end(&self, scene: &mut Scene) -> bool {
        scene.ledger.consumer_ended(self.queue, self.actor);
        let exists = scene.routes.consumer_ended(self.queue, self.actor);
        if exists && scene.ledger.is_calm_since(self.asked_at) {
            scene.routes.renewed(self.queue, scene.world.now);
        }
        exists
    }
}

/// Returns the reason that consumers give for a message.
fn reason_for(number: usize) -> String {
    format!("reason {number}")
}

/// Shows a delivery to the checkers, and returns the number of its message.
fn check_delivery(
    line: &Line,
    queue: usize,
    consumer: Option<Actor>,
    is_no_ack_get: bool,
    delivery: &Delivery,
    scene: &mut Scene,
) -> usize {
    let number = scene.ledger.number(&delivery.body);
    let name = &scene.plan.queues[queue].name;
    trace!(
        scene,
        "c{} receives {number} from {name}, redelivered: {}", line.name, delivery.is_redelivered
    );
    scene.reach(Milestone::Delivery(line.style.protocol));
    if queue == DEAD {
        check_dead_letter(number, delivery, scene);
        return number;
    }
    if let Some(offset) = delivery.offset {
        scene.streams.check_offset(queue, number, offset);
    }
    if let Some(source) = scene.ledger.source((queue, number)) {
        if line.style.protocol == Protocol::Amqp091 {
            check_deaths((source, number), delivery, scene);
        }
        scene.reach(Milestone::Chained);
    }
    scene.ledger.check_group((queue, number), is_no_ack_get);
    let hold = Hold { since: scene.world.now, consumer };
    scene.ledger.delivered((queue, number), hold, delivery.is_redelivered);
    number
}

/// Checks the entries of `x-death` from `last` back to the first queue, and returns that of `last`.
fn check_deaths((last, number): (usize, usize), delivery: &Delivery, scene: &Scene) -> Death {
    let Some(Value::Array(deaths)) = delivery.headers.get("x-death") else {
        panic!("D9: the dead letter {number} has no x-death header");
    };
    let field = |death: &Value, name| Some(death.as_table()?.get(name)?.as_str()?.to_owned());
    // The latest death comes first.
    let name = &scene.plan.queues[last].name;
    let own = deaths.iter().find(|death| field(death, "queue").as_ref() == Some(name));
    let death = match own.and_then(|death| field(death, "reason")).as_deref() {
        Some("rejected") => Death::Rejected,
        Some("expired") => Death::Expired,
        Some("maxlen") => Death::Overflowed,
        Some("delivery_limit") => Death::DeliveryLimit,
        other => panic!("D9: the dead letter {number} has the reason {other:?}"),
    };
    scene.ledger.check_death((last, number), death);
    if let Some(source) = scene.ledger.source((last, number)) {
        check_deaths((source, number), delivery, scene);
    }
    death
}

fn check_dead_letter(number: usize, delivery: &Delivery, scene: &mut Scene) {
    let source = scene.plan.index_of(&delivery.key).expect("D2: a dead letter has an unknown key");
    let death = check_deaths((source, number), delivery, scene);
    scene.ledger.died((source, number), delivery.is_redelivered);
    scene.reach(Milestone::DeadLetter(death));
    let reason = delivery.headers.get("x-dead-letter-reason").and_then(Value::as_str);
    if let Some(reason) = reason {
        assert_eq!(reason, reason_for(number), "D11: {number} has the reason of another message");
        scene.reach(Milestone::ReasonGiven);
    }
    scene.ledger.check_reason((source, number), death, reason.is_some());
}
