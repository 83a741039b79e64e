//! Requests that reach an elected node before its queue acts as the leader.

use std::sync::Arc;

use leveret_engine::{BrokerError, QueueMeta};

use super::*;
use crate::state::Removal;

/// Enough queues that following a fence, one queue per millisecond, outlasts the test's requests.
const N_QUEUES: usize = 100;

/// Returns three nodes, and mirrored queues that node 0 leads.
fn many_mirrored() -> (World, Vec<QueueId>) {
    let mut world = World::new(3, 1);
    world.set_policy("main", &[("ha-mode", text("all"))]);
    let queues: Vec<_> = (0..N_QUEUES).map(|n| world.declare(0, &format!("main-{n}"))).collect();
    world.run_for(2_000);
    (world, queues)
}

/// Publishes one message to each queue, and returns as soon as all are confirmed.
fn publish_to_all(world: &mut World, on: usize, queues: &[QueueId]) {
    let mut client = Client::new(world.node(on).unwrap(), world.time());
    client.persistent = true;
    queues.iter().for_each(|queue| client.publish(*queue, &["m"]));
    world.pump();
    world.run_until("all publishes are confirmed", |_| {
        client.look();
        client.accepted().len() == queues.len()
    });
}

/// Crashes node 0, and returns the queues that node 1 is elected for as soon as both nodes know.
fn fail_over(world: &mut World, queues: &[QueueId]) -> Vec<QueueId> {
    Limits::set(|limits| limits.queues_per_step = 1);
    world.crash(0, 0);
    let (failed, until) = (world.id(0), world.time().plus(10_000));
    let is_live = |node: &Node| node.with_metadata(|all| all.is_live(failed));
    while [1, 2].into_iter().any(|of| is_live(world.node(of).unwrap())) {
        assert!(world.time() < until, "node 0 is never fenced");
        world.run_for(1);
    }
    queues.iter().copied().filter(|queue| world.leader(*queue) == Some(1)).collect()
}

fn is_taking_over(world: &World, queue: QueueId) -> bool {
    world.node(1).unwrap().state().is_taking_over(queue, Removal::Delete(Default::default()))
}

fn meta(world: &World, queue: QueueId) -> Arc<QueueMeta> {
    world.node(1).unwrap().state().queue_meta(queue).unwrap()
}

#[test]
fn consumers_that_resume_before_the_takeover_keep_their_messages() {
    let (mut world, queues) = many_mirrored();
    let mut client = Client::new(world.node(2).unwrap(), world.time());
    for queue in &queues {
        let spec = client.spec(0);
        client.consume(*queue, spec);
    }
    publish_to_all(&mut world, 0, &queues);
    world.run_for(1_000);
    client.now = world.time();
    assert_eq!(client.take().len(), N_QUEUES);
    let elected = fail_over(&mut world, &queues);
    // Node 2 follows all assignments before node 1 does.
    (0..N_QUEUES).for_each(|_| world.node(2).unwrap().tick(world.time()));
    world.pump();
    world.run_for(20);
    assert!(is_taking_over(&world, *elected.last().unwrap()));
    world.run_for(20_000);
    client.now = world.time();
    assert_eq!(client.take().len(), 0, "held messages are delivered again");
    publish_to_all(&mut world, 1, &queues);
    world.run_for(1_000);
    client.now = world.time();
    assert_eq!(client.take().len(), N_QUEUES);
}

#[test]
fn purges_and_conditional_deletes_wait_for_the_takeover() {
    let (mut world, queues) = many_mirrored();
    // The followers have these messages, but do not learn that they are committed.
    publish_to_all(&mut world, 0, &queues);
    let mut elected = fail_over(&mut world, &queues);
    let mut requests = Vec::new();
    for (on, purges) in [(1, true), (1, false), (2, true), (2, false)] {
        let queue = elected.pop().unwrap();
        assert!(is_taking_over(&world, queue));
        let mut client = Client::new(world.node(on).unwrap(), world.time());
        client.call(match purges {
            true => Call::Purge { queue },
            false => {
                Call::DeleteQueue { queue: meta(&world, queue), if_unused: false, if_empty: true }
            }
        });
        requests.push(client);
    }
    let QueueMeta { vhost, name, .. } = &*meta(&world, elected.pop().unwrap());
    let purged = world.node(1).unwrap().purge_queue(vhost, name, world.time());
    assert!(matches!(purged, Err(BrokerError::HomeNodeDown { .. })), "{purged:?}");
    world.pump();
    world.run_for(10_000);
    for mut client in requests {
        let answer = client.answer();
        let is_right = matches!(
            answer,
            Answer::Purged(Ok(1)) | Answer::Deleted(Err(BrokerError::NotEmpty(_)))
        );
        assert!(is_right, "{answer:?}");
    }
}
