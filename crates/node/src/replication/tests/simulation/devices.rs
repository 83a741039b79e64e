//! The MQTT clients of a run, and their checks (Q1 to Q3).
//!
//! Persistent sessions publish with QoS 2, and reconnect to any node. Their messages go to their
//! own session queues, so they are checked here and not by the ledger.

mod device;
mod fleet;
mod service;

use std::collections::BTreeSet;
use std::ops::Range;

use self::device::{CONSTANT, Device, Ids, Role};
pub(super) use self::fleet::Fleet;
use super::Run;
use super::coverage::Milestone;

/// The places of the devices in the fleet.
const EXACT_SUBSCRIBER: usize = 0;
const QOS_1_SUBSCRIBER: usize = 1;
const PUBLISHERS: Range<usize> = 2..5;

/// The time in which a healed cluster gives up the connections and wills of lost nodes, in
/// milliseconds.
const SETTLE_MS: u64 = 30_000;

/// The time in which a healed cluster serves a device, in milliseconds.
const SERVED_WITHIN_MS: u64 = 120_000;

pub(super) fn set_up(run: &mut Run) {
    run.fleet.add(Device::new("exact", Role::Subscriber { filter: "#", qos: 2 }));
    run.fleet.add(Device::new("at-least", Role::Subscriber { filter: "state/+", qos: 1 }));
    wait_for_rest(run);
    run.fleet.add(Device::new("ascending", Role::Counter(Ids::Ascending)));
    run.fleet.add(Device::new("scattered", Role::Counter(Ids::Scattered)));
    run.fleet.add(Device::new("constant", Role::Repeater));
    wait_for_rest(run);
}

/// Checks the devices of a healed cluster, and dismisses them.
pub(super) fn check(run: &mut Run) {
    run.pass(SETTLE_MS);
    wait_for_rest(run);
    run.pass(3_000);
    check_messages(&run.fleet.devices);
    check_retained(run);
    check_wills(run);
    let publishers = &run.fleet.devices[PUBLISHERS];
    if publishers.iter().all(|device| device.n_connections > 1 && device.n_published >= 10) {
        run.scene.reach(Milestone::DevicesReconnected);
    }
    run.fleet.dismiss(&run.scene.world);
    run.scene.world.pump();
}

fn wait_for_rest(run: &mut Run) {
    run.wait_until(SERVED_WITHIN_MS, |run| {
        match run.fleet.devices.iter().find(|device| !device.is_at_rest()) {
            Some(device) => Err(format!("L1: the device {} is not served", device.name)),
            None => Ok(()),
        }
    });
}

fn check_messages(devices: &[Device]) {
    for publisher in &devices[PUBLISHERS] {
        let (name, n_published) = (publisher.name, publisher.n_published);
        let received = devices[EXACT_SUBSCRIBER].payloads(&publisher.topic());
        if publisher.role == Role::Repeater {
            let is_equal = received == vec![CONSTANT; n_published as usize];
            assert!(is_equal, "Q1: QoS 2 from {name}: {} of {n_published} arrive", received.len());
            continue;
        }
        assert_counts_to(n_published, &received, &format!("QoS 2 from {name}"));
        let mut firsts = devices[QOS_1_SUBSCRIBER].payloads(&publisher.topic());
        let mut seen = BTreeSet::new();
        firsts.retain(|payload| seen.insert(*payload));
        assert_counts_to(n_published, &firsts, &format!("QoS 1 from {name}"));
    }
}

fn assert_counts_to(last: u32, received: &[u32], what: &str) {
    if let Some((got, due)) = received.iter().zip(1..).find(|(got, due)| **got != *due) {
        panic!("Q1: {what}: {got} has arrived in the place of {due}");
    }
    assert!(received.len() as u32 == last, "Q1: {what}: the last messages are missing");
}

fn check_retained(run: &mut Run) {
    let names = ["reader-0", "reader-1", "reader-2"];
    for (name, machine) in names.into_iter().zip(run.scene.data_members()) {
        let mut reader = Device::new(name, Role::Subscriber { filter: "state/+", qos: 1 });
        reader.home = Some(machine);
        run.fleet.add(reader);
    }
    wait_for_rest(run);
    run.pass(1_000);
    let devices = &run.fleet.devices;
    for counter in devices.iter().filter(|device| matches!(device.role, Role::Counter(_))) {
        let latest = Vec::from_iter(Some(counter.n_published).filter(|n| *n > 0));
        for reader in &devices[PUBLISHERS.end..] {
            let retained = reader.payloads(&counter.topic());
            assert!(retained == latest, "Q2: {retained:?} is retained in the place of {latest:?}");
        }
    }
}

fn check_wills(run: &mut Run) {
    for at in 0..PUBLISHERS.end {
        assert!(!is_will_out(&run.fleet.devices, at), "Q3: the will of a connected device is out");
    }
    for at in PUBLISHERS {
        run.fleet.switch_off(at, &mut run.scene.world);
        run.wait_until(SERVED_WITHIN_MS, |run| match is_will_out(&run.fleet.devices, at) {
            true => Ok(()),
            false => Err("Q3: the will of a lost device is not published".to_owned()),
        });
    }
}

/// A will has the number of its connection as the payload.
fn is_will_out(devices: &[Device], at: usize) -> bool {
    let wills = devices[EXACT_SUBSCRIBER].payloads(&devices[at].will_topic());
    wills.contains(&devices[at].n_connections)
}
