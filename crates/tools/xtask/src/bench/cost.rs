//! `cargo xtask bench cost`: the instructions, allocations and system calls per message.
//!
//! The broker runs under callgrind, whose counts depend on the machine's speed only through the
//! broker's timers. They show a change of a few per cent, which timings on a shared machine cannot.
//! A load with several clients would batch differently from run to run, so each load has one client
//! of each kind.

mod baseline;
mod cluster;
mod profile;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use self::baseline::Baseline;
use self::profile::Counts;
use super::runner::Runner;
use crate::broker::Broker;
use crate::checkout::Checkout;
use crate::process;

/// The word that selects this benchmark on the command line.
pub(super) const NAME: &str = "cost";

const BASELINE: &str = "crates/tools/xtask/benchmarks/cost.json";

/// Has glibc copy and fill with vector instructions at any size. Callgrind counts each byte of a
/// `rep movsb` as an instruction, so the size of the batches would outweigh the broker's code.
const VECTOR_COPIES: &str =
    "glibc.cpu.x86_rep_movsb_threshold=0x40000000:glibc.cpu.x86_rep_stosb_threshold=0x40000000";

/// A load: its name in the baseline, its number of messages, and the options of `leveret perf`.
/// `N` in the options stands for that number.
type Load = (&'static str, u64, &'static str);

const LOADS: [Load; 8] = [
    ("rpc", 5_000, "--pattern rpc --size 256 --messages N"),
    ("drain", 5_000, "--size 256 --persistent --prefill N --prefetch 1 --ack-every 1"),
    ("churn", 2_000, "--pattern churn --size 256 --messages N"),
    ("get", 5_000, "--pattern get --size 256 --messages N"),
    ("confirm", 2_000, "--size 1k --persistent --properties --confirms 1 -y 0 --messages N"),
    (
        "confirms",
        100_000,
        "--size 1k --persistent --properties --confirms 1000 --ack-every 100 --messages N",
    ),
    ("topic", 200_000, "--size 256 --properties --topic-keys 1000 --messages N"),
    ("flood", 1_000_000, "--size 16 --messages N"),
];

/// One publisher confirms each message, and the node that it connects to leads the queue.
const QUORUM: &str = "--size 1k --persistent --properties --confirms 1 -y 0 --messages N \
    --queue-args x-queue-type=quorum";

const CLUSTER_LOADS: [(Role, Load); 2] = [
    (Role::Leader, ("quorum-leader", 2_000, QUORUM)),
    (Role::Follower, ("quorum-follower", 2_000, QUORUM)),
];

/// The role of the profiled broker for the load's queue.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    Standalone,
    Leader,
    Follower,
}

/// Measures every load. With `saves` it stores the results as the baseline; otherwise it fails if
/// one exceeds the baseline.
pub(super) fn run(checkout: &Checkout, runner: &Runner, saves: bool) -> anyhow::Result<()> {
    let file = checkout.root().join(BASELINE);
    let stored = if saves { Baseline::default() } else { Baseline::read(&file)? };
    let mut measured = Baseline::default();
    println!("| load | instructions | allocations | system calls |\n|---|---:|---:|---:|");
    let standalone = LOADS.into_iter().map(|load| (Role::Standalone, load));
    for (role, load @ (name, ..)) in standalone.chain(CLUSTER_LOADS) {
        let cost =
            measure(runner, role, load).with_context(|| format!("cannot measure `{name}`"))?;
        println!("{}", stored.row(name, cost));
        measured.insert(name, cost);
    }
    if saves {
        return measured.write(&file);
    }
    let worse = stored.exceeded_by(&measured);
    ensure!(
        worse.is_empty(),
        "above the baseline or not in it: {}; if that is intended, run again with --save-baseline",
        worse.join(", ")
    );
    Ok(())
}

/// Returns the counts per message of a load on a new broker.
fn measure(runner: &Runner, role: Role, (_, n_messages, options): Load) -> anyhow::Result<Counts> {
    let mut profiled = Profiled::start(runner, role)?;
    // The first run fills caches and buffers. The second has the fixed costs of the third.
    let n_few = n_messages / 10;
    profiled.count(runner, options, n_few)?;
    let n_sync_losses = cluster::count_sync_losses(profiled.leader())?;
    let few = profiled.count(runner, options, n_few)?;
    let many = profiled.count(runner, options, n_few + n_messages)?;
    ensure!(
        cluster::count_sync_losses(profiled.leader())? == n_sync_losses,
        "a follower fell out of sync, which lowers the counts; run again on an idle machine"
    );
    Ok(many.per_message_beyond(few, n_messages))
}

/// A broker under callgrind.
struct Profiled {
    broker: Broker,
    role: Role,
    /// The other nodes of its cluster.
    peers: Vec<Broker>,
    /// The name of the dumps, without their number.
    dump: PathBuf,
    n_dumps: u32,
}

impl Profiled {
    fn start(runner: &Runner, role: Role) -> anyhow::Result<Self> {
        let dump = runner.dir.join("callgrind.out");
        let mut valgrind = process::command("valgrind");
        valgrind
            .args(["--tool=callgrind", "--instr-atstart=no", "--collect-systime=yes"])
            .args(["--compress-strings=no", "--dump-line=no", "--fair-sched=yes"])
            .arg(format!("--callgrind-out-file={}", dump.display()))
            .arg(&runner.program)
            // A second thread would add a watchdog, whose cost grows with the duration.
            .env("LEVERET_WORKER_THREADS", "1")
            .env("GLIBC_TUNABLES", VECTOR_COPIES);
        let mut peers = Vec::new();
        let broker = if role == Role::Standalone {
            runner.fresh_broker_under(valgrind).context("`cost` needs valgrind")?
        } else {
            let [first, second, last] = cluster::start(runner, valgrind)?;
            peers.extend([first, second]);
            last
        };
        monitor(&broker, "instrumentation on")?;
        Ok(Self { broker, role, peers, dump, n_dumps: 0 })
    }

    /// Returns the node that the clients connect to.
    fn leader(&self) -> &Broker {
        if self.role == Role::Follower { &self.peers[0] } else { &self.broker }
    }

    /// Runs a load, and returns the counts since the previous call.
    fn count(&mut self, runner: &Runner, options: &str, n_messages: u64) -> anyhow::Result<Counts> {
        let n = n_messages.to_string();
        let load: Vec<_> = options.split(' ').map(|it| if it == "N" { &*n } else { it }).collect();
        let uri = self.leader().address().uri();
        runner.perf(&load, &["--uri", &uri, "--durable", "--duration", "600s"])?;
        monitor(&self.broker, "dump")?;
        self.n_dumps += 1;
        read_dump(&self.dump.with_extension(format!("out.{}", self.n_dumps)))
    }
}

/// Runs a command of callgrind's monitor in the broker.
fn monitor(broker: &Broker, command: &str) -> anyhow::Result<()> {
    let mut vgdb = process::command("vgdb");
    let output = vgdb.arg(format!("--pid={}", broker.id())).args(command.split(' ')).output();
    let output = output.context("cannot start vgdb, which comes with valgrind")?;
    ensure!(output.status.success(), "vgdb failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn read_dump(file: &Path) -> anyhow::Result<Counts> {
    let text = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    Counts::parse(&String::from_utf8_lossy(&text))
}
