//! Tests cluster membership and Raft metadata replication, including node failures.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use leveret_codec::PropertiesWriter;
use leveret_codec::amqp::queue;
use leveret_tests::node::{Node, SECRET, cluster};
use leveret_tests::{Client, Outgoing, Stopwatch, TIMEOUT, eventually, mirrored};
use rustix::process::Signal;

#[test]
fn declarations_reach_all_nodes_across_a_raft_leader_failure() {
    let Some(mut nodes) = cluster() else { return };
    nodes.iter().for_each(|node| node.wait_for_queue("before"));
    for (n, node) in nodes.iter().enumerate() {
        let name = format!("of-{n}");
        node.declare(&name);
        nodes.iter().for_each(|node| node.wait_for_queue(&name));
    }
    let leads = nodes[0].leader(3);
    let killed = nodes.iter().position(|node| node.number == leads).unwrap();
    nodes[killed].kill();
    let others: Vec<_> = nodes.iter().filter(|node| node.number != leads).collect();
    others[0].declare("after");
    others[1].wait_for_queue("after");
    // The killed node is reported as down, and a running node cannot be forgotten by mistake.
    eventually("the dead node is noticed", TIMEOUT, || {
        let status = others[0].status();
        let nodes = status["nodes"].as_array().unwrap();
        nodes.iter().any(|node| node["state"] == "down").then_some(())
    });
    let refused = others[0].cluster_err(&["forget", &others[1].name()]);
    assert!(refused.contains("' is up; stop it"), "{refused}");
    nodes[killed].start().unwrap();
    nodes[killed].wait_for_queue("after");
    nodes[killed].declare("back");
    nodes.iter().for_each(|node| node.wait_for_queue("back"));
}

#[test]
fn queue_exists_on_all_nodes_after_declare_ok() {
    let Some(nodes) = cluster() else { return };
    let mut clients: Vec<_> = nodes.iter().map(|node| Client::connect(node.broker())).collect();
    for n in 0..30 {
        let queue = format!("everywhere-{n}");
        let durable =
            queue::Declare { queue: (*queue).into(), durable: true, ..Default::default() };
        clients[n % 3].call(1, durable);
        for client in &mut clients {
            // A node that lacks the queue would refuse with 404.
            let queue = (*queue).into();
            client.call(1, queue::Declare { queue, passive: true, ..Default::default() });
        }
    }
}

#[test]
fn all_nodes_report_the_same_identity_and_count_non_durable_queues() {
    let Some(nodes) = cluster() else { return };
    let identities = nodes.iter().map(|node| {
        let metrics = leveret_tests::series::metrics(node.broker(), "/metrics");
        let line = metrics.lines().find(|line| line.starts_with("rabbitmq_identity_info")).unwrap();
        line.split_once(',').unwrap().1.to_owned()
    });
    let identities: Vec<_> = identities.collect();
    let id = nodes[0].status()["cluster"].as_str().unwrap().to_owned();
    assert!(identities[0].contains(&id) && identities[0].contains(&nodes[0].name()));
    assert!(identities.iter().all(|it| *it == identities[0]), "{identities:?}");

    let mut client = Client::connect(nodes[2].broker());
    client.call(1, queue::Declare { queue: "non-durable".into(), ..Default::default() });
    eventually("every node counts the queue", TIMEOUT, || {
        nodes.iter().all(|node| node.status()["nodes"][2]["leads"] == 1).then_some(())
    });
}

