//! Brokers that form a cluster: what is agreed on is on all of them, whichever of them is killed.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::path::Path;
use std::process::Command;

use leveret_codec::PropertiesWriter;
use leveret_codec::amqp::queue;
use leveret_tests::node::{Node, SECRET, cluster};
use leveret_tests::{Client, Outgoing, PATIENCE, Stopwatch, eventually, mirrored};
use rustix::process::Signal;

#[test]
fn what_is_declared_on_one_node_is_on_all_whichever_is_killed() {
    let Some(mut nodes) = cluster() else { return };
    nodes.iter().for_each(|node| node.sees("before"));
    for (n, node) in nodes.iter().enumerate() {
        let name = format!("of-{n}");
        node.declare(&name);
        nodes.iter().for_each(|node| node.sees(&name));
    }
    let leads = nodes[0].leader(3);
    let killed = nodes.iter().position(|node| node.number == leads).unwrap();
    nodes[killed].kill();
    let others: Vec<_> = nodes.iter().filter(|node| node.number != leads).collect();
    others[0].declare("after");
    others[1].sees("after");
    // The one that is down is shown so, and neither the others nor it can be taken for gone by mistake.
    eventually("the dead node is noticed", PATIENCE, || {
        let status = others[0].status();
        let nodes = status["nodes"].as_array().unwrap();
        nodes.iter().any(|node| node["state"] == "down").then_some(())
    });
    let refused = others[0].refuses(&["forget", &others[1].name()]);
    assert!(refused.contains("' is up; stop it"), "{refused}");
    nodes[killed].start().unwrap();
    nodes[killed].sees("after");
    nodes[killed].declare("back");
    nodes.iter().for_each(|node| node.sees("back"));
}

#[test]
fn a_queue_is_known_on_all_nodes_when_its_declare_is_answered() {
    let Some(nodes) = cluster() else { return };
    let mut clients: Vec<_> = nodes.iter().map(|node| Client::connect(node.broker())).collect();
    for n in 0..30 {
        let queue = format!("everywhere-{n}");
        let durable =
            queue::Declare { queue: (*queue).into(), durable: true, ..Default::default() };
        clients[n % 3].call(1, durable);
        for client in &mut clients {
            // It would be refused with 404.
            let queue = (*queue).into();
            client.call(1, queue::Declare { queue, passive: true, ..Default::default() });
        }
    }
}

#[test]
fn a_node_that_does_not_reach_a_majority_sends_its_clients_away() {
    let Some(nodes) = cluster() else { return };
    let mut client = Client::connect(nodes[1].broker());
    for others in [&nodes[0], &nodes[2]] {
        others.broker().signal(Signal::STOP);
    }
    let closed = client.closed();
    assert_eq!(closed.code, 320, "{closed:?}");
    assert!(closed.text.contains("majority"), "{closed:?}");
    for others in [&nodes[0], &nodes[2]] {
        others.broker().signal(Signal::CONT);
    }
    let mut again = Client::connect(nodes[1].broker());
    again.call(1, queue::Declare { queue: "again".into(), durable: true, ..Default::default() });
}

#[test]
fn who_does_not_belong_to_the_cluster_is_told_why() {
    let (Some(first), Some(second)) = (Node::new(1, SECRET), Node::new(2, SECRET)) else { return };
    let seed = first.address.to_string();
    let refused = second.refuses(&["join", &seed]);
    assert!(refused.contains("belongs to no cluster"), "{refused}");
    first.does(&["init"]);
    let refused = first.refuses(&["init"]);
    assert!(refused.contains("already"), "{refused}");
    second.declare("mine");
    let refused = second.refuses(&["join", &seed]);
    assert!(refused.contains("1 durable queues"), "{refused}");
    let stranger = Node::new(3, "what nobody else knows").unwrap();
    let refused = stranger.refuses(&["join", &seed]);
    assert!(refused.contains("cluster.secret"), "{refused}");
    // Another node of the same name.
    let twin = Node::new(1, SECRET).unwrap();
    let refused = twin.refuses(&["join", &seed]);
    assert!(refused.contains("is in the cluster already"), "{refused}");
}

#[test]
fn a_node_that_leaves_is_alone_and_new() {
    let Some(nodes) = cluster() else { return };
    nodes[2].does(&["leave"]);
    let status = nodes[0].status();
    assert_eq!(status["nodes"].as_array().unwrap().len(), 2, "{status}");
    assert!(nodes[2].status()["cluster"].is_null());
    let there = nodes[2].http().request("GET", "/api/queues/%2f/before", "").0;
    assert_eq!(there, 404);
    nodes[1].declare("without");
    nodes[0].sees("without");
}

