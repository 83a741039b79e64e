//! Tests of the removals that a claim to their queue refuses.

use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::BrokerError;
use leveret_engine::command::{ClaimNumber, QueueClaim, Unclaimed};

use super::*;

/// The machine of the late removals.
const LATE: usize = 1;

/// Returns a cluster with the queue `q`, which machine `leader` leads, and its binding.
fn bound_queue(leader: usize) -> (World, QueueId) {
    let mut world = ready(World::new(3, 1));
    let queue = declare(&mut world, leader, durable_queue("q"));
    apply(&mut world, 0, Command::Bind(binding("amq.direct", "q", "k")));
    (world, queue)
}

fn next_claim(world: &World) -> ClaimNumber {
    world.node(LATE).unwrap().state().topology().read().next_claim()
}

fn claim(world: &mut World) -> Answer {
    let claim = QueueClaim { vhost: "/".into(), name: "q".into(), number: None };
    request(world, &mut client(world, 2), Call::Propose(Box::new(claim.into())))
}

/// Returns each kind of removal, as decided now.
fn removals(world: &World, queue: QueueId) -> [Call; 3] {
    let since = next_claim(world);
    let guard = |command| Call::Propose(Box::new(Unclaimed { queue, since }.guard(command)));
    let delete = Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: Some(queue) };
    let queue = world.node(LATE).unwrap().state().queue_meta(queue).unwrap();
    let unbind = Command::Unbind(binding("amq.direct", "q", "k"));
    [guard(unbind), guard(delete), Call::DeleteUnclaimed { queue, since }]
}

fn error_of(answer: Answer) -> Option<BrokerError> {
    match answer {
        Answer::Applied(result) => result.err(),
        Answer::Deleted(result) => result.err(),
        other => panic!("{other:?}"),
    }
}

fn assert_routes(world: &World, wanted: &[QueueId]) {
    (0..3).for_each(|on| assert_eq!(route(world, on, "amq.direct", "k"), wanted, "on {on}"));
}

#[test]
fn claim_refuses_a_removal_that_is_on_its_way_but_not_a_later_one() {
    for (kind, leader) in (0..3).flat_map(|kind| [(kind, 0), (kind, LATE)]) {
        let (mut world, queue) = bound_queue(leader);
        let mut late = client(&world, LATE);
        world.set_raft_partitioned(LATE, true);
        let removal = removals(&world, queue)[kind].clone();
        send(&mut world, &mut late, removal);
        world.run_for(200);
        assert_eq!(error_of(claim(&mut world)), None);
        assert_routes(&world, &[queue]);
        world.set_raft_partitioned(LATE, false);
        assert!(matches!(error_of(answer(&mut world, &mut late)), Some(BrokerError::InUse(_))));
        world.run_for(APPLIED_WITHIN_MS);
        assert_routes(&world, &[queue]);

        let removal = removals(&world, queue)[kind].clone();
        assert_eq!(error_of(request(&mut world, &mut late, removal)), None);
        world.run_for(APPLIED_WITHIN_MS);
        assert_routes(&world, &[]);
    }
}

#[test]
fn late_unbind_from_a_transient_exchange_spares_a_bind_that_follows_a_claim() {
    for auto_delete in [false, true] {
        let (mut world, queue) = bound_queue(0);
        let exchange = ExchangeDeclare { auto_delete, ..transient_exchange("x") };
        apply(&mut world, 0, Command::DeclareExchange(exchange));
        let spec = binding("x", "q", "k");
        apply(&mut world, 0, Command::Bind(spec.clone()));
        let unbind = |world: &World| {
            let condition = Unclaimed { queue, since: next_claim(world) };
            Call::Propose(Box::new(condition.guard(Command::Unbind(spec.clone()))))
        };
        let routes = |world: &World| [0, 1, 2].map(|on| route(world, on, "x", "k"));

        // The bind reaches the late node before the claim does.
        let mut late = client(&world, LATE);
        let early_unbind = unbind(&world);
        world.set_raft_partitioned(LATE, true);
        assert_eq!(error_of(claim(&mut world)), None);
        apply(&mut world, 2, Command::Bind(spec.clone()));
        request(&mut world, &mut late, early_unbind);
        assert_eq!(routes(&world), [[queue]; 3]);
        world.set_raft_partitioned(LATE, false);
        world.run_for(APPLIED_WITHIN_MS);
        assert_eq!(routes(&world), [[queue]; 3]);

        let later_unbind = unbind(&world);
        assert_eq!(error_of(request(&mut world, &mut late, later_unbind)), None);
        assert_eq!(routes(&world), [[]; 3]);
    }
}

#[test]
fn claim_reaches_a_node_through_a_snapshot_or_a_restart() {
    let (mut world, queue) = bound_queue(0);
    for restarts in [false, false, true] {
        let [unbind, ..] = removals(&world, queue);
        world.set_raft_partitioned(LATE, true);
        assert_eq!(error_of(claim(&mut world)), None);
        world.set_raft_partitioned(LATE, false);
        if restarts {
            world.crash(LATE, 0);
            world.start(LATE);
        } else {
            world.install_snapshot(LATE);
        }
        world.run_until("all nodes serve", |world| all_serve(world));
        assert_eq!(next_claim(&world), world.committed_topology().next_claim());
        let mut late = client(&world, LATE);
        assert!(error_of(request(&mut world, &mut late, unbind)).is_some());
        assert_routes(&world, &[queue]);
    }
}

#[test]
fn late_removal_spares_the_next_queue_of_its_name() {
    for next in [durable_queue("q"), transient_queue("q")] {
        let (mut world, old) = bound_queue(0);
        let removals = removals(&world, old);
        apply(&mut world, 0, delete_queue("q"));
        let new = declare(&mut world, 0, next);
        apply(&mut world, 0, Command::Bind(binding("amq.direct", "q", "k")));
        let mut late = client(&world, LATE);
        for removal in removals {
            request(&mut world, &mut late, removal);
            world.run_for(APPLIED_WITHIN_MS);
            assert_routes(&world, &[new]);
        }
    }
}

#[test]
fn unclaimed_queue_is_not_deleted_while_it_has_a_consumer() {
    for leader in [0, LATE] {
        let (mut world, queue) = bound_queue(leader);
        let mut consumer = client(&world, 2);
        subscribe(&mut world, &mut consumer, queue);
        let [.., delete] = removals(&world, queue);
        let mut janitor = client(&world, LATE);
        assert!(error_of(request(&mut world, &mut janitor, delete)).is_some());
        assert_routes(&world, &[queue]);
    }
}

#[test]
fn claim_is_refused_below_level_4() {
    let mut world = ready(World::of_level(3, 1, FeatureLevel::V3));
    assert!(matches!(error_of(claim(&mut world)), Some(BrokerError::Validation(_))));
}
