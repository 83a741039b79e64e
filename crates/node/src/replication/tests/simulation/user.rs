//! [`User`]: a simulated client of any protocol. It reports everything that it sends and receives
//! to the checkers.

mod consuming;
mod publishing;

use std::collections::VecDeque;

use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::{Table, Value};

use self::consuming::Consuming;
use self::publishing::Publishing;
use super::coverage::Milestone;
use super::ledger::{Actor, Outcome, Settled, Target};
use super::plan::{DEAD, Feature, Kind, Plan};
use super::requests::{OpenRequest, Request};
use super::wire::{self, Closure, Event, Protocol, Style, Transacted, Wire};
use super::{Scene, trace};
use crate::testing::Socket;

/// The routing key of all bindings.
pub(super) const KEY: &str = "k";

pub(super) struct User {
    pub(super) machine: usize,
    /// The client's exclusive queue, if it has one.
    pub(super) own_queue: Option<usize>,
    /// Whether it acks each delivery at once.
    pub(super) is_draining: bool,
    /// Whether the node has closed the connection.
    pub(super) is_closed: bool,
    line: Line,
    publishing: Publishing,
    consuming: Consuming,
    request: Option<OpenRequest>,
    /// The requests that follow, unless one fails.
    script: VecDeque<Request>,
}

/// A client's connection.
struct Line {
    /// The client's name in the trace.
    name: Actor,
    style: Style,
    socket: Socket,
    wire: Box<dyn Wire>,
}

/// Actions.
impl User {
    /// Connects to a machine that is running.
    pub(super) fn connect(machine: usize, mut style: Style, scene: &mut Scene) -> Self {
        style.is_link = scene.plan.clients.are_links && style.protocol == Protocol::Amqp091;
        let name = scene.ledger.new_actor();
        trace!(scene, "c{name} connects to {machine}: {:?} {:?}", style.protocol, style.transacted);
        let node = scene.world.running(machine).unwrap();
        let (socket, wire) = wire::connect(node, &style, scene.world.time_of(machine));
        let mut line = Line { name, style, socket, wire };
        Self {
            machine,
            own_queue: None,
            is_draining: false,
            is_closed: false,
            publishing: Publishing::start(&mut line, scene),
            consuming: Consuming::default(),
            line,
            request: None,
            script: VecDeque::new(),
        }
    }

    /// Publishes new messages, unless the client has to wait.
    pub(super) fn publish(&mut self, target: Target, n: usize, scene: &mut Scene) {
        if self.can_publish() && self.may_send_to(target, scene) {
            for _ in 0..n {
                if self.publishing.is_transaction_full(&self.line, scene) {
                    break;
                }
                self.publishing.publish(&mut self.line, target, Table::new(), scene);
            }
        }
    }

    /// Publishes a message right behind the handshake, without waiting for its answers.
    pub(super) fn publish_ahead(&mut self, target: Target, scene: &mut Scene) {
        self.publishing.publish(&mut self.line, target, Table::new(), scene);
    }

    /// Publishes an earlier message again, outside a transaction.
    pub(super) fn repeat(&mut self, number: usize, scene: &mut Scene) {
        let is_plain = self.line.style.transacted == Transacted::Nothing;
        if is_plain && self.may_send_to(scene.ledger.target(number), scene) {
            scene.ledger.repeat(number);
            self.publishing.send(&mut self.line, number, Table::new(), scene);
        }
    }

    /// Publishes a dead letter to its queue again, as a new message with the headers of its deaths,
    /// and acknowledges it. Without a dead letter, the client starts to consume them.
    pub(super) fn retry(&mut self, scene: &mut Scene) {
        let Some(letter) = self.consuming.dead_letter() else {
            return self.consume(DEAD, false, scene);
        };
        let first_death = letter.headers.get("x-first-death-queue").and_then(Value::as_str);
        let source = first_death
            .and_then(|name| scene.plan.index_of(name))
            .expect("D9: a dead letter has no origin");
        if self.can_publish() && scene.plan.shared_queues().contains(&source) {
            let mut headers = letter.headers.clone();
            headers.0.retain(|(name, _)| name.contains("-death"));
            // Below level 4, this header would make the next queue of a chain look like a cycle.
            if scene.plan.next(source).is_some() && !scene.ledger.is_at_level_4() {
                headers.0.retain(|(name, _)| name != "x-death");
            }
            self.publishing.publish(&mut self.line, Target::Queue(source), headers, scene);
            self.end_transaction(true, scene);
            self.consuming.ack_dead_letter(&mut self.line, scene);
            scene.reach(Milestone::Retry);
        }
    }

