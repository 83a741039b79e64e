//! Tests of locks whose connection has closed, with the later requests on any node.

use std::sync::Arc;

use leveret_cluster::metadata::{FeatureLevel, NodeRole};
use leveret_engine::queue::lookup::{Found, Lookup, LookupError};
use leveret_engine::{Amendment, Delivery, QueueId, Settlement, Table};
use leveret_frontend::contract::Call;
use leveret_frontend::subscriber::{
    Consumer, Consumers, CreditSubscriber, DeliverySink, LinkFlow, LockId, LockRequest, LockResult,
    LockSettlement, Outgoing, Role, SubscribeContext, Subscription,
};
use leveret_frontend::{Answer, ChannelStats, ClientState, ConnectionSettings, Peer};

use super::annotations::{consumer, next};
use crate::client::NodeBroker;
use crate::testing::amqp::table;
use crate::testing::{Client, World};

const LOCK_MS: u64 = 20_000;
const LOCK_BASE: u64 = 1000;

struct Discard;

impl<'b> DeliverySink<'b> for Discard {
    fn begin_run(&mut self, _: &Consumer, _: &'b Delivery, _: u64) {}

    fn send(&mut self, _: &Consumer, _: Outgoing<'b, '_>) {}
}

/// A client with the state that a protocol keeps for a subscriber.
struct Receiver {
    client: Client,
    state: ClientState,
    consumers: Consumers,
    stats: ChannelStats,
}

impl Receiver {
    fn new(world: &World, machine: usize) -> Self {
        let client = connect(world, machine);
        let mut state = ClientState::new(client.channel.connection, Peer::default());
        let topology = world.node(machine).unwrap().state().topology().read();
        state.set_user(Arc::clone(topology.user("guest").unwrap()));
        state.vhost = "/".into();
        let consumers = Consumers::new(Arc::new(ConnectionSettings::default()), Role::Application);
        Self { client, state, consumers, stats: ChannelStats::default() }
    }

