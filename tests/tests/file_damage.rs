//! Damages each kind of file of a stopped node in each way, and runs the commands that its errors
//! name. The node must run in the end, with every message that the damage has not touched.
//!
//! `LEVERET_DAMAGE` limits the long runs to the cases whose name contains its value.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod fault;
mod messages;
mod operator;

use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use leveret_tests::node::{Node, SECRET, cluster_with};
use leveret_tests::{Broker, Folder, Management, Options, TIMEOUT, eventually, free_address};
use rustix::process::Signal;

use self::fault::{FAULTS, Fault, copy_directory, files_in, kind_of};
use self::messages::{Messages, REPLICATED};
use self::operator::Operator;

/// Small buffers, so that a few messages reach every kind of file.
const SMALL_BUFFERS: (&str, &str) = ("LEVERET_FAILPOINT", "window:262144,buffers:262144");

/// The kinds of file that every data directory of these tests must have.
const KINDS: [&str; 21] = [
    "delivered.json",
    "history/log",
    "leveret.lock",
    "messages/FORMAT",
    "messages/db/CURRENT",
    "messages/db/IDENTITY",
    "messages/db/MANIFEST-N",
    "messages/db/N.blob",
    "messages/db/N.chunks",
    "messages/db/N.commits",
    "messages/db/N.log",
    "messages/db/N.sst",
    "messages/db/OPTIONS-N",
    "messages/durable",
    "messages/lock",
    "meta/CURRENT",
    "meta/MANIFEST-N",
    "meta/N.log",
    "meta/N.sst",
    "meta/durable",
    "reserve",
];

#[test]
fn each_kind_of_file_of_a_standalone_broker_in_one_way() {
    let Some(standalone) = Standalone::new() else { return };
    let files = largest_of_each_kind(&standalone.original.data()).into_values();
    standalone.run(files.zip(FAULTS.into_iter().cycle()).collect());
}

#[test]
fn every_file_of_a_standalone_broker_in_every_way() {
    let Some(standalone) = Standalone::new() else { return };
    let mut files = files_in(&standalone.original.data());
    files.extend(["meta", "messages", "messages/db"].map(PathBuf::from));
    standalone.run(in_every_way(files));
}

#[test]
fn member_with_damaged_metadata_or_identity_keeps_its_unmirrored_queues() {
    let Some(mut member) = Member::new() else { return };
    member.run("meta/N.sst", Fault::Delete);
    member.run("cluster.json", Fault::Flip);
}

#[test]
fn every_file_of_a_member_in_every_way() {
    let Some(mut member) = Member::new() else { return };
    let kinds = KINDS.into_iter().chain(["cluster.json", "messages/cluster.json", "meta"]);
    for (kind, fault) in in_every_way(kinds.map(PathBuf::from).collect()) {
        member.run(kind.to_str().unwrap(), fault);
    }
}

#[test]
fn only_node_of_a_cluster_that_loses_its_metadata_keeps_its_messages() {
    let Some(mut node) = Node::new(1, SECRET) else { return };
    node.cluster_ok(&["init"]);
    let mut operator = operator_of(&mut node);
    let mut messages = Messages::default();
    let broker = operator.start();
    messages.fill(&broker, &operator);
    stop(broker);
    let broker = recover(&mut operator, &messages, Path::new("meta"), Fault::Delete);
    assert!(operator.was_told_to_run(&["cluster", "init"]));
    node.cluster_ok(&["init"]);
    assert_eq!(node.leader(1), 1);
    broker.kill();
}

fn in_every_way(files: Vec<PathBuf>) -> Vec<(PathBuf, Fault)> {
    let wanted = std::env::var("LEVERET_DAMAGE").unwrap_or_default();
    let cases = files.into_iter().flat_map(|file| FAULTS.map(|fault| (file.clone(), fault)));
    let is_directory =
        |file: &Path| ["meta", "messages", "db"].iter().any(|end| file.ends_with(end));
    cases
        .filter(|(file, fault)| *fault == Fault::Delete || !is_directory(file))
        .filter(|(file, fault)| case_name(file, *fault).contains(&wanted))
        .collect()
}

fn case_name(file: &Path, fault: Fault) -> String {
    format!("{} {fault:?}", file.display())
}

fn largest_of_each_kind(data: &Path) -> BTreeMap<String, PathBuf> {
    let mut files = files_in(data);
    files.sort_by_key(|file| data.join(file).metadata().unwrap().len());
    files.into_iter().map(|file| (kind_of(&file), file)).collect()
}

fn stop(broker: Broker) {
    broker.signal(Signal::TERM);
    let (status, log) = broker.wait();
    assert!(status.success(), "{log}");
}