    /// Commits or rolls back the open transaction, if there is one.
    pub(super) fn end_transaction(&mut self, commits: bool, scene: &mut Scene) {
        if self.publishing.has_open_transaction(&self.line) {
            self.publishing.end_transaction(&mut self.line, commits, scene);
        }
    }

    /// Starts a consumer, unless there is one. It reads a stream alone.
    pub(super) fn consume(&mut self, queue: usize, no_ack: bool, scene: &mut Scene) {
        if self.can_consume(queue, &scene.plan) {
            let no_ack =
                no_ack && !self.is_worker() && scene.plan.queues[queue].kind != Kind::Stream;
            self.consuming.consume(&mut self.line, queue, no_ack, None, scene);
        }
    }

    /// Like [`Self::consume`], as a member of the group of its protocol.
    pub(super) fn join_group(&mut self, stream: usize, scene: &mut Scene) {
        if self.can_consume(stream, &scene.plan) {
            let group = self.line.style.protocol.stream_group();
            self.consuming.consume(&mut self.line, stream, false, group, scene);
        }
    }

    pub(super) fn cancel(&mut self, scene: &mut Scene) {
        // The cancel could overtake the acks of an open commit.
        if !self.publishing.is_ending_transaction() {
            self.consuming.cancel(&mut self.line, scene);
        }
    }

    pub(super) fn get(&mut self, queue: usize, no_ack: bool, scene: &mut Scene) {
        if self.is_amqp091() && !self.is_worker() && scene.plan.queues[queue].kind != Kind::Stream {
            self.consuming.get(&mut self.line, queue, no_ack, scene);
        }
    }

    /// Settles up to `n` deliveries. A worker only acknowledges, and commits that.
    pub(super) fn settle(&mut self, n: usize, how: Settled, scene: &mut Scene) {
        if !self.is_worker() {
            self.consuming.settle(&mut self.line, n, how, scene);
        } else if how == Settled::Ack && n > 0 && self.has_work() {
            self.consuming.stage_acks(&mut self.line, n, scene);
            self.publishing.end_transaction(&mut self.line, true, scene);
        }
    }

    /// Returns the number of its unsettled deliveries from a queue.
    pub(super) fn n_held(&self, queue: usize) -> usize {
        self.consuming.n_held(queue)
    }

    /// Forgets the deliveries that have a visibility timeout, without settling them.
    pub(super) fn leave_to_timeouts(&mut self, scene: &Scene) {
        // Only there does a timeout return the delivery's share of the prefetch limit.
        if self.is_amqp091() && !self.line.style.is_link {
            self.consuming.forget(|queue| scene.plan.queues[queue].has(Feature::TimesOut));
        }
    }

    /// Sends requests one after another, unless others are still open.
    pub(super) fn request(&mut self, script: Vec<Request>, scene: &mut Scene) {
        if self.is_amqp091() && self.request.is_none() {
            self.script = script.into();
            self.next_request(scene);
        }
    }

    fn next_request(&mut self, scene: &mut Scene) {
        self.request = self.script.pop_front().map(|request| {
            trace!(scene, "c{} requests {request:?}", self.line.name);
            if let Request::DeclareQueue(queue) = request
                && self.line.socket.is_at_end(scene.world.time_of(self.machine))
                && scene.is_only_kept_waiting(self.machine)
            {
                scene.routes.renewal_started(queue, scene.world.now);
            }
            request.send(&mut self.line.socket, scene)
        });
    }

    /// Stops or resumes reading. The messages of a no-ack consumer could be lost in its socket, so
    /// such a client reads on.
    pub(super) fn set_reading(&mut self, is_reading: bool, scene: &mut Scene) {
        if is_reading != self.is_reading() && !self.consuming.is_no_ack() {
            trace!(scene, "c{} reads: {is_reading}", self.line.name);
            self.line.socket.set_reading(is_reading);
        }
    }

    /// Resets the connection. The node notices unless it has crashed.
    pub(super) fn leave(mut self, scene: &mut Scene) {
        trace!(scene, "c{} leaves", self.line.name);
        if let Some(queue) = self.consuming.no_ack_get() {
            scene.ledger.no_ack_get_lost(queue);
        }
        self.end(scene);
        if scene.world.running(self.machine).is_some() {
            self.line.socket.close(scene.world.time_of(self.machine));
        } else if let Some(request) = self.request {
            request.lost_with_its_node(scene);
        }
    }