    fn turn<R>(
        &mut self,
        work: impl FnOnce(&mut SubscribeContext<'_, NodeBroker<'_, '_>>) -> R,
    ) -> R {
        let Self { client, state, consumers, stats } = self;
        let now = client.now;
        client.broker(|broker| {
            let cx = &mut SubscribeContext { client: state, consumers, stats, broker, now };
            let result = work(cx);
            cx.client.flush_settles(cx.broker);
            result
        })
    }
}

fn connect(world: &World, machine: usize) -> Client {
    Client::new(world.node(machine).unwrap(), world.time())
}

/// Returns a queue that machine 0 leads, with one message.
fn with_message(world: &mut World) -> QueueId {
    let arguments = table(&[
        ("x-queue-type", "quorum".into()),
        ("x-service-bus", true.into()),
        ("x-visibility-timeout", (LOCK_MS as i32).into()),
    ]);
    let queue = world.declare_as(0, "main", arguments);
    world.run_until("all replicas in sync", |world| world.in_sync(queue).len() == world.len());
    connect(world, 0).publish(queue, &["a"]);
    world.run_for(1000);
    queue
}

/// Receives the message on a machine, closes the connection, and returns the lock.
fn receive_and_leave(world: &mut World, machine: usize) -> LockId {
    let mut receiver = Receiver::new(world, machine);
    let (key, arguments) = (receiver.client.channel, Table::new());
    let subscription =
        Subscription { queue: "main", tag: "t", no_ack: false, exclusive: false, arguments };
    let (mut link, call) =
        receiver.turn(|cx| CreditSubscriber::subscribe(key, subscription, cx)).unwrap();
    receiver.client.call(call);
    world.pump();
    world.run_until("the consumer", |_| receiver.client.has_response());
    let Answer::Consuming(result) = receiver.client.answer() else { panic!("no consumer") };
    receiver.turn(|cx| {
        link.on_subscribed(result, cx).unwrap();
        link.subscriber.use_locks(LOCK_BASE);
        link.flow(LinkFlow { limit: 1, ..LinkFlow::default() }, cx);
    });
    world.pump();
    let delivery = next(world, &mut receiver.client);
    receiver.turn(|cx| {
        let recipient = cx.consumers.recipient(&delivery, cx.now).unwrap();
        link.subscriber.deliver(recipient, cx.client, cx.stats, &mut Discard);
        link.detach_locks(cx);
    });
    receiver.client.leave();
    world.pump();
    LockId { connection: key.connection, number: LOCK_BASE + 1 }
}

fn renew(queue: QueueId, lock: LockId) -> LockRequest {
    LockRequest { queue, lock, settlement: None }
}

fn settle(queue: QueueId, lock: LockId, how: Settlement) -> LockRequest {
    let settlement = Some(LockSettlement { how, amendment: Amendment::default() });
    LockRequest { queue, lock, settlement }
}

fn answer(world: &mut World, client: &mut Client) -> LockResult {
    let mut found = None;
    world.pump();
    world.run_until("an answer", |_| {
        found = client.found();
        found.is_some()
    });
    found.unwrap()
}

fn ask(world: &mut World, machine: usize, request: &LockRequest) -> LockResult {
    let mut client = connect(world, machine);
    client.request(Call::Lock(request.clone().into()));
    answer(world, &mut client)
}

/// Returns the failed deliveries of each message, once earlier settlements have arrived.
fn failures(world: &mut World, machine: usize, queue: QueueId) -> Vec<u32> {
    world.run_for(500);
    let mut client = connect(world, machine);
    client.look_up(queue, Lookup::Peek { from: 1, n: 9, session: None });
    let Ok(Found::Messages(all)) = answer(world, &mut client) else { panic!("no peek") };
    all.iter().map(|message| message.n_failures).collect()
}

#[test]
fn lock_is_renewed_and_settled_on_any_node() {
    for (holder, asker) in [(0, 0), (0, 1), (1, 0), (1, 1), (1, 2)] {
        let mut world = World::new(3, 730);
        let queue = with_message(&mut world);
        let lock = receive_and_leave(&mut world, holder);
        let mut rival = consumer(&mut world, 2, queue);
        for _ in 0..2 {
            world.run_for(LOCK_MS * 3 / 4);
            let earliest = world.time().plus(LOCK_MS);
            let renewed = ask(&mut world, asker, &renew(queue, lock));
            assert!(matches!(renewed, Ok(Found::LockedUntil(until)) if until >= earliest));
        }
        assert!(rival.take().is_empty());
        let complete = settle(queue, lock, Settlement::Ack);
        assert_eq!(ask(&mut world, asker, &complete), Ok(Found::Done));
        assert_eq!(ask(&mut world, asker, &complete), complete.lost());
        assert!(failures(&mut world, asker, queue).is_empty());
    }
}

#[test]
fn lock_is_lost_when_its_node_is_fenced() {
    let mut world = World::new(3, 735);
    let queue = with_message(&mut world);
    let lock = receive_and_leave(&mut world, 1);
    let mut rival = consumer(&mut world, 2, queue);
    world.hang(1, 7_000);
    world.run_for(LOCK_MS * 3 / 4);
    assert_eq!(rival.take().len(), 1);
    let complete = settle(queue, lock, Settlement::Ack);
    assert_eq!(ask(&mut world, 1, &complete), complete.lost());
    world.run_for(LOCK_MS);
    assert_eq!(failures(&mut world, 0, queue), [0]);
}

#[test]
fn change_of_leader_keeps_a_lock_and_only_its_expiry_counts() {
    for (holder, is_crash) in [(0, false), (1, false), (2, false), (1, true), (2, true)] {
        let mut world = World::new(3, 731);
        let queue = with_message(&mut world);
        let lock = receive_and_leave(&mut world, holder);
        let mut rival = consumer(&mut world, 2, queue);
        if is_crash {
            world.crash(0, 0);
        } else {
            world.move_leader(queue, 1);
        }
        world.run_until("a new leader", |world| world.leader(queue).is_some_and(|new| new != 0));
        assert!(ask(&mut world, 2, &renew(queue, lock)).is_ok());
        world.run_for(LOCK_MS - 2000);
        assert!(rival.take().is_empty());
        assert_eq!(failures(&mut world, 2, queue), [0]);
        assert_eq!(next(&mut world, &mut rival).returns.failed, 1, "holder {holder}");
        assert_eq!(ask(&mut world, 2, &renew(queue, lock)), renew(queue, lock).lost());
    }
}

#[test]
fn abandon_counts_once_and_succeeds_whenever_the_peer_connection_breaks() {
    for ms in 0..8 {
        let mut world = World::new(3, 732);
        let queue = with_message(&mut world);
        let lock = receive_and_leave(&mut world, 1);
        let mut client = connect(&world, 2);
        client.request(Call::Lock(settle(queue, lock, Settlement::RequeueFailed).into()));
        world.pump();
        world.run_for(ms);
        world.cut(1, 2);
        world.run_for(100);
        world.heal_between(1, 2);
        assert_eq!(answer(&mut world, &mut client), Ok(Found::Done));
        assert_eq!(failures(&mut world, 2, queue), [1]);
    }
}

#[test]
fn lock_is_lost_with_its_node_without_a_failed_delivery() {
    let mut world = World::new(3, 733);
    let queue = with_message(&mut world);
    let complete = settle(queue, receive_and_leave(&mut world, 1), Settlement::Ack);
    let mut rival = consumer(&mut world, 2, queue);
    world.crash(1, 0);
    assert_eq!(ask(&mut world, 2, &complete), complete.lost());
    assert_eq!(next(&mut world, &mut rival).returns.failed, 0);
}

#[test]
fn lock_of_another_queue_is_not_settled() {
    let mut world = World::new(3, 734);
    let (queue, other) = (with_message(&mut world), world.declare(0, "other"));
    let misdirected = settle(other, receive_and_leave(&mut world, 1), Settlement::Ack);
    assert_eq!(ask(&mut world, 2, &misdirected), misdirected.lost());
    assert_eq!(failures(&mut world, 2, queue), [0]);
}

#[test]
fn only_its_own_node_finds_a_lock_below_level_3() {
    let mut world = World::at_level(&[NodeRole::Data; 3], 735, FeatureLevel::V2);
    let queue = with_message(&mut world);
    let complete = settle(queue, receive_and_leave(&mut world, 1), Settlement::Ack);
    assert_eq!(ask(&mut world, 2, &complete), Err(LookupError::LockLost(LOCK_BASE + 1)));
    assert_eq!(ask(&mut world, 1, &complete), Ok(Found::Done));
}
