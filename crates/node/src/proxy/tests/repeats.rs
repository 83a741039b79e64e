//! Tests that a request which its origin repeats takes effect once.

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::metadata::{ClusterCommand, FeatureLevel};
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::view::DeleteConditions;
use leveret_engine::{BrokerError, Delivery, QueueId};
use leveret_frontend::Answer;
use leveret_frontend::contract::Call;

use crate::testing::{Client, Cluster, NOW, bodies};

/// Returns two nodes, and a queue on node 1 with the messages `a` and `b`.
fn cluster() -> (Cluster, QueueId) {
    let cluster = Cluster::new(2);
    let members = cluster.node(1).with_metadata(|metadata| metadata.incarnations());
    cluster.flow();
    cluster.decide(ClusterCommand::RaiseFeatureLevel { level: FeatureLevel::V1, members });
    let queue = cluster.declare(1, "q");
    cluster.client(1).publish(queue, &["a", "b"]);
    cluster.flow();
    (cluster, queue)
}

/// Makes node 2 send its open requests again, while the responses are on their way.
fn repeat_requests(cluster: &Cluster, queue: QueueId) {
    cluster.node(2).receive_frame(NodeId(1), Frame::Tell(ProxyEvent::Leads { queue }), NOW);
    cluster.flow_from(2);
    cluster.flow();
}

fn fetched(client: &mut Client) -> (String, bool) {
    let Answer::Got(Ok(Some((delivery, _)))) = client.answer() else { panic!("no message") };
    let Delivery { redelivered, .. } = delivery;
    (bodies(&[delivery]).remove(0), redelivered)
}

#[test]
fn a_repeated_get_takes_no_second_message() {
    let (cluster, queue) = cluster();
    let mut client = cluster.client(2);
    client.call(Call::Get { queue, no_ack: false });
    cluster.flow_from(2);
    repeat_requests(&cluster, queue);
    assert_eq!(fetched(&mut client), ("a".to_owned(), false));
    client.call(Call::Get { queue, no_ack: false });
    cluster.flow();
    assert_eq!(fetched(&mut client), ("b".to_owned(), false));
}

#[test]
fn a_get_whose_response_was_lost_returns_the_same_message() {
    let (cluster, queue) = cluster();
    let mut client = cluster.client(2);
    client.call(Call::Get { queue, no_ack: false });
    cluster.flow_from(2);
    cluster.cut(1, 2);
    cluster.heal_between(1, 2);
    cluster.flow();
    assert_eq!(fetched(&mut client), ("a".to_owned(), true));
}

#[test]
fn a_refused_conditional_delete_stays_refused() {
    let (cluster, queue) = cluster();
    let (mut client, meta) = (cluster.client(2), cluster.node(2).find_queue("/", "q").unwrap());
    client.call(Call::DeleteQueue { queue: meta, if_unused: false, if_empty: true });
    cluster.flow_from(2);
    cluster.client(1).call(Call::Purge { queue });
    repeat_requests(&cluster, queue);
    assert!(matches!(client.answer(), Answer::Deleted(Err(_))));
    assert!(cluster.node(1).find_queue("/", "q").is_ok());
}

#[test]
fn a_decided_deletion_refuses_only_new_consumers() {
    let (cluster, queue) = cluster();
    let mut client = cluster.client(2);
    let spec = client.spec(0);
    client.consume(queue, spec);
    cluster.flow();
    assert_eq!(bodies(&client.take()), ["a", "b"]);
    let meta = cluster.node(1).find_queue("/", "q").unwrap();
    cluster.node(1).decide_delete_if(&meta, DeleteConditions { if_unused: false, if_empty: true });
    repeat_requests(&cluster, queue);

    let mut late = cluster.client(2);
    let spec = late.spec(0);
    late.consume(queue, spec);
    cluster.flow();
    assert!(matches!(late.answer(), Answer::Consuming(Err(BrokerError::NotFound(_)))));

    cluster.node(1).abort_deletion(queue, NOW);
    cluster.client(1).publish(queue, &["c"]);
    cluster.flow();
    assert_eq!(bodies(&client.take()), ["c"]);
    assert!(client.cancelled.is_empty());
}

#[test]
fn concurrent_purges_of_one_node_keep_their_counts() {
    let (cluster, queue) = cluster();
    let mut clients = [cluster.client(2), cluster.client(2)];
    clients.iter_mut().for_each(|client| client.call(Call::Purge { queue }));
    cluster.flow_from(2);
    cluster.cut(1, 2);
    cluster.heal_between(1, 2);
    cluster.flow();
    assert!(matches!(clients[0].answer(), Answer::Purged(Ok(2))));
    assert!(matches!(clients[1].answer(), Answer::Purged(Ok(0))));
}

/// Resets the connection from node 2 to node 1, and delivers the frames of node 2 before those that
/// node 1 has sent earlier.
fn reset_connection_to_leader(cluster: &Cluster) {
    cluster.node(2).peer_down(NodeId(1), NOW);
    cluster.node(1).peer_silent(NodeId(2), NOW);
    cluster.node(2).peer_up(NodeId(1), Incarnation(1), NOW);
    cluster.flow_from(2);
    cluster.flow();
}

#[test]
fn deliveries_that_cross_a_resume_reach_the_client_once() {
    let (cluster, queue) = cluster();
    let mut client = cluster.client(2);
    let spec = client.spec(0);
    client.consume(queue, spec);
    cluster.flow();
    assert_eq!(bodies(&client.take()), ["a", "b"]);
    cluster.client(1).publish(queue, &["c"]);
    reset_connection_to_leader(&cluster);
    assert_eq!(bodies(&client.take()), ["c"]);
}

#[test]
fn deliveries_between_two_responses_to_a_consume_reach_the_client_once() {
    let (cluster, queue) = cluster();
    let mut client = cluster.client(2);
    let spec = client.spec(0);
    client.consume(queue, spec);
    cluster.flow_from(2);
    repeat_requests(&cluster, queue);
    assert!(matches!(client.answer(), Answer::Consuming(Ok(()))));
    assert_eq!(bodies(&client.take()), ["a", "b"]);
}

#[test]
fn a_fetched_message_that_crosses_a_roster_stays_with_its_client() {
    let (cluster, queue) = cluster();
    let mut client = cluster.client(2);
    client.call(Call::Get { queue, no_ack: false });
    cluster.flow_from(2);
    reset_connection_to_leader(&cluster);
    assert_eq!(fetched(&mut client), ("a".to_owned(), false));
    client.call(Call::Get { queue, no_ack: false });
    cluster.flow();
    assert_eq!(fetched(&mut client), ("b".to_owned(), false));
}