#[test]
fn a_broker_that_has_run_before_does_not_look_for_a_cluster_by_itself() {
    let Some(first) = Node::new(1, SECRET) else { return };
    first.does(&["init"]);
    let seeds = [("LEVERET_CLUSTER_SEEDS", first.address.to_string())];
    let mut second = Node::with(2, SECRET, &seeds).unwrap();
    second.leader(1);
    second.does(&["leave"]);
    second.declare("mine");
    second.kill();
    second.start().unwrap();
    assert!(second.status()["cluster"].is_null());
    second.sees("mine");
}

#[test]
fn the_only_node_that_votes_does_not_leave_the_others_alone() {
    let (Some(first), Some(second)) = (Node::new(1, SECRET), Node::new(2, SECRET)) else { return };
    first.does(&["init"]);
    second.does(&["join", &first.address.to_string()]);
    second.leader(1);
    let refused = first.refuses(&["leave"]);
    assert!(refused.contains("let a third node join"), "{refused}");
    first.declare("still");
    second.does(&["leave"]);
    first.declare("alone");
}

#[test]
fn a_leader_of_the_agreement_that_is_stopped_hands_it_over_before_it_ends() {
    let Some(mut nodes) = cluster() else { return };
    let leads = nodes[0].leader(3);
    let leader = nodes.iter().position(|node| node.number == leads).unwrap();
    nodes[leader].broker().signal(Signal::TERM);
    nodes[leader].ends(0);
    let next = nodes[(leader + 1) % 3].status()["leader"].as_u64();
    assert!(next.is_some_and(|next| next != u64::from(leads)), "{next:?} leads after {leads}");
}

#[test]
fn a_node_whose_data_directory_is_an_older_copy_is_told_so_whoever_leads() {
    let Some(mut nodes) = cluster() else { return };
    let leads = nodes[0].leader(3);
    let leader = nodes.iter().position(|node| node.number == leads).unwrap();
    // The first one has the only copy of a queue, and could not be forgotten.
    let old = if leader == 1 { 2 } else { 1 };
    let other = 3 - leader - old;
    nodes[old].kill();
    let (data, copy) = (nodes[old].data(), nodes[old].data().with_extension("copy"));
    copy_folder(&data, &copy);
    nodes[old].start().unwrap();
    nodes[other].declare("since");
    // How far each node has the log is noted there every ten seconds.
    let noted = Stopwatch::start();
    eventually("it was noted", PATIENCE, || (noted.elapsed().as_secs() > 12).then_some(()));
    nodes[old].kill();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&copy, &data).unwrap();
    // The one that has talked to it is gone; it must not make a majority with the third.
    nodes[leader].kill();
    nodes[old].starts_in_vain("its data directory is an older copy");
    let (status, answer) =
        nodes[other].http().request("PUT", "/api/queues/%2f/alone", r#"{"durable":true}"#);
    assert!(status >= 500, "{status} {answer}");
    nodes[leader].start().unwrap();
    nodes[other].declare("after");
    nodes[leader].sees("since");
    // What the message says to do.
    nodes[old].kill();
    let name = nodes[old].name();
    eventually("it is taken for dead", PATIENCE, || {
        nodes[other].cluster(&["forget", &name]).status.success().then_some(())
    });
    std::fs::remove_dir_all(&data).unwrap();
    nodes[old].start().unwrap();
    nodes[old].does(&["join", &nodes[other].address.to_string()]);
    nodes[old].sees("after");
}

fn copy_folder(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-r").arg(from).arg(to).status().unwrap();
    assert!(copied.success());
}

#[test]
fn the_last_node_of_a_cluster_that_is_gone_goes_on_alone_and_founds_another() {
    let Some(mut nodes) = cluster() else { return };
    mirrored::declare(&nodes);
    let mut client = Client::connect(nodes[0].broker());
    client.confirms(1);
    let persistent = PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() };
    for n in 0..10 {
        client.publish_confirmed(1, &Outgoing::number(mirrored::QUEUE, n).with(&persistent));
    }
    drop(client);
    nodes.iter_mut().for_each(Node::kill);
    let left = &mut nodes[2];
    std::fs::remove_file(left.data().join("cluster.json")).unwrap();
    left.start().unwrap();
    for _ in 0..2 {
        let mut client = Client::connect(left.broker());
        assert_eq!(client.counts(1, mirrored::QUEUE).0, 10);
        drop(client);
        if left.status()["cluster"].is_null() {
            left.does(&["init"]);
        }
    }
    left.declare("again");
}