    /// Closes the connection in order. Returns the socket, in which the node can still read what
    /// the client has written, the client's style, and the requests that have no response.
    pub(super) fn give_up(mut self, scene: &mut Scene) -> (Socket, Style, Vec<Request>) {
        trace!(scene, "c{} gives up", self.line.name);
        self.end(scene);
        if let Some(open) = self.request {
            self.script.push_front(open.request);
            scene.abandon(open);
        }
        // The close may be cut off with the node. From level 4 on, the node does not need it.
        let metadata = scene.world.metadata();
        let is_fenced = !metadata.is_live(scene.world.id(self.machine));
        if !is_fenced || metadata.feature_level() < FeatureLevel::V4 {
            self.line.socket.end();
        }
        (self.line.socket, self.line.style, self.script.into())
    }

    fn end(&mut self, scene: &mut Scene) {
        self.consuming.lose_connection(scene);
        if let Some(Request::DeclareQueue(queue)) = self.request.as_ref().map(|it| it.request) {
            scene.routes.renewal_ended(queue);
        }
        if let Some(queue) = self.own_queue {
            scene.routes.orphan(queue);
        }
    }
}

/// Questions.
impl User {
    fn is_amqp091(&self) -> bool {
        self.line.style.protocol == Protocol::Amqp091
    }

    pub(super) fn is_worker(&self) -> bool {
        self.line.style.transacted == Transacted::PublishesAndAcks
    }

    pub(super) fn is_reading(&self) -> bool {
        self.line.socket.is_reading()
    }

    /// Returns whether the client is a worker that holds a delivery and can commit.
    pub(super) fn has_work(&self) -> bool {
        self.is_worker() && self.consuming.holds_any() && self.can_publish()
    }

    /// Returns whether the client may publish: the node reads, and no transaction is ending.
    pub(super) fn can_publish(&self) -> bool {
        !self.publishing.is_ending_transaction() && !self.line.socket.is_blocked()
    }

    pub(super) fn can_reach(&self, target: Target, plan: &Plan) -> bool {
        let is_stream = |queue: usize| plan.queues[queue].kind == Kind::Stream;
        match (self.line.style.protocol, target) {
            (Protocol::Stream, Target::Queue(queue)) => is_stream(queue),
            (Protocol::ServiceBus, Target::Queue(queue)) => !is_stream(queue),
            (Protocol::Stream | Protocol::ServiceBus, Target::Exchange(_)) => false,
            _ => true,
        }
    }

    /// A missing exchange would end a STOMP subscription before its client can read the error.
    fn may_send_to(&self, target: Target, scene: &Scene) -> bool {
        let is_bound = (0..scene.plan.queues.len()).any(|it| scene.routes.is_certain(target, it));
        let may_end_unseen = self.line.style.protocol == Protocol::Stomp
            && (self.consuming.queue().is_some() || self.consuming.holds_any())
            && matches!(target, Target::Exchange(_))
            && !is_bound;
        self.can_reach(target, &scene.plan) && !may_end_unseen
    }

    pub(super) fn can_consume(&self, queue: usize, plan: &Plan) -> bool {
        if queue == DEAD {
            return self.is_amqp091() && !self.is_worker();
        }
        // A refusal ends a STOMP subscription before the client can read the error.
        let may_end_unseen =
            self.line.style.protocol == Protocol::Stomp && plan.has_feature(Feature::Refuses);
        if may_end_unseen && queue != plan.bystander_queue() {
            return false;
        }
        let is_stream = plan.queues[queue].kind == Kind::Stream;
        self.can_reach(Target::Queue(queue), plan) && !(is_stream && self.is_worker())
    }

    /// Returns whether the client has a consumer on a queue.
    pub(super) fn consumes(&self, queue: usize) -> bool {
        self.consuming.queue() == Some(queue)
    }

    /// Returns whether the client can leave without an operation whose outcome is then unknown.
    pub(super) fn can_leave(&self) -> bool {
        self.request.is_none() && self.consuming.no_ack_get().is_none()
    }

