//! Tests clients that use queues led by another node.

mod backpressure;
mod claims;
mod credit;
mod demand;
mod elections;
mod failover;
mod flows;
mod holds;
mod leftovers;
mod outages;
mod overflow;
mod pauses;
mod repeats;
mod seeds;
mod transient;

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::liveness::LEASE_MS;
use leveret_cluster::metadata::ClusterCommand;
use leveret_cluster::{ApplyResult as Applied, MetadataEntry, StateMachine as _};
use leveret_engine::{BrokerError, Command, Outcome, Settlement};
use leveret_frontend::contract::Call;
use leveret_frontend::{Answer, Counts};

use crate::state::Leads;
use crate::testing::{Client, Cluster, NOW, bodies, durable};

fn counts(client: &mut Client, cluster: &Cluster, queue: leveret_engine::QueueId) -> Counts {
    client.call(Call::Counts { queue });
    cluster.flow();
    match client.answer() {
        Answer::Counts(Ok(Some(counts))) => counts,
        other => panic!("{other:?}"),
    }
}

#[test]
fn publish_and_consume_work_through_other_nodes() {
    let cluster = Cluster::new(3);
    let queue = cluster.declare(1, "q");
    let (mut publisher, mut consumer) = (cluster.client(2), cluster.client(3));
    publisher.publish(queue, &["a", "b", "c"]);
    assert!(publisher.settled.is_empty());
    cluster.flow();
    publisher.look();
    assert_eq!(publisher.accepted(), [1, 2, 3]);
    assert_eq!(counts(&mut publisher, &cluster, queue), Counts { ready: 3, consumers: 0 });

    let spec = consumer.spec(0);
    consumer.consume(queue, spec);
    cluster.flow();
    assert!(matches!(consumer.answer(), Answer::Consuming(Ok(()))));
    let taken = consumer.take();
    assert_eq!(bodies(&taken), ["a", "b", "c"]);
    assert!(taken.iter().all(|delivery| !delivery.redelivered));
    for delivery in &taken {
        consumer.settle(queue, delivery, Settlement::Ack);
    }
    publisher.publish(queue, &["d"]);
    cluster.flow();
    assert_eq!(bodies(&consumer.take()), ["d"]);
    assert_eq!(counts(&mut publisher, &cluster, queue), Counts { ready: 0, consumers: 1 });
}

#[test]
fn remote_consumer_respects_prefetch_and_requeues() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    let spec = client.spec(2);
    let id = client.consume(queue, spec);
    client.publish(queue, &["a", "b", "c", "d"]);
    cluster.flow();
    let taken = client.take();
    assert_eq!(bodies(&taken), ["a", "b"]);
    client.settle(queue, &taken[0], Settlement::Requeue);
    cluster.flow();
    client.cancel(queue, id);
    cluster.flow();
    let Answer::Cancelled(last) = client.answer() else { panic!("not cancelled") };
    assert_eq!(bodies(&last), ["a", "b"]);
    client.settle(queue, &last[0], Settlement::Requeue);
    cluster.flow();
    assert_eq!(counts(&mut client, &cluster, queue), Counts { ready: 4, consumers: 0 });
}

#[test]
fn remote_consumers_on_one_channel_receive_in_queue_order() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let (mut client, mut publisher) = (cluster.client(2), cluster.client(1));
    for _ in 0..2 {
        let spec = client.spec(0);
        client.consume(queue, spec);
    }
    cluster.flow();
    for body in ["a", "b", "c", "d", "e"] {
        publisher.publish(queue, &[body]);
    }
    cluster.flow();
    let taken = client.take();
    assert_eq!(bodies(&taken), ["a", "b", "c", "d", "e"]);
    assert!(taken.iter().any(|delivery| delivery.consumer != taken[0].consumer));
}

