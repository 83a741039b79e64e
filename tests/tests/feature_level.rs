//! Tests the feature level of a standalone broker: when it rises, how it is held, and what happens
//! when the broker enters a cluster.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;

use leveret_tests::codec::PropertiesWriter;
use leveret_tests::node::{Node, SECRET};
use leveret_tests::series::metrics;
use leveret_tests::{
    Broker, Client, FieldTable, Folder, Options, Outgoing, TIMEOUT, eventually, tool, tool_ok,
};
use rustix::process::Signal;
use serde_json::Value;

const HOLD: &str = "LEVERET_CLUSTER_FEATURE_LEVEL_MAX";
const HIGHEST: u64 = 4;
const NO_WAY_BACK: &str = "there is no way back";

fn held(level: u64) -> Options {
    Options::default().set(HOLD, level.to_string())
}

fn start(folder: &Folder, options: Options) -> Option<Broker> {
    folder.broker(options).inspect(Broker::wait_for_banner)
}

/// Starts a standalone broker that can enter a cluster.
fn node(number: u32, level_max: u8) -> Option<Node> {
    let node = Node::with(number, SECRET, &[(HOLD, level_max.to_string())]);
    node.inspect(|node| node.broker().wait_for_banner())
}

fn level(broker: &Broker) -> u64 {
    let status = tool_ok("cluster", &broker.data_dir(), &["status", "--json"]);
    serde_json::from_str::<Value>(&status).unwrap()["feature_level"].as_u64().unwrap()
}

fn wait_for_level(broker: &Broker, expected: u64) {
    eventually("the level rises", TIMEOUT, || (level(broker) == expected).then_some(()));
}

/// Returns the level of a data directory, by starting a broker that may not raise it.
fn stored_level(folder: &Folder) -> u64 {
    let broker = start(folder, held(0)).unwrap();
    let found = level(&broker);
    broker.kill();
    found
}

#[test]
fn a_new_broker_starts_at_the_highest_level_and_shows_it() {
    let folder = Folder::new("level-new");
    let Some(broker) = start(&folder, Options::default()) else { return };
    let status = tool_ok("cluster", &broker.data_dir(), &["status"]);
    assert!(status.contains(&format!("feature level {HIGHEST} (")), "{status}");
    assert!(!status.contains("held back"), "{status}");
    let gauge = format!("\nleveret_cluster_feature_level {HIGHEST}\n");
    assert!(metrics(&broker, "/metrics").contains(&gauge));
    let log = broker.log();
    assert!(log.contains(&format!("the feature level is {HIGHEST}")), "{log}");
    assert!(!log.contains(NO_WAY_BACK), "{log}");
}

#[test]
fn a_start_raises_the_level_as_far_as_allowed_and_for_good() {
    let folder = Folder::new("level");
    let Some(broker) = start(&folder, held(0)) else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.declare_durable(1, "kept", FieldTable::default());
    let persistent = PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() };
    client.publish_confirmed(1, &Outgoing::number("kept", 7).with(&persistent));
    let status = tool_ok("cluster", &folder.data(), &["status"]);
    let hold = "held back by this broker, which has cluster.feature_level_max = 0";
    assert!(status.contains("feature level 0 (") && status.contains(hold), "{status}");
    broker.kill();
    for (options, expected) in [(held(1), 1), (Options::default(), HIGHEST)] {
        let broker = start(&folder, options).unwrap();
        assert_eq!(level(&broker), expected);
        assert!(broker.log().contains(NO_WAY_BACK), "{}", broker.log());
        broker.kill();
        assert_eq!(stored_level(&folder), expected);
    }
    let broker = start(&folder, held(1)).unwrap();
    let log = broker.log();
    assert!(log.contains("feature_level_max = 1 has no effect"), "{log}");
    assert!(!log.contains(NO_WAY_BACK), "{log}");
    assert!(Client::connect(&broker).get(1, "kept", true).is_some());
}

#[test]
fn a_reload_or_a_command_lifts_the_hold_of_a_running_broker() {
    let folder = Folder::new("level-reload");
    let file = folder.path().join("leveret.toml");
    fs::write(&file, "cluster.feature_level_max = 0").unwrap();
    let options = Options::default().set("LEVERET_CONFIG", &file);
    let Some(broker) = start(&folder, options) else { return };
    assert_eq!(level(&broker), 0);
    tool_ok("cluster", &folder.data(), &["feature-level-max", "1"]);
    wait_for_level(&broker, 1);
    let lowered = tool("cluster", &folder.data(), &["feature-level-max", "0"]);
    assert!(String::from_utf8_lossy(&lowered.stderr).contains("cannot be lowered"), "{lowered:?}");
    fs::write(&file, "").unwrap();
    broker.signal(Signal::HUP);
    wait_for_level(&broker, HIGHEST);
    broker.kill();
    assert_eq!(stored_level(&folder), HIGHEST);
}

#[test]
fn a_start_that_fails_leaves_the_level() {
    let folder = Folder::new("level-failed");
    let Some(broker) = start(&folder, held(1)) else { return };
    broker.kill();
    // The import is the last step before the rise.
    let file = folder.path().join("definitions.json");
    fs::write(&file, "not JSON").unwrap();
    let options = Options { data_dir: Some(folder.data()), ..Options::default() };
    let (_, log) = Broker::try_launch(&options.set("LEVERET_DEFINITIONS_LOAD", &file)).unwrap_err();
    assert!(log.contains("definitions in"), "{log}");
    assert_eq!(stored_level(&folder), 1);
}

#[test]
fn offline_commands_leave_the_level() {
    let (folder, restored) = (Folder::new("level-offline"), Folder::new("level-restored"));
    let Some(broker) = start(&folder, held(1)) else { return };
    let backup = folder.path().join("backup");
    tool_ok("backup", &folder.data(), &["--to", backup.to_str().unwrap()]);
    broker.kill();
    tool_ok("restore", &restored.data(), &["--from", backup.to_str().unwrap()]);
    for folder in [&folder, &restored] {
        tool_ok("check", &folder.data(), &[]);
        tool_ok("repair", &folder.data(), &[]);
        assert_eq!(stored_level(folder), 1);
    }
}

#[test]
fn a_held_broker_founds_a_held_cluster_whose_level_a_raised_broker_adopts() {
    let Some(founder) = node(1, 1) else { return };
    founder.cluster_ok(&["init"]);
    let joiner = node(2, u8::MAX).unwrap();
    assert_eq!(joiner.status()["feature_level"], HIGHEST);
    joiner.cluster_ok(&["join", &founder.address.to_string()]);
    assert_eq!([&founder, &joiner].map(|node| level(node.broker())), [1, 1]);
    founder.cluster_ok(&["feature-level-max", "255"]);
    wait_for_level(joiner.broker(), HIGHEST);
}

#[test]
fn a_held_broker_does_not_join_a_cluster_above_its_level() {
    let Some(founder) = node(1, u8::MAX) else { return };
    founder.cluster_ok(&["init"]);
    let joiner = node(2, 1).unwrap();
    let seed = founder.address.to_string();
    let by_ctl = String::from_utf8(joiner.ctl(&["join_cluster", &seed]).stderr).unwrap();
    for refusal in [joiner.cluster_err(&["join", &seed]), by_ctl] {
        assert!(refusal.contains("this broker is held at level 1"), "{refusal}");
    }
    assert_eq!(founder.status()["nodes"].as_array().unwrap().len(), 1);
    joiner.cluster_ok(&["feature-level-max", "255"]);
    joiner.cluster_ok(&["join", &seed]);
}