    /// Returns whether the client waits for the node, and loses no message if it stops that.
    pub(super) fn can_give_up(&self) -> bool {
        self.waits_for().is_some() && self.own_queue.is_none() && !self.consuming.is_no_ack()
    }

    /// Describes the first thing that the client waits for.
    pub(super) fn waits_for(&self) -> Option<&'static str> {
        let all = [
            (self.line.socket.is_blocked(), "the node to read"),
            (self.line.wire.has_backlog(), "permission to send"),
            (self.publishing.is_waiting(), "a confirm"),
            (self.consuming.is_calling(), "the response to a consume, cancel or get"),
            (self.request.is_some(), "the response to a declare, bind, delete or purge"),
        ];
        all.into_iter().find_map(|(waits, what)| waits.then_some(what))
    }
}

/// Input.
impl User {
    /// Runs the connection if it is due. Returns whether it was.
    pub(super) fn poll(&mut self, scene: &mut Scene) -> bool {
        let now = scene.world.time_of(self.machine);
        if !self.line.socket.is_due(now) {
            return false;
        }
        let is_open = self.line.socket.poll(now);
        let is_read = !self.line.socket.is_blocked();
        for event in self.line.wire.receive(&mut self.line.socket) {
            self.handle(event, scene);
        }
        if !is_open && !self.is_closed {
            self.handle(Event::Closed(Closure::Outage, "without a reason".to_owned()), scene);
        }
        if self.is_closed {
            return true;
        }
        if self.line.style.protocol == Protocol::Stomp && self.line.socket.is_closing() {
            // The deliveries return at once, while the ERROR waits for the earlier receipts.
            self.consuming.drop_deliveries(scene);
        }
        if is_read {
            self.consuming.note_input_is_read();
        }
        if self.is_draining {
            self.settle(usize::MAX, Settled::Ack, scene);
        }
        true
    }

    fn handle(&mut self, event: Event, scene: &mut Scene) {
        let line = &mut self.line;
        match event {
            Event::Answered(number, outcome) => {
                self.publishing.answered(line, number, outcome, scene)
            }
            Event::TransactionEnded(outcome) => {
                self.publishing.transaction_ended(line, outcome, scene);
                self.consuming.transaction_ended(outcome, scene);
                // Its deliveries may be in any state, so a worker starts anew.
                self.is_closed |= outcome == Outcome::CommitFailed && self.is_worker();
            }
            Event::PublishingFailed => {
                trace!(scene, "c{} loses its channel for publishes", line.name);
                self.publishing = Publishing::start(line, scene);
            }
            Event::ConsumerStarted => self.consuming.started(scene),
            Event::ConsumerEnded => {
                self.consuming.ended();
                // The locks of a Service Bus receiver outlast its link, but not its connection.
                self.is_closed |= line.style.protocol == Protocol::ServiceBus;
            }
            Event::ConsumerCancelled => self.consuming.cancelled(line, scene),
            Event::TurnEnded => self.consuming.drop_deliveries(scene),
            Event::ConsumingFailed => {
                trace!(scene, "c{} loses its channel for deliveries", line.name);
                self.consuming.lose_channel(scene);
            }
            Event::Delivered(delivery) => {
                self.consuming.delivered(line, self.machine, delivery, scene)
            }
            Event::Got(delivery) => self.consuming.got(line, delivery, scene),
            Event::Response(response) => {
                let request = self.request.take().expect("O4: a response without a request");
                trace!(
                    scene,
                    "c{} gets {:?}",
                    line.name,
                    response.as_ref().map(|method| method.id)
                );
                match response {
                    Ok(method) => {
                        request.answered(self.machine, method.arguments, scene);
                        self.next_request(scene);
                    }
                    Err(text) => request.refused(&text, scene),
                }
            }
            // A stream that is announced as unavailable also refuses the publishes under way.
            Event::Closed(..) if self.is_closed => {}
            Event::Closed(closure, text) => {
                trace!(scene, "c{} is closed: {text}", line.name);
                let is_calm = scene.ledger.is_calm_since(scene.world.now);
                let has_reason = match closure {
                    Closure::Missing => true,
                    Closure::Refusal => !is_calm || scene.plan.has_feature(Feature::Refuses),
                    Closure::Outage => !is_calm,
                    Closure::Other => false,
                };
                assert!(
                    has_reason,
                    "L1: a connection of {:?} is closed: {text}",
                    line.style.protocol
                );
                self.is_closed = true;
            }
        }
    }
}