#[test]
fn remote_consumer_receives_assigned_messages_before_cancel_ok() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let (mut client, mut publisher) = (cluster.client(2), cluster.client(1));
    let spec = client.spec(0);
    let id = client.consume(queue, spec);
    cluster.flow();
    client.answer();
    publisher.publish(queue, &["a", "b"]);
    client.cancel(queue, id);
    assert!(!client.has_response());
    cluster.flow();
    let Answer::Cancelled(last) = client.answer() else { panic!("not cancelled") };
    assert_eq!(bodies(&last), ["a", "b"]);
    client.settle(queue, &last[0], Settlement::Ack);
    cluster.flow();
    assert_eq!(counts(&mut publisher, &cluster, queue), Counts { ready: 0, consumers: 0 });
}

#[test]
fn next_single_active_consumer_does_not_wait_for_remote_acks() {
    let cluster = Cluster::new(2);
    let mut declare = durable("q");
    declare.arguments.insert("x-single-active-consumer", true);
    let declared = cluster.propose(1, Command::DeclareQueue(declare));
    let Outcome::QueueDeclared { queue, .. } = declared else { panic!("{declared:?}") };
    let queue = queue.id;
    let (mut active, mut next) = (cluster.client(2), cluster.client(1));
    let spec = active.spec(1);
    let id = active.consume(queue, spec);
    cluster.flow();
    let spec = next.spec(1);
    next.consume(queue, spec);
    active.publish(queue, &["a", "b"]);
    cluster.flow();
    assert_eq!((bodies(&active.take()), next.take().len()), (vec!["a".to_owned()], 0));
    active.cancel(queue, id);
    cluster.flow();
    assert_eq!(bodies(&next.take()), ["b"]);
}

#[test]
fn get_purge_and_delete_reach_the_leader() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    client.publish(queue, &["a", "b", "c"]);
    client.call(Call::Get { queue, no_ack: false });
    cluster.flow();
    let Answer::Got(Ok(Some((delivery, 2)))) = client.answer() else {
        panic!("expected a message")
    };
    assert_eq!(bodies(std::slice::from_ref(&delivery)), ["a"]);
    client.settle(queue, &delivery, Settlement::Requeue);
    client.call(Call::Get { queue, no_ack: true });
    cluster.flow();
    let Answer::Got(Ok(Some((delivery, 2)))) = client.answer() else {
        panic!("expected a message")
    };
    assert!(delivery.redelivered);
    client.call(Call::Purge { queue });
    cluster.flow();
    assert!(matches!(client.answer(), Answer::Purged(Ok(2))));

    client.publish(queue, &["d"]);
    let meta = cluster.node(2).state().queue_meta(queue).unwrap();
    let delete = |if_empty| Call::DeleteQueue { queue: meta.clone(), if_unused: false, if_empty };
    client.call(delete(true));
    cluster.flow();
    assert!(matches!(client.answer(), Answer::Deleted(Err(BrokerError::NotEmpty(_)))));
    client.call(delete(false));
    cluster.flow();
    assert!(matches!(client.answer(), Answer::Deleted(Ok(1))));
    assert!(cluster.node(1).state().queue_meta(queue).is_none());
}

#[test]
fn redeclare_of_remote_queue_returns_its_counts() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    client.publish(queue, &["a"]);
    client.call(Call::DeclareQueue(durable("q")));
    cluster.flow();
    let Answer::Declared(Ok(declared)) = client.answer() else { panic!("not declared") };
    assert_eq!((declared.queue.id, declared.ready), (queue, 1));
}

#[test]
fn requests_are_resent_once_the_leader_applies_the_declare() {
    let cluster = Cluster::new(2);
    let declare = MetadataEntry::Topology(Command::DeclareQueue(durable("q")));
    let applies = |n| cluster.node(n).apply(&declare, NodeId(1), NOW);
    let Applied::Topology(settled) = applies(2) else { panic!("expected a topology result") };
    let Ok(Outcome::QueueDeclared { queue, .. }) = settled.outcome else { panic!("not declared") };
    let mut client = cluster.client(2);
    let spec = client.spec(0);
    client.consume(queue.id, spec);
    client.publish(queue.id, &["a"]);
    cluster.flow();
    client.look();
    assert!(client.settled.is_empty() && !client.has_response());
    applies(1);
    cluster.flow();
    client.look();
    assert_eq!(client.accepted(), [1]);
    assert_eq!(bodies(&client.take()), ["a"]);
}