#[test]
fn node_without_a_majority_disconnects_its_clients() {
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
fn invalid_joins_are_refused_with_a_reason() {
    let (Some(first), Some(second)) = (Node::new(1, SECRET), Node::new(2, SECRET)) else { return };
    let seed = first.address.to_string();
    let refused = second.cluster_err(&["join", &seed]);
    assert!(refused.contains("belongs to no cluster"), "{refused}");
    assert!(refused.contains("`leveret cluster init`"), "{refused}");
    first.cluster_ok(&["init"]);
    let refused = first.cluster_err(&["init"]);
    assert!(refused.contains("already"), "{refused}");
    second.declare("mine");
    let refused = second.cluster_err(&["join", &seed]);
    assert!(refused.contains("1 durable queues"), "{refused}");
    let outsider = Node::new(3, "what nobody else knows").unwrap();
    let refused = outsider.cluster_err(&["join", &seed]);
    assert!(refused.contains("cluster.secret"), "{refused}");
    // A second node with the same name.
    let twin = Node::new(1, SECRET).unwrap();
    let refused = twin.cluster_err(&["join", &seed]);
    assert!(refused.contains("is in the cluster already"), "{refused}");
}

#[test]
fn standalone_broker_with_a_cluster_listener_keeps_its_clients() {
    let Some(node) = Node::new(1, SECRET) else { return };
    let mut client = Client::connect(node.broker());
    // A member without a majority has closed its clients by then.
    leveret_tests::pause(std::time::Duration::from_secs(13));
    client.declare(1, "later");
    assert_eq!(client.counts(1, "later").0, 0);
}

#[test]
fn http_change_that_is_given_up_on_a_paused_node_undoes_no_later_one() {
    const PATH: &str = "/api/policies/%2F/p";
    let policy = |n: u32| format!(r#"{{"pattern": "q", "definition": {{"max-length": {n}}}}}"#);
    let Some(nodes) = cluster() else { return };
    let leader = nodes[0].leader(3);
    let paused = nodes.iter().find(|node| node.number != leader).unwrap();
    let other = nodes.iter().find(|node| node.number == leader).unwrap();
    paused.broker().signal(Signal::STOP);
    for (method, body) in [("PUT", policy(1)), ("DELETE", String::new())] {
        let mut socket = TcpStream::connect(paused.broker().management()).unwrap();
        let login = "Authorization: Basic Z3Vlc3Q6Z3Vlc3Q=";
        let length = format!("Content-Length: {}", body.len());
        write!(socket, "{method} {PATH} HTTP/1.1\r\n{login}\r\n{length}\r\n\r\n{body}").unwrap();
    }
    // It waits for the end of the paused node's lease.
    assert_eq!(other.http().request("PUT", PATH, &policy(1000)).0, 201);
    paused.broker().signal(Signal::CONT);
    eventually("the node serves again", TIMEOUT, || {
        let (status, _) = paused.http().request("GET", "/api/health/checks/is-in-service", "");
        (status == 200).then_some(())
    });
    paused.declare("after");
    assert_eq!(paused.http().get(PATH)["definition"]["max-length"], 1000);
}

#[test]
fn node_that_leaves_becomes_standalone_and_empty() {
    let Some(nodes) = cluster() else { return };
    nodes[2].cluster_ok(&["leave"]);
    let status = nodes[0].status();
    assert_eq!(status["nodes"].as_array().unwrap().len(), 2, "{status}");
    assert!(nodes[2].status()["cluster"].is_null());
    let there = nodes[2].http().request("GET", "/api/queues/%2f/before", "").0;
    assert_eq!(there, 404);
    nodes[1].declare("without");
    nodes[0].wait_for_queue("without");
}

#[test]
fn node_that_has_left_refuses_clients_until_it_is_revived_or_joins() {
    let (Some(first), Some(mut second)) = (Node::new(1, SECRET), Node::new(2, SECRET)) else {
        return;
    };
    let in_service =
        |node: &Node| node.http().request("GET", "/api/health/checks/is-in-service", "");
    let takes_clients = |node: &Node| TcpStream::connect(node.broker().amqp()).is_ok();
    let seed = first.address.to_string();
    first.cluster_ok(&["init"]);
    for remedy in ["leveret ctl revive", "leveret cluster join"] {
        second.cluster_ok(&["join", &seed]);
        second.leader(1);
        second.cluster_ok(&["leave"]);
        second.kill();
        second.start().unwrap();
        let (status, answer) = in_service(&second);
        assert!(status == 503 && answer.to_string().contains(remedy), "{status} {answer}");
        assert!(!takes_clients(&second));
        if remedy.ends_with("revive") {
            assert!(second.ctl(&["revive"]).status.success());
            assert!(takes_clients(&second));
        } else {
            second.cluster_ok(&["join", &seed]);
        }
        second.kill();
        second.start().unwrap();
        eventually("it is in service", TIMEOUT, || (in_service(&second).0 == 200).then_some(()));
        assert!(takes_clients(&second));
    }
}

#[test]
fn broker_with_existing_data_does_not_join_its_seeds() {
    let Some(first) = Node::new(1, SECRET) else { return };
    first.cluster_ok(&["init"]);
    let seeds = [("LEVERET_CLUSTER_SEEDS", first.address.to_string())];
    let mut second = Node::with(2, SECRET, &seeds).unwrap();
    second.leader(1);
    second.cluster_ok(&["leave"]);
    second.declare("mine");
    second.kill();
    second.start().unwrap();
    assert!(second.status()["cluster"].is_null());
    second.wait_for_queue("mine");
}

#[test]
fn only_voter_cannot_leave_while_other_nodes_remain() {
    let (Some(first), Some(second)) = (Node::new(1, SECRET), Node::new(2, SECRET)) else { return };
    first.cluster_ok(&["init"]);
    second.cluster_ok(&["join", &first.address.to_string()]);
    second.leader(1);
    let refused = first.cluster_err(&["leave"]);
    assert!(refused.contains("let a third node join"), "{refused}");
    first.declare("still");
    second.cluster_ok(&["leave"]);
    first.declare("alone");
}

#[test]
fn refused_leader_transfer_names_the_node() {
    let (Some(first), Some(second)) = (Node::new(1, SECRET), Node::new(2, SECRET)) else { return };
    first.cluster_ok(&["init"]);
    second.cluster_ok(&["join", &first.address.to_string()]);
    second.leader(1);
    let refused = first.cluster_err(&["transfer-leader", &second.name()]);
    assert!(refused.contains("node 'rabbit@n2' is not a Raft voter"), "{refused}");
}

#[test]
fn cluster_shrinks_to_one_node_that_keeps_serving() {
    let Some(nodes) = cluster() else { return };
    nodes[2].cluster_ok(&["leave"]);
    nodes[0].cluster_ok(&["transfer-leader", &nodes[1].name()]);
    nodes[1].cluster_ok(&["leave"]);
    assert_eq!(nodes[0].leader(1), 1);
    nodes[0].declare("alone");
}

#[test]
fn removal_that_needs_a_dead_voter_is_refused() {
    let Some(mut nodes) = cluster() else { return };
    nodes[2].kill();
    let refused = nodes[1].cluster_err(&["leave"]);
    assert!(refused.contains("cannot reach rabbit@n3"), "{refused}");
    eventually("the node is forgotten", TIMEOUT, || {
        nodes[0].cluster(&["forget", "rabbit@n3"]).status.success().then_some(())
    });
    nodes[0].declare("two");
    // A node that stops cleanly is recorded as down, so only the missing majority is in the way.
    nodes[1].broker().signal(Signal::TERM);
    nodes[1].wait_for_exit(0);
    let refused = nodes[0].cluster_err(&["forget", "rabbit@n2"]);
    assert!(refused.contains("cannot reach rabbit@n2"), "{refused}");
    nodes[1].start().unwrap();
    nodes[1].declare("both");
    nodes[0].wait_for_queue("both");
}

#[test]
fn raft_leader_transfers_leadership_on_sigterm() {
    let Some(mut nodes) = cluster() else { return };
    let leads = nodes[0].leader(3);
    let leader = nodes.iter().position(|node| node.number == leads).unwrap();
    nodes[leader].broker().signal(Signal::TERM);
    nodes[leader].wait_for_exit(0);
    let next = nodes[(leader + 1) % 3].status()["leader"].as_u64();
    assert!(next.is_some_and(|next| next != u64::from(leads)), "{next:?} leads after {leads}");
}

#[test]
fn node_with_a_rolled_back_data_directory_is_refused_under_any_leader() {
    let Some(mut nodes) = cluster() else { return };
    let leads = nodes[0].leader(3);
    let leader = nodes.iter().position(|node| node.number == leads).unwrap();
    // The first node has the only replica of a queue, so it could not be forgotten.
    let old = if leader == 1 { 2 } else { 1 };
    let other = 3 - leader - old;
    nodes[old].kill();
    let (data, copy) = (nodes[old].data(), nodes[old].data().with_extension("copy"));
    copy_folder(&data, &copy);
    nodes[old].start().unwrap();
    nodes[other].declare("since");
    // The Raft leader records each node's log position every ten seconds.
    let noted = Stopwatch::start();
    eventually("the log position is recorded", TIMEOUT, || {
        (noted.elapsed().as_secs() > 12).then_some(())
    });
    nodes[old].kill();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&copy, &data).unwrap();
    // The leader that knew the node's position is down. The rolled-back node must not form a
    // majority with the third.
    nodes[leader].kill();
    nodes[old].start_expecting_failure("its data directory is an older copy");
    let (status, answer) =
        nodes[other].http().request("PUT", "/api/queues/%2f/alone", r#"{"durable":true}"#);
    assert!(status >= 500, "{status} {answer}");
    nodes[leader].start().unwrap();
    nodes[other].declare("after");
    nodes[leader].wait_for_queue("since");
    // Follow the recovery steps from the error message.
    nodes[old].kill();
    let name = nodes[old].name();
    eventually("the node is marked down", TIMEOUT, || {
        nodes[other].cluster(&["forget", &name]).status.success().then_some(())
    });
    std::fs::remove_dir_all(&data).unwrap();
    nodes[old].start().unwrap();
    nodes[old].cluster_ok(&["join", &nodes[other].address.to_string()]);
    nodes[old].wait_for_queue("after");
}

fn copy_folder(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-r").arg(from).arg(to).status().unwrap();
    assert!(copied.success());
}

#[test]
fn last_surviving_node_runs_standalone_and_initialises_a_new_cluster() {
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
            left.cluster_ok(&["init"]);
        }
    }
    left.declare("again");
}

