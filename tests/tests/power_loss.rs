//! Tests that confirmed messages survive power loss. After a broker under load is killed, its
//! unsynced writes are dropped or torn, and the next broker must recover. `LEVERET_ROUNDS` sets the
//! number of rounds and `LEVERET_SEED` the first seed. The first test shows that the harness
//! detects a missing fsync.

use std::fs;
use std::path::Path;
use std::process::Command;

use leveret_tests::power::{CutStats, Power};
use leveret_tests::recovery::{Round, Series, rounds, seeds};
use leveret_tests::{Broker, Folder};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The number of rounds per data directory.
const SERIES: u32 = 5;

/// Small buffers, so that every round flushes tables and creates and removes files.
const BUFFERS: &str = "window:262144,buffers:131072,survey:20";

/// Runs a series with power cuts. Returns the first violation and the totals of unsynced changes.
fn series(name: &str, seed: u64, failpoints: &str) -> (Result<(), String>, CutStats) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut series = Series::new(name, seed);
    let power = Power::of(series.folder());
    let mut taken = CutStats::default();
    for round in 1..=SERIES {
        let mut environment = power.environment();
        environment.push(("LEVERET_FAILPOINT", failpoints.into()));
        let kill_after = rng.random_range(1..900);
        let plan = Round { environment: environment.clone(), checking: environment, kill_after };
        // Some cuts are skipped, so that unsynced data survives a kill and can be lost in a later
        // cut.
        let mut between = |_: &Path| {
            if rng.random_bool(0.75) {
                let now = power.cut(&mut rng);
                taken.writes += now.writes;
                taken.names += now.names;
            }
        };
        if let Err(broken) = series.round(&plan, &mut between) {
            let all = broken.join("\n");
            let what = format!("round {round} of LEVERET_SEED={seed} ({kill_after}):\n{all}");
            return (Err(what), taken);
        }
    }
    (Ok(()), taken)
}

#[test]
fn missing_fsync_is_detected() {
    if !Broker::may_start() {
        return;
    }
    let failpoints = format!("{BUFFERS},no-sync:1");
    let found = (1..=4).find_map(|seed| series("unsynced", seed, &failpoints).0.err());
    let found = found.expect("the harness did not detect the missing fsync");
    eprintln!("without the sync: {}", found.lines().take(4).collect::<Vec<_>>().join("\n"));
}

#[test]
fn confirmed_messages_survive_power_loss() {
    if !Broker::may_start() {
        return;
    }
    let mut taken = CutStats::default();
    for seed in seeds(1, rounds(10).div_ceil(SERIES)) {
        let (result, now) = series("power", seed, BUFFERS);
        taken.writes += now.writes;
        taken.names += now.names;
        if let Err(what) = result {
            panic!("{what}");
        }
    }
    eprintln!("measured: {taken:?}");
    assert!(
        taken.writes > 0 && taken.names > 0,
        "the power cuts found no unsynced changes: {taken:?}"
    );
}

/// A kill can tear a journal write at a page boundary.
#[test]
fn torn_journal_entry_does_not_hide_other_writes() {
    let folder = Folder::new("stump");
    let power = Power::of(folder.path());
    let write = |name: &str| {
        let mut dd = Command::new("dd");
        dd.args(["if=/dev/zero", name, "count=3", "status=none"]).current_dir(folder.path());
        assert!(dd.envs(power.environment()).status().unwrap().success());
    };
    write("of=before");
    let journal = fs::read_dir(folder.path().with_extension("journal")).unwrap().next().unwrap();
    let journal = fs::File::options().write(true).open(journal.unwrap().path()).unwrap();
    journal.set_len(journal.metadata().unwrap().len() - 11).unwrap();
    write("of=after");
    assert_eq!(power.cut(&mut StdRng::seed_from_u64(1)).writes, 2 + 3);
}