#[test]
fn publishes_lost_with_a_connection_are_resent_and_enqueued_once() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    client.publish(queue, &["a"]);
    cluster.flow();
    client.publish(queue, &["b"]);
    cluster.cut(1, 2);
    client.publish(queue, &["c"]);
    cluster.heal_between(1, 2);
    client.publish(queue, &["d"]);
    cluster.flow();
    // The confirm is lost.
    client.publish(queue, &["e"]);
    for (to, frame) in cluster.node(2).take_frames(std::task::Waker::noop()) {
        cluster.node(to.0).receive_frame(NodeId(2), frame, NOW);
    }
    cluster.cut(1, 2);
    cluster.heal_between(1, 2);
    cluster.flow();
    client.look();
    assert_eq!(client.accepted(), [1, 2, 3, 4, 5]);
    let spec = client.spec(0);
    client.consume(queue, spec);
    cluster.flow();
    assert_eq!(bodies(&client.take()), ["a", "b", "c", "d", "e"]);
}

#[test]
fn consumer_resumes_after_connection_reset_with_buffered_ack() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    let spec = client.spec(1);
    client.consume(queue, spec);
    client.publish(queue, &["a", "b"]);
    cluster.flow();
    let first = client.take();
    assert_eq!(bodies(&first), ["a"]);
    cluster.cut(1, 2);
    client.settle(queue, &first[0], Settlement::Ack);
    cluster.heal_between(1, 2);
    cluster.flow();
    // The ack arrived before the requeue timeout, so the next message is a first delivery.
    let taken = client.take();
    assert_eq!(bodies(&taken), ["b"]);
    assert!(!taken[0].redelivered && client.cancelled.is_empty());
}

#[test]
fn disconnect_leaves_the_proxy_idle() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let (mut one, mut other) = (cluster.client(2), cluster.client(2));
    one.publish(queue, &["a"]);
    let spec = one.spec(1);
    one.consume(queue, spec);
    one.leave();
    cluster.flow();
    assert_eq!(counts(&mut other, &cluster, queue), Counts { ready: 1, consumers: 0 });
    let proxy = cluster.node(2).proxies().get(queue).unwrap();
    assert!(proxy.state.lock().is_idle());
}

#[test]
fn leaderless_queue_fails_requests_and_retains_publishes() {
    let cluster = Cluster::new(3);
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    let spec = client.spec(0);
    let id = client.consume(queue, spec);
    client.call(Call::Get { queue, no_ack: false });
    cluster.lose(1);
    assert_eq!(cluster.node(2).leader_of(queue), Leads::Nobody);
    client.publish(queue, &["a"]);
    let Answer::Got(Err(error)) = client.answer() else { panic!("expected an error") };
    assert_eq!(
        error.explain(),
        "home node 'rabbit@0' of durable queue 'q' in vhost '/' is down or inaccessible"
    );
    assert!(matches!(client.answer(), Answer::Consuming(Err(_))));
    client.call(Call::Counts { queue });
    assert!(matches!(client.answer(), Answer::Counts(Err(_))));
    assert!(client.settled.is_empty() && client.cancelled.is_empty(), "{id:?}");
}

#[test]
fn request_to_unreachable_leader_fails_after_a_minute() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let (mut client, node) = (cluster.client(2), cluster.node(2));
    cluster.cut(1, 2);
    client.call(Call::Purge { queue });
    for waited in [0, 59_999] {
        node.origin().failover().apply_timeouts(NOW.plus(waited));
    }
    assert!(!client.has_response());
    node.origin().failover().apply_timeouts(NOW.plus(60_000));
    assert!(matches!(client.answer(), Answer::Purged(Err(BrokerError::HomeNodeDown { .. }))));
}