/// Damages a file, follows the advice until the broker runs, and checks its messages.
fn recover(operator: &mut Operator, messages: &Messages, file: &Path, fault: Fault) -> Broker {
    eprintln!("case: {}", case_name(file, fault));
    let damage = fault.apply(&operator.data.join(file));
    let touched = messages.touched_by(&damage);
    operator.use_disk(damage.environment());
    if fault == Fault::Unreadable && !touched.is_empty() {
        // A start reads no chunks, so only a check is sure to find the sector.
        operator.check_and_follow_advice();
    }
    let broker = operator.start();
    operator.finish_recovery(&broker);
    messages.verify(&broker, &touched, operator.has_reported_losses());
    broker
}

/// A standalone broker's data directory, which each case copies.
struct Standalone {
    original: Folder,
    messages: Messages,
    options: Options,
}

impl Standalone {
    fn new() -> Option<Self> {
        if !Broker::may_start() {
            return None;
        }
        let original = Folder::new("undamaged");
        let address = free_address().to_string();
        let options = Options::default()
            .set(SMALL_BUFFERS.0, SMALL_BUFFERS.1)
            .set("LEVERET_CLUSTER_LISTEN", &address)
            .set("LEVERET_CLUSTER_SECRET", SECRET);
        let mut operator = Operator::new(original.data(), options.clone());
        let mut messages = Messages::default();
        let broker = operator.start();
        messages.fill(&broker, &operator);
        store_deduplication_key(&Management(broker.management()));
        stop(broker);
        fs::write(original.data().join("cluster.former"), address).unwrap();
        Some(Self { original, messages, options })
    }

    fn run(&self, cases: Vec<(PathBuf, Fault)>) {
        let mut failed = Vec::new();
        for (file, fault) in cases {
            let folder = Folder::new("damaged");
            copy_directory(&self.original.data(), &folder.data());
            let mut operator = Operator::new(folder.data(), self.options.clone());
            let case = || recover(&mut operator, &self.messages, &file, fault).kill();
            if catch_unwind(AssertUnwindSafe(case)).is_err() {
                failed.push(case_name(&file, fault));
            }
        }
        assert!(failed.is_empty(), "{failed:#?}");
        // This comes last, because a release build ignores the small buffers and has fewer kinds.
        let kinds = largest_of_each_kind(&self.original.data());
        for kind in KINDS.into_iter().chain(["deduplication/N.new"]) {
            assert!(kinds.contains_key(kind), "no {kind} among {kinds:?}");
        }
    }
}

fn store_deduplication_key(http: &Management) {
    let exchange = r#"{"type": "x-message-deduplication", "durable": true,
        "arguments": {"x-cache-size": 10, "x-cache-persistence": "disk"}}"#;
    let message = r#"{"routing_key": "", "payload": "", "payload_encoding": "string",
        "properties": {"headers": {"x-deduplication-header": "key"}}}"#;
    for (verb, path, body) in [
        ("PUT", "/api/exchanges/%2f/once", exchange),
        ("PUT", "/api/queues/%2f/once", r#"{"durable": true}"#),
        ("POST", "/api/bindings/%2f/e/once/q/once", "{}"),
        ("POST", "/api/exchanges/%2f/once/publish", message),
    ] {
        let (status, answer) = http.request(verb, path, body);
        assert!(status < 300, "{path}: {answer}");
    }
}

/// The third node of a cluster that keeps running. Each case starts where the last one ended.
struct Member {
    broker: Option<Broker>,
    operator: Operator,
    messages: Messages,
    nodes: Vec<Node>,
}

impl Member {
    fn new() -> Option<Self> {
        let mut nodes = cluster_with(&[(SMALL_BUFFERS.0, SMALL_BUFFERS.1.to_owned())])?;
        let mut operator = operator_of(&mut nodes[2]);
        let broker = Some(operator.start());
        Some(Self { broker, operator, messages: Messages::with_replicated_queue(), nodes })
    }

    fn run(&mut self, kind: &str, fault: Fault) {
        let broker = self.broker.take().unwrap();
        self.messages.fill(&broker, &self.operator);
        stop(broker);
        let file = largest_of_each_kind(&self.operator.data).remove(kind);
        let file = file.unwrap_or_else(|| kind.into());
        let broker = recover(&mut self.operator, &self.messages, &file, fault);
        assert_eq!(self.nodes[2].status()["node"], 3, "the node keeps its identity");
        // The next case needs a complete replica, and it leads then.
        eventually("the node's replica is in sync", TIMEOUT, || {
            let moved = self.nodes[0].ctl(&["transfer_queue_leader", REPLICATED, "rabbit@n3"]);
            moved.status.success().then_some(())
        });
        self.operator.forget_case();
        self.broker = Some(broker);
    }
}

/// Stops a node, and returns an operator who starts it with the same settings.
fn operator_of(node: &mut Node) -> Operator {
    node.broker().signal(Signal::TERM);
    node.wait_for_exit(0);
    let options = Options { node_name: Some(node.name()), ..Options::default() }
        .set(SMALL_BUFFERS.0, SMALL_BUFFERS.1)
        .set("LEVERET_CLUSTER_LISTEN", node.address.to_string())
        .set("LEVERET_CLUSTER_SECRET", SECRET);
    Operator::new(node.data(), options)
}
