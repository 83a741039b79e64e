//! Tests credit mode, amendments and publish outcomes through proxies, resets and failovers.

use leveret_engine::{
    AmendError, Amendment, CREDIT_ARGUMENT, Command, ConsumerId, ConsumerNotice, ConsumerSpec,
    Flow, ParameterValue, Probe, QueueId, Report, SeqRange, Settlement, Table,
};
use leveret_frontend::contract::{Broker as _, Call, Event};
use leveret_frontend::{Unstored, UnstoredCause};

use crate::testing::{Client, World, bodies};

/// A mirrored queue that node 0 leads, with a consumer in credit mode.
struct Scene {
    world: World,
    queue: QueueId,
    client: Client,
    consumer: ConsumerId,
    n_flows: u64,
}

impl Scene {
    fn new(on: usize, no_ack: bool, messages: &[&str]) -> Self {
        let mut world = World::new(3, 1);
        world.set_policy("q", &[("ha-mode", ParameterValue::String("all".into()))]);
        let queue = world.declare(0, "q");
        world.run_for(1_000);
        let mut client = Client::new(world.node(on).unwrap(), world.time());
        let mut spec = ConsumerSpec { no_ack, ..client.spec(0) };
        spec.arguments.insert(CREDIT_ARGUMENT, true);
        let consumer = client.consume(queue, spec);
        client.publish(queue, messages);
        let mut scene = Self { world, queue, client, consumer, n_flows: 0 };
        scene.run(500);
        scene
    }

    fn run(&mut self, ms: u64) {
        self.world.pump();
        self.world.run_for(ms);
        self.client.now = self.world.time();
    }

    fn flow(&mut self, credit: u64, probe: Probe) {
        self.n_flows += 1;
        let flow = Flow { number: self.n_flows, credit, probe };
        self.client.request(Call::Flow { queue: self.queue, consumer: self.consumer, flow });
    }

    /// Takes and acknowledges the deliveries of the next `ms` milliseconds.
    fn take(&mut self, ms: u64) -> Vec<String> {
        self.run(ms);
        let taken = self.client.take();
        taken.iter().for_each(|it| self.client.settle(self.queue, it, Settlement::Ack));
        self.run(200);
        bodies(&taken)
    }

    fn notices(&mut self) -> Vec<ConsumerNotice> {
        let of_consumer = |notice| match notice {
            Event::Consumer { notice, .. } => notice,
            other => panic!("{other:?}"),
        };
        self.client.notices().into_iter().map(of_consumer).collect()
    }

    fn drained(&self, available: u64) -> [ConsumerNotice; 1] {
        [ConsumerNotice::Report(Report { number: self.n_flows, available, is_drained: true })]
    }

    fn n_ready(&self) -> u64 {
        let leader = self.world.node(self.world.leader(self.queue).unwrap()).unwrap();
        leader.state().queues().get(self.queue).unwrap().queue.lock().counts().ready
    }
}

#[test]
fn drain_is_reported_after_the_client_has_taken_its_deliveries() {
    for on in [0, 1] {
        let mut scene = Scene::new(on, false, &["a", "b", "c"]);
        scene.flow(1, Probe::None);
        assert_eq!(scene.take(200), ["a"]);
        scene.flow(5, Probe::Drain);
        scene.run(200);
        assert_eq!(scene.notices(), []);
        assert_eq!(scene.take(0), ["b", "c"]);
        assert_eq!(scene.notices(), scene.drained(0));
        scene.client.publish(scene.queue, &["d"]);
        assert_eq!((scene.take(200).len(), scene.n_ready()), (0, 1));
    }
}

#[test]
fn lowered_credit_returns_the_inbox_unacknowledged_and_in_order() {
    for no_ack in [false, true] {
        let mut scene = Scene::new(1, no_ack, &["a", "b", "c"]);
        scene.flow(3, Probe::None);
        scene.run(200);
        scene.flow(1, Probe::None);
        assert_eq!(bodies(&scene.client.take()), ["a"]);
        scene.run(200);
        assert_eq!(scene.n_ready(), 2);
        scene.flow(2, Probe::None);
        scene.run(200);
        let rest = scene.client.take();
        assert_eq!(bodies(&rest), ["b", "c"]);
        assert!(rest.iter().all(|delivery| !delivery.redelivered));
    }
}

#[test]
fn deliveries_that_are_put_back_keep_their_order_and_are_new() {
    for on in [0, 1] {
        let mut scene = Scene::new(on, false, &["a", "b", "c"]);
        scene.flow(2, Probe::None);
        scene.run(200);
        let taken = scene.client.take();
        let ranges = taken.iter().map(|it| SeqRange { first: it.first_seq, n: it.n }).collect();
        scene.flow(1, Probe::None);
        scene.run(200);
        let (queue, consumer) = (scene.queue, scene.consumer);
        scene.client.request(Call::PutBack { queue, consumer, ranges });
        scene.flow(3, Probe::None);
        scene.run(200);
        let again = scene.client.take();
        assert_eq!(bodies(&again), ["a", "b", "c"]);
        assert!(again.iter().all(|delivery| !delivery.redelivered));
    }
}

