//! Clients on one node that work with queues of another.

mod backpressure;
mod credit;
mod failover;
mod seeds;
mod support;
mod transient;

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::liveness::LEASE_MS;
use leveret_cluster::metadata::ClusterCommand;
use leveret_cluster::{ApplyResult as Applied, MetadataEntry, StateMachine as _};
use leveret_engine::{BrokerError, Command, Outcome, Settlement};
use leveret_frontend::{Answer, Call, Counts};

use crate::state::Leads;
use support::{Client, Cluster, bodies, durable};

fn counts(client: &mut Client, cluster: &Cluster, queue: leveret_engine::QueueId) -> Counts {
    client.call(Call::Counts { queue });
    cluster.flow();
    match client.answer() {
        Answer::Counts(Ok(Some(counts))) => counts,
        other => panic!("{other:?}"),
    }
}

#[test]
fn what_is_published_on_one_node_is_confirmed_and_consumed_on_others() {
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
fn a_prefetch_limit_holds_on_another_node_and_what_is_not_acked_goes_back() {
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
fn consumers_on_one_channel_are_handed_in_order_what_another_node_has_for_them() {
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
fn what_comes_before_a_consumer_on_another_node_is_cancelled_is_for_that_one() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let (mut client, mut publisher) = (cluster.client(2), cluster.client(1));
    let spec = client.spec(0);
    let id = client.consume(queue, spec);
    cluster.flow();
    client.answer();
    publisher.publish(queue, &["a", "b"]);
    client.cancel(queue, id);
    assert!(!client.has_answer());
    cluster.flow();
    let Answer::Cancelled(last) = client.answer() else { panic!("not cancelled") };
    assert_eq!(bodies(&last), ["a", "b"]);
    client.settle(queue, &last[0], Settlement::Ack);
    cluster.flow();
    assert_eq!(counts(&mut publisher, &cluster, queue), Counts { ready: 0, consumers: 0 });
}

#[test]
fn the_next_single_active_consumer_does_not_wait_for_what_one_that_cancels_on_another_node_has() {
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
    let Answer::Got(Ok(Some((delivery, 2)))) = client.answer() else { panic!("nothing was got") };
    assert_eq!(bodies(std::slice::from_ref(&delivery)), ["a"]);
    client.settle(queue, &delivery, Settlement::Requeue);
    client.call(Call::Get { queue, no_ack: true });
    cluster.flow();
    let Answer::Got(Ok(Some((delivery, 2)))) = client.answer() else { panic!("nothing was got") };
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
fn declaring_a_queue_of_another_node_again_tells_what_is_in_it() {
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
fn a_leader_that_does_not_know_its_queue_yet_is_asked_again_when_it_does() {
    let cluster = Cluster::new(2);
    let declare = MetadataEntry::Topology(Command::DeclareQueue(durable("q")));
    let applies = |n| cluster.node(n).apply(&declare, NodeId(1), support::NOW);
    let Applied::Topology(settled) = applies(2) else { panic!("something else was applied") };
    let Ok(Outcome::QueueDeclared { queue, .. }) = settled.outcome else { panic!("not declared") };
    let mut client = cluster.client(2);
    let spec = client.spec(0);
    client.consume(queue.id, spec);
    client.publish(queue.id, &["a"]);
    cluster.flow();
    client.look();
    assert!(client.settled.is_empty() && !client.has_answer());
    applies(1);
    cluster.flow();
    client.look();
    assert_eq!(client.accepted(), [1]);
    assert_eq!(bodies(&client.take()), ["a"]);
}

#[test]
fn publishes_that_were_lost_with_a_connection_are_sent_again_and_come_once() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    client.publish(queue, &["a"]);
    cluster.flow();
    client.publish(queue, &["b"]);
    cluster.cut(1, 2);
    client.publish(queue, &["c"]);
    cluster.mend(1, 2);
    client.publish(queue, &["d"]);
    cluster.flow();
    // The answer is lost.
    client.publish(queue, &["e"]);
    for (to, frame) in cluster.node(2).take_frames(std::task::Waker::noop()) {
        cluster.node(to.0).receive_frame(NodeId(2), frame, support::NOW);
    }
    cluster.cut(1, 2);
    cluster.mend(1, 2);
    cluster.flow();
    client.look();
    assert_eq!(client.accepted(), [1, 2, 3, 4, 5]);
    let spec = client.spec(0);
    client.consume(queue, spec);
    cluster.flow();
    assert_eq!(bodies(&client.take()), ["a", "b", "c", "d", "e"]);
}

#[test]
fn what_a_lost_node_had_comes_again_and_a_connection_that_comes_back_consumes_on() {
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
    cluster.mend(1, 2);
    cluster.flow();
    // The ack came in time; what follows is a first delivery.
    let taken = client.take();
    assert_eq!(bodies(&taken), ["b"]);
    assert!(!taken[0].redelivered && client.cancelled.is_empty());
}

#[test]
fn a_client_that_goes_leaves_nothing_behind() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let (mut one, mut other) = (cluster.client(2), cluster.client(2));
    one.publish(queue, &["a"]);
    let spec = one.spec(1);
    one.consume(queue, spec);
    one.leave();
    cluster.flow();
    assert_eq!(counts(&mut other, &cluster, queue), Counts { ready: 1, consumers: 0 });
    let far = cluster.node(2).proxies().get(queue).unwrap();
    assert!(far.state.lock().is_idle());
}

#[test]
fn a_queue_that_nobody_leads_is_said_to_be_down_and_keeps_publishes() {
    let cluster = Cluster::new(3);
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    let spec = client.spec(0);
    let id = client.consume(queue, spec);
    client.call(Call::Get { queue, no_ack: false });
    cluster.lose(1);
    assert_eq!(cluster.node(2).leader_of(queue), Leads::Nobody);
    client.publish(queue, &["a"]);
    let Answer::Got(Err(error)) = client.answer() else { panic!("something was got") };
    assert_eq!(
        error.explain(),
        "home node 'rabbit@1' of durable queue 'q' in vhost '/' is down or inaccessible"
    );
    assert!(matches!(client.answer(), Answer::Consuming(Err(_))));
    client.call(Call::Counts { queue });
    assert!(matches!(client.answer(), Answer::Counts(Err(_))));
    assert!(client.settled.is_empty() && client.cancelled.is_empty(), "{id:?}");
}

#[test]
fn a_question_to_a_leader_that_is_not_reached_is_refused_after_a_minute() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let (mut client, node) = (cluster.client(2), cluster.node(2));
    cluster.cut(1, 2);
    client.call(Call::Purge { queue });
    for waited in [0, 59_999] {
        node.origin().failover().apply_timeouts(support::NOW.plus(waited));
    }
    assert!(!client.has_answer());
    node.origin().failover().apply_timeouts(support::NOW.plus(60_000));
    assert!(matches!(client.answer(), Answer::Purged(Err(BrokerError::HomeNodeDown { .. }))));
}

#[test]
fn a_node_that_is_low_on_something_holds_publishers_of_all_nodes_back() {
    let cluster = Cluster::new(2);
    let reason = |n| cluster.node(n).alarms().reason();
    cluster.node(1).set_alarm(Some("low on disk".into()));
    cluster.flow();
    assert_eq!(reason(2).as_deref(), Some("low on disk"));
    cluster.cut(1, 2);
    assert_eq!(reason(2), None);
    cluster.mend(1, 2);
    cluster.flow();
    assert!(reason(2).is_some());
    cluster.node(1).set_alarm(None);
    cluster.flow();
    assert_eq!(reason(2), None);
}

#[test]
fn another_leader_gets_what_was_not_settled_and_the_consumers() {
    let cluster = Cluster::new(3);
    cluster.mirror_all();
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    let spec = client.spec(0);
    client.consume(queue, spec);
    cluster.flow();
    assert!(client.has_answer());
    client.answer();
    client.publish(queue, &["a", "b"]);
    // Lost with the leader.
    cluster.lose(1);
    let leader = match cluster.node(2).leader_of(queue) {
        Leads::Here => 2,
        Leads::There(node) => node.0,
        Leads::Nobody => panic!("nobody leads"),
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

/// A client of node 2 whose `basic.get` waits: that node leads the queue `q` from now on, and the one before may still deliver.
fn client_that_waits(cluster: &Cluster) -> Client {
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
        support::NOW,
        Box::new(|decided| assert!(decided.is_ok())),
    );
    cluster.flow();
    client.call(Call::Get { queue, no_ack: true });
    cluster.flow();
    assert!(!client.has_answer());
    client
}

#[test]
fn a_get_waits_until_the_next_leader_may_hand_something_out() {
    let cluster = Cluster::new(3);
    let mut client = client_that_waits(&cluster);
    for node in [2, 3] {
        cluster.node(node).tick(support::NOW.plus(2 * LEASE_MS));
    }
    cluster.flow();
    assert!(matches!(client.answer(), Answer::Got(Ok(_))));
}

#[test]
fn a_get_that_waits_is_answered_when_its_queue_is_deleted() {
    let cluster = Cluster::new(3);
    let mut client = client_that_waits(&cluster);
    cluster.propose(2, Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None });
    assert!(matches!(client.answer(), Answer::Got(Ok(None))));
}

#[test]
fn nobody_waits_for_a_queue_that_was_deleted_after_it_was_looked_up() {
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
fn a_consumer_that_asked_for_it_is_cancelled_when_the_leader_changes() {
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
