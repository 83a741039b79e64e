//! The recorded Raft log of a feature level must lead to the state that its release derives from
//! it, after every entry.
//!
//! Placement and elections run inside apply. If this test fails, builds would disagree about
//! leaders and epochs: make the changed rule depend on `Metadata::feature_level`, and leave the
//! fixtures as they are.

use std::collections::HashSet;
use std::mem::discriminant;
use std::path::{Path, PathBuf};

use super::*;
use crate::consensus::encoding::{self, Batch};

/// Each recorded level, with the numbers of its variants of `ClusterCommand` and `TopologyCommand`,
/// and of its other variants of `LogCommand`.
const LEVELS: [(u8, [usize; 3]); 4] =
    [(0, [16, 0, 0]), (1, [19, 0, 0]), (2, [19, 7, 0]), (3, [19, 9, 1])];

pub(super) fn fixture_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(name)
}

fn fixture(name: &str) -> Vec<u8> {
    std::fs::read(fixture_path(name)).unwrap()
}

/// A seeded random walk over joins, failures, policies and queues, recorded with the level's
/// release. Each batch has one command. The log of level 1 begins at level 0, and also has
/// mirrored non-durable queues, federation exchanges, links and patterns. Those of later
/// levels are from [`super::record`].
fn recorded_log(level: u8) -> Vec<Batch> {
    let batches: Vec<Vec<u8>> =
        postcard::from_bytes(&fixture(&format!("level-{level}-log.bin"))).unwrap();
    batches.iter().map(|bytes| Batch::decode(bytes).unwrap()).collect()
}

fn snapshot_bytes(state: &RaftState) -> Vec<u8> {
    encoding::snapshot(&state.durable_state(), &[], &Vec::new()).unwrap()
}

/// Applies a batch. Returns whether it took effect, and its line of the golden file: that flag and
/// the checksum of a snapshot.
pub(super) fn apply(state: &mut RaftState, batch: &Batch) -> (bool, String) {
    let [stamped] = batch.changes() else { panic!("{batch:?}") };
    let is_applied =
        match state.apply_command(&stamped.change.read(), NodeId(batch.batch_id().node)) {
            ApplyResult::Topology(applied) => applied.outcome.is_ok(),
            ApplyResult::Cluster(reply) => reply.is_ok(),
        };
    let sign = if is_applied { '+' } else { '-' };
    (is_applied, format!("{sign}{:08x}", crc32c::crc32c(&snapshot_bytes(state))))
}

/// Replays a level's log; `between` may replace the state after each entry.
fn replay((level, n_variants): (u8, [usize; 3]), mut between: impl FnMut(&mut RaftState)) {
    let log = recorded_log(level);
    let golden = String::from_utf8(fixture(&format!("level-{level}-states.txt"))).unwrap();
    assert_eq!(golden.split_whitespace().count(), log.len());
    let mut state = RaftState::new(TopologyConfig::default());
    let (mut of_cluster, mut of_topology) = (HashSet::new(), HashSet::new());
    let mut others = HashSet::new();
    for (index, (batch, expected)) in log.iter().zip(golden.split_whitespace()).enumerate() {
        let (is_applied, found) = apply(&mut state, batch);
        let change = &batch.changes()[0].change;
        assert_eq!(
            found, expected,
            "entry {index} of level {level} has another effect: {change:?}"
        );
        match (is_applied, change) {
            (true, StoredChange::Cluster(command)) => of_cluster.insert(discriminant(command)),
            (true, StoredChange::Current(LogCommand::Topology(command))) => {
                of_topology.insert(discriminant(command))
            }
            (true, StoredChange::Current(command)) => others.insert(discriminant(command)),
            _ => false,
        };
        between(&mut state);
    }
    assert_eq!([of_cluster.len(), of_topology.len(), others.len()], n_variants);
}

#[test]
fn a_recorded_log_leads_to_the_recorded_states() {
    for level in LEVELS {
        replay(level, |_| {});
    }
}

#[test]
fn a_snapshot_at_any_entry_loads_and_leads_to_the_same_states() {
    // Each load compiles every pattern again, which is slow for the logs from level 1 on.
    for level in LEVELS {
        let every = if level.0 == 0 { 1 } else { 7 };
        let mut n_entries = 0;
        replay(level, |state| {
            n_entries += 1;
            if n_entries % every == 0 {
                let (read, ..) = encoding::read_snapshot(&snapshot_bytes(state)).unwrap();
                *state = RaftState::from_snapshot(TopologyConfig::default(), &read).unwrap();
            }
        });
    }
}