#[test]
fn credit_that_is_raised_again_serves_the_waiting_deliveries() {
    let mut scene = Scene::new(1, false, &["a", "b", "c"]);
    scene.flow(2, Probe::None);
    scene.run(200);
    scene.flow(0, Probe::None);
    assert!(scene.client.take().is_empty());
    scene.flow(3, Probe::None);
    assert_eq!(bodies(&scene.client.take()), ["a", "b"]);
    assert_eq!(scene.take(200), ["c"]);
}

#[test]
fn credit_and_drain_survive_resets_and_leader_changes() {
    type Fault = fn(&mut World, QueueId);
    let reset: Fault = |world, _| {
        world.cut(0, 1);
        world.run_for(100);
        world.heal_between(0, 1);
    };
    let faults: [(usize, Fault); 5] = [
        (1, reset),
        (1, |world, _| world.crash(0, 0)),
        (1, |world, queue| world.move_leader(queue, 1)),
        (1, |world, queue| world.move_leader(queue, 2)),
        (0, |world, queue| world.move_leader(queue, 1)),
    ];
    for (at, (on, fault)) in faults.into_iter().enumerate() {
        for probe in [Probe::None, Probe::Drain] {
            let mut scene = Scene::new(on, false, &["a", "b", "c", "d"]);
            scene.flow(1, Probe::None);
            assert_eq!(scene.take(200), ["a"]);
            scene.flow(2, probe);
            scene.run(200);
            fault(&mut scene.world, scene.queue);
            assert_eq!(scene.take(15_000), ["b", "c"], "fault {at}");
            assert_eq!((scene.take(500).len(), scene.n_ready()), (0, 1), "fault {at}");
            let n_reports = usize::from(probe == Probe::Drain);
            assert_eq!(scene.notices(), scene.drained(1)[..n_reports], "fault {at}");
        }
    }
}

#[test]
fn amended_headers_are_replicated_and_a_refusal_reaches_the_consumer() {
    let mut scene = Scene::new(1, false, &["a"]);
    let value = "v".repeat(5_000);
    for key in ["x-kept", "x-refused"] {
        scene.flow(1, Probe::None);
        scene.run(200);
        let delivery = scene.client.take().remove(0);
        let author = Some((scene.client.channel, scene.consumer));
        let mut headers = Table::default();
        headers.insert(key, value.as_str());
        let amendment = Amendment { author, headers: headers.to_bytes(), ..Amendment::default() };
        let (queue, position) = (scene.queue, delivery.first_seq);
        scene.client.request(Call::Amend { queue, position, amendment });
        scene.client.settle(queue, &delivery, Settlement::RequeueFailed);
    }
    scene.run(500);
    assert_eq!(scene.notices(), [ConsumerNotice::AmendRefused(AmendError::MessageFull)]);
    scene.world.crash(0, 0);
    scene.flow(1, Probe::None);
    scene.run(15_000);
    let delivery = scene.client.take().remove(0);
    let properties = String::from_utf8_lossy(delivery.block.record(delivery.first).properties());
    let has = |key| properties.contains(key);
    assert_eq!((has("x-kept"), has("x-refused"), delivery.returns.failed), (true, false, 2));
}

#[test]
fn publisher_hears_of_a_full_and_of_a_deleted_queue() {
    for on in [0, 1] {
        let (mut world, mut arguments) = (World::new(3, 1), Table::default());
        arguments.insert("x-max-length", 1);
        arguments.insert("x-overflow", "reject-publish");
        let queue = world.declare_as(0, "q", arguments);
        world.run_for(1_000);
        let mut client = Client::new(world.node(on).unwrap(), world.time());
        client.request(Call::ReportUnstored);
        client.request(Call::WatchQueue(queue));
        client.publish(queue, &["a", "b"]);
        world.pump();
        world.run_for(200);
        let delete = Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None };
        world.commit_topology(0, delete);
        client.publish(queue, &["c"]);
        world.pump();
        world.run_for(200);
        let heard = client.notices().into_iter().map(|notice| match notice {
            Event::Unstored { confirm, why } => Some((confirm.first_tag, why)),
            other => {
                let Event::QueueDeleted { channel, queue: deleted } = other else {
                    panic!("{other:?}")
                };
                assert_eq!((channel, deleted), (client.channel, queue));
                None
            }
        });
        let unstored = |tag, cause| Some((tag, Unstored { queue, cause }));
        let expected =
            [unstored(2, UnstoredCause::Full), None, unstored(3, UnstoredCause::Deleted)];
        assert_eq!(Vec::from_iter(heard), expected, "on node {on}");
        assert_eq!(client.accepted(), [1]);
    }
}

#[test]
fn reply_address_is_checked_on_its_node() {
    let mut world = World::new(3, 1);
    world.run_for(1_000);
    let [mut owner, mut asker] =
        [0, 1].map(|on| Client::new(world.node(on).unwrap(), world.time()));
    let (own, channel) = (owner.channel, asker.channel);
    let token = owner.broker(|broker| broker.open_reply(own));
    for is_alive in [true, false] {
        asker.request(Call::CheckReply(token.clone()));
        world.pump();
        world.run_for(200);
        let notices = asker.notices();
        let [Event::ReplyChecked { channel: to, is_alive: answer }] = notices[..] else {
            panic!("{notices:?}")
        };
        assert_eq!((to, answer), (channel, is_alive));
        owner.broker(|broker| broker.close_reply(own));
    }
}
