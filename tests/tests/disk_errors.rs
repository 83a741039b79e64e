//! Tests a full or failing disk. The broker must exit with code 74 and a clear message, or continue
//! without confirming. Confirmed messages must be present once the disk recovers. The
//! `tests/power-loss` library fails the n-th write or sync. A few values of n are tried by default;
//! `LEVERET_ROUNDS` tries that many, starting at `LEVERET_SEED` or 1.

use std::os::unix::process::ExitStatusExt as _;

use leveret_tests::power::Power;
use leveret_tests::recovery::{Round, Series, rounds, seeds};
use leveret_tests::{Broker, Ended};
use rand::SeedableRng;
use rand::rngs::StdRng;

/// `EX_IOERR` of sysexits.h.
const DISK_FAILED: i32 = 74;

/// The default values of n, which hit startup, setup and load.
const DEFAULT_CALLS: [u32; 5] = [1, 12, 70, 150, 400];

/// The error texts of which one must be logged on exit.
const ERROR_TEXTS: [&str; 2] = ["No space left on device", "Input/output error"];

/// The broker's reaction to the failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reaction {
    /// The broker exited.
    Ended,
    /// The broker continued, or the failure was never reached.
    Continued,
}

fn reaction(what: &str, (status, log): &Ended) -> Reaction {
    assert!(!log.contains("panicked at"), "{what}: {log}");
    if status.signal() == Some(9) {
        return Reaction::Continued;
    }
    // A failure during startup exits with code 1 and an ordinary error message.
    let refused = status.code() == Some(1) && log.contains("\nleveret: ");
    assert!(refused || status.code() == Some(DISK_FAILED), "{what}: {status}: {log}");
    let logs_cause = ERROR_TEXTS.iter().any(|words| log.contains(words));
    assert!(logs_cause, "{what}: exited with {status} without logging the cause:\n{log}");
    Reaction::Ended
}

fn fails_with(kind: &str, sync: bool) {
    if !Broker::may_start() {
        return;
    }
    let all = rounds(0);
    let calls: Vec<u32> =
        if all == 0 { DEFAULT_CALLS.into() } else { seeds(1, all).map(|n| n as u32).collect() };
    let mut ended = 0;
    for n in &calls {
        let what = format!("{kind}:{n}");
        let seed = u64::from(*n);
        let mut series = Series::new(kind, seed);
        let power = Power::of(series.folder());
        let small = ("LEVERET_FAILPOINT", "window:262144,buffers:131072".into());
        let mut environment = power.environment();
        environment.extend([("LEVERET_POWER_FAIL", what.clone().into()), small]);
        let plan = Round { environment, kill_after: u64::MAX, ..Round::default() };
        let mut rng = StdRng::seed_from_u64(seed);
        // After a failed sync the data is not on disk; after a failed write it may be.
        let cut = sync || n % 2 == 0;
        let mut between = |_: &std::path::Path| {
            if cut {
                power.cut(&mut rng);
            }
        };
        match series.round(&plan, &mut between) {
            Ok(how) => ended += usize::from(reaction(&what, &how) == Reaction::Ended),
            Err(broken) => panic!("{what}: {}", broken.join("\n")),
        }
    }
    eprintln!("measured: {kind}: {ended} of {} brokers exited", calls.len());
    assert!(ended > 0, "no failure reached a broker");
}

#[test]
fn a_full_disk_loses_nothing_confirmed() {
    fails_with("ENOSPC", false);
}

#[test]
fn a_write_that_fails_loses_nothing_confirmed() {
    fails_with("EIO", false);
}

#[test]
fn a_sync_that_fails_loses_nothing_confirmed() {
    fails_with("EIO-SYNC", true);
}

/// The syncs that the next test fails by default: the commit log, RocksDB's write-ahead log at
/// first start and later, a chunk file, and the Raft log.
const DROPPED: [&str; 7] = [
    "1:*.commits",
    "4:*.commits",
    "1:/db/*.log",
    "3:/db/*.log",
    "6:/db/*.log",
    "1:*.chunks",
    "8:/meta/*.log",
];

/// After a failed fsync, Linux keeps the pages cached and marks them clean. A broker that restarts
/// at once can read them, but they are gone after a reboot.
#[test]
fn a_restart_after_a_failed_sync_does_not_build_on_the_page_cache() {
    if !Broker::may_start() {
        return;
    }
    let all = rounds(0);
    let calls: Vec<String> = match all {
        0 => DROPPED.map(str::to_owned).into(),
        _ => seeds(1, all).map(|n| n.to_string()).collect(),
    };
    let (mut ended, mut broken) = (0, Vec::new());
    for (n, call) in (1..).zip(calls) {
        let what = format!("EIO-DROP:{call}");
        let mut series = Series::new("dropped", n);
        let power = Power::of(series.folder());
        let mut healthy = power.environment();
        healthy.push(("LEVERET_FAILPOINT", "window:262144,buffers:131072".into()));
        let mut failing = healthy.clone();
        failing.push(("LEVERET_POWER_FAIL", what.clone().into()));
        let fail = Round { environment: failing, checking: healthy.clone(), kill_after: u64::MAX };
        let resume = Round { environment: healthy.clone(), checking: healthy, kill_after: 20 };
        // The first reboot comes after the restarted broker has confirmed more messages.
        let mut rng = StdRng::seed_from_u64(n);
        let outcome = series.round(&fail, &mut |_| {}).and_then(|how| {
            ended += usize::from(reaction(&what, &how) == Reaction::Ended);
            series.round(&resume, &mut |_| {
                power.cut(&mut rng);
            })
        });
        if let Err(problems) = outcome {
            broken.push(format!("{what}: {}", problems.join("\n")));
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    assert!(ended > 0, "no failure reached a broker");
}