#[test]
fn copy_of_a_member_serves_alone_only_while_its_cluster_has_no_claim_on_it() {
    let Some(mut nodes) = cluster() else { return };
    let in_service =
        |node: &Node| node.http().request("GET", "/api/health/checks/is-in-service", "");
    nodes[2].kill();
    // A restored backup has the same files.
    std::fs::remove_file(nodes[2].data().join("cluster.json")).unwrap();
    nodes[2].start_expecting_failure("would serve as a second broker");
    nodes[2].wait_for_exit(1);

    nodes[..2].iter_mut().for_each(Node::kill);
    for _ in 0..2 {
        nodes[2].start().unwrap();
        assert_eq!(in_service(&nodes[2]).0, 200);
        nodes[2].kill();
    }
    nodes[2].start().unwrap();
    std::thread::scope(|scope| {
        for node in &mut nodes[..2] {
            scope.spawn(|| node.start().unwrap());
        }
    });
    let answer = eventually("the copy leaves service", TIMEOUT, || {
        Some(in_service(&nodes[2])).filter(|(status, _)| *status == 503)
    });
    assert!(answer.1.to_string().contains("leveret cluster forget rabbit@n3"), "{answer:?}");
    eventually("the member is forgotten", TIMEOUT, || {
        nodes[0].cluster(&["forget", "rabbit@n3"]).status.success().then_some(())
    });
    eventually("the copy serves", TIMEOUT, || (in_service(&nodes[2]).0 == 200).then_some(()));
}