#[test]
fn resource_alarm_propagates_to_connected_nodes() {
    let cluster = Cluster::new(2);
    let reason = |n| cluster.node(n).alarms().reason();
    cluster.node(1).set_alarm(Some("low on disk".into()));
    cluster.flow();
    assert_eq!(reason(2).as_deref(), Some("low on disk"));
    cluster.cut(1, 2);
    assert_eq!(reason(2), None);
    cluster.heal_between(1, 2);
    cluster.flow();
    assert!(reason(2).is_some());
    cluster.node(1).set_alarm(None);
    cluster.flow();
    assert_eq!(reason(2), None);
}

#[test]
fn failover_moves_unconfirmed_publishes_and_consumers() {
    let cluster = Cluster::new(3);
    cluster.mirror_all();
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    let spec = client.spec(0);
    client.consume(queue, spec);
    cluster.flow();
    assert!(client.has_response());
    client.answer();
    client.publish(queue, &["a", "b"]);
    // The publishes are lost with the leader.
    cluster.lose(1);
    let leader = match cluster.node(2).leader_of(queue) {
        Leads::Here => 2,
        Leads::There(node) => node.0,
        Leads::Nobody => panic!("queue has no leader"),
    };
    client.publish(queue, &["c"]);
    cluster.flow();
    client.look();
    assert_eq!(client.accepted(), [1, 2, 3]);
    assert_eq!(bodies(&client.take()), ["a", "b", "c"]);
    assert!(client.cancelled.is_empty());
    let mut other = cluster.client(leader);
    assert_eq!(counts(&mut other, &cluster, queue), Counts { ready: 0, consumers: 1 });
}

/// Returns a client of node 2 with a blocked `basic.get`: that node is the new leader of `q`, and
/// the old leader's lease has not expired.
fn client_with_blocked_get(cluster: &Cluster) -> Client {
    cluster.mirror_all();
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    client.publish(queue, &["a"]);
    cluster.flow();
    cluster.cut(1, 2);
    cluster.cut(1, 3);
    let fence =
        ClusterCommand::Fence { node: NodeId(1), incarnation: Incarnation(1), lease_over: false };
    cluster.node(2).propose_cluster_command(
        fence,
        NOW,
        Box::new(|decided| assert!(decided.is_ok())),
    );
    cluster.flow();
    client.call(Call::Get { queue, no_ack: true });
    cluster.flow();
    assert!(!client.has_response());
    client
}

#[test]
fn get_waits_until_the_new_leader_may_deliver() {
    let cluster = Cluster::new(3);
    let mut client = client_with_blocked_get(&cluster);
    for node in [2, 3] {
        cluster.node(node).tick(NOW.plus(2 * LEASE_MS));
    }
    cluster.flow();
    assert!(matches!(client.answer(), Answer::Got(Ok(_))));
}

#[test]
fn blocked_get_completes_when_its_queue_is_deleted() {
    let cluster = Cluster::new(3);
    let mut client = client_with_blocked_get(&cluster);
    cluster.propose(2, Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None });
    assert!(matches!(client.answer(), Answer::Got(Ok(None))));
}

#[test]
fn requests_complete_for_a_queue_deleted_after_lookup() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    cluster.propose(1, Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None });
    let spec = client.spec(0);
    let id = client.consume(queue, spec);
    assert!(matches!(client.answer(), Answer::Consuming(Ok(()))));
    assert_eq!(client.cancelled, [id]);
    client.call(Call::Purge { queue });
    assert!(matches!(client.answer(), Answer::Purged(Ok(0))));
    assert!(cluster.node(2).proxies().get(queue).is_none());
}

#[test]
fn cancel_on_ha_failover_cancels_the_consumer() {
    let cluster = Cluster::new(3);
    cluster.mirror_all();
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    let mut spec = client.spec(0);
    spec.arguments.insert("x-cancel-on-ha-failover", true);
    let id = client.consume(queue, spec);
    cluster.flow();
    cluster.lose(1);
    cluster.flow();
    client.look();
    assert_eq!(client.cancelled, [id]);
}
