//! A test client that receives the messages of one session under credit.

use leveret_engine::session::{QUEUE_ARGUMENT, SessionClaim, SessionId, SessionNotice, id_of};
use leveret_engine::{
    CREDIT_ARGUMENT, ConsumerId, Delivery, Flow, HandOver, Probe, QueueId, Settlement, Table,
};
use leveret_frontend::Answer;
use leveret_frontend::contract::{Broker, Call, Event};

use super::{Client, World, bodies};

/// The most unsettled messages of a receiver.
const WINDOW: usize = 3;

/// Declares a quorum queue with sessions and no delivery limit, and waits for its replicas.
pub(crate) fn declare_with_sessions(world: &mut World) -> QueueId {
    let mut arguments = Table::new();
    arguments.insert("x-queue-type", "quorum");
    arguments.insert("x-delivery-limit", -1);
    arguments.insert(QUEUE_ARGUMENT, true);
    let queue = world.declare_as(0, "main", arguments);
    world.run_until("all replicas in sync", |world| world.in_sync(queue).len() == world.len());
    world.run_for(1_000);
    queue
}

/// Publishes a number to a session.
pub(crate) fn send_to_session(client: &mut Client, queue: QueueId, session: &str, number: u64) {
    client.persistent = true;
    client.properties = [&[0, 8, session.len() as u8], session.as_bytes()].concat();
    client.publish(queue, &[&number.to_string()]);
}

pub(crate) struct Receiver {
    pub(crate) machine: usize,
    pub(crate) client: Client,
    pub(crate) id: ConsumerId,
    pub(crate) session: Option<SessionId>,
    /// Whether it was refused, or has been cancelled.
    pub(crate) is_out: bool,
    /// Its unsettled messages with their numbers, oldest first.
    pub(crate) held: Vec<(u64, Delivery)>,
    queue: QueueId,
    n_flows: u64,
}

impl Receiver {
    pub(crate) fn new(
        world: &World,
        machine: usize,
        queue: QueueId,
        claim: SessionClaim<'_>,
    ) -> Self {
        let mut client = Client::new(world.node(machine).unwrap(), world.time());
        let mut spec = client.spec(0);
        spec.arguments.insert(CREDIT_ARGUMENT, true);
        claim.write(&mut spec.arguments);
        let id = client.consume(queue, spec);
        let (session, is_out, held, n_flows) = Default::default();
        Self { machine, client, id, session, is_out, held, queue, n_flows }
    }

    /// Reads its mail, and returns the numbers of the new messages.
    pub(crate) fn poll(&mut self, world: &World) -> Vec<u64> {
        self.client.now = world.time();
        while self.client.has_response() {
            self.is_out |= matches!(self.client.answer(), Answer::Consuming(Err(_)));
        }
        for notice in self.client.notices() {
            match notice {
                Event::Session { notice: SessionNotice::Granted(id), .. } => {
                    assert_eq!(*self.session.get_or_insert_with(|| id.clone()), id);
                }
                Event::Session { notice: SessionNotice::Refused, .. } => self.is_out = true,
                _ => {}
            }
        }
        if self.session.is_some() && self.n_flows == 0 {
            self.grant_credit();
        }
        let n_before = self.held.len();
        for run in self.client.take() {
            for n in 0..run.n {
                let (first, first_seq) = (run.first + n, run.first_seq.plus(n.into()));
                let one = Delivery { first, first_seq, n: 1, ..run.clone() };
                assert_eq!(id_of(one.block.record(first).properties()), self.session.as_deref());
                self.held.push((bodies(std::slice::from_ref(&one))[0].parse().unwrap(), one));
            }
        }
        self.is_out |= !self.client.cancelled.is_empty() || self.client.closed.is_some();
        self.numbers().split_off(n_before)
    }

    /// Returns the numbers of its unsettled messages.
    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.held.iter().map(|(number, _)| *number).collect()
    }

    /// Acknowledges its oldest message, and returns that one's number.
    pub(crate) fn ack(&mut self) -> u64 {
        let (number, delivery) = self.held.remove(0);
        self.client.settle(self.queue, &delivery, Settlement::Ack);
        self.grant_credit();
        number
    }

    /// Leaves as at the end of its lock.
    pub(crate) fn leave(mut self) {
        let (queue, consumer) = (self.queue, self.id);
        self.client.call(Call::Cancel { queue, consumer, hand_over: HandOver::WhenSettled });
        for (_, delivery) in &self.held {
            self.client.settle(queue, delivery, Settlement::RequeueFailed);
        }
        self.client.leave();
    }

    fn grant_credit(&mut self) {
        self.n_flows += 1;
        let credit = (WINDOW - self.held.len()) as u64;
        let flow = Flow { number: self.n_flows, credit, probe: Probe::None };
        let request = Call::Flow { queue: self.queue, consumer: self.id, flow };
        let channel = self.client.channel;
        self.client.broker(|broker| broker.call(channel, request));
    }
}
