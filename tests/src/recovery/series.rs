//! Runs rounds on one data directory. Each round starts a broker, loads it until it exits or is
//! killed, and reads the queues back from a second broker.

use std::ffi::OsString;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustix::process::Signal;

use super::history::{History, QUEUES};
use super::load::{self, BOTH, MARKERS, Shared};
use super::messages::outgoing;
use super::read_back::read_back;
use crate::client::{arguments, text};
use crate::ledger::Id;
use crate::{Broker, Client, Deadline, Ended, FieldTable, Options, exchange, pause, queue, tx};

/// The messages per publisher and round. A queue with more than three rounds' worth is purged.
const MESSAGES: u64 = 250;
const PURGE_FROM: usize = 750;

/// The maximum duration of a round before the broker is killed.
const ROUND: Duration = Duration::from_secs(20);

/// The plan for one round.
#[derive(Clone, Debug, Default)]
pub struct Round {
    /// The environment of the broker under load.
    pub environment: Vec<(&'static str, OsString)>,
    /// The environment of the broker that is used for reading back.
    pub checking: Vec<(&'static str, OsString)>,
    /// The number of confirms after which the broker is killed. It is also killed when the
    /// publishers finish.
    pub kill_after: u64,
}

/// Returns the number of rounds: `LEVERET_ROUNDS`, or `short` by default.
///
/// # Panics
/// If the variable is not a number.
#[must_use]
pub fn rounds(short: u32) -> u32 {
    variable("LEVERET_ROUNDS").map_or(short, |rounds| rounds as u32)
}

/// Returns `series` consecutive seeds, starting at `LEVERET_SEED`, or at `first` by default.
///
/// # Panics
/// If the variable is not a number.
pub fn seeds(first: u64, series: u32) -> impl Iterator<Item = u64> {
    let first = variable("LEVERET_SEED").unwrap_or(first);
    first..first + u64::from(series)
}

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|error| panic!("{name}: `{text}`: {error}")))
}

/// A series of rounds on one data directory.
pub struct Series {
    seed: u64,
    folder: PathBuf,
    history: History,
    round: u32,
    /// Messages published and confirmed in all rounds.
    pub counts: (usize, usize),
}

impl Series {
    /// Creates a series with an empty data directory.
    #[must_use]
    pub fn new(name: &str, seed: u64) -> Self {
        let name = format!("leveret-{name}-{}-{seed}", std::process::id());
        let folder = std::env::temp_dir().join(name);
        let _ = std::fs::remove_dir_all(&folder);
        Self { seed, folder, history: History::default(), round: 0, counts: (0, 0) }
    }

    /// Returns the data directory.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Runs one round and returns how the loaded broker exited. `between` may modify the data
    /// directory after each of the two brokers.
    ///
    /// # Errors
    /// Returns the violated invariants.
    ///
    /// # Panics
    /// If a client receives unexpected data.
    pub fn round(
        &mut self,
        plan: &Round,
        between: &mut dyn FnMut(&Path),
    ) -> Result<Ended, Vec<String>> {
        self.round += 1;
        let ended = self.under_load(plan);
        between(&self.folder);
        let options = Options {
            data_dir: Some(self.folder.clone()),
            environment: plan.checking.clone(),
            ..Options::default()
        };
        let startup_failure = |(status, log): Ended| {
            vec![format!("L3: the broker does not start again ({status}):\n{log}")]
        };
        let mut broker = Broker::try_launch(&options).map_err(startup_failure)?;
        // A broker that crashed during its first start has no queues yet. A broker that rejects its
        // data may accept a client before it exits.
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| set_up(&broker))) {
            if !exits_soon(&mut broker) {
                std::panic::resume_unwind(panic);
            }
            return Err(startup_failure(end(broker)));
        }
        let mut violations = Vec::new();
        let found = read_back(&broker, self.seed, &mut violations);
        violations.extend(self.history.close_round(found));
        end(broker);
        between(&self.folder);
        if violations.is_empty() { Ok(ended) } else { Err(violations) }
    }

    fn under_load(&mut self, plan: &Round) -> Ended {
        let options = Options {
            data_dir: Some(self.folder.clone()),
            environment: plan.environment.clone(),
            ..Options::default()
        };
        let mut broker = match Broker::try_launch(&options) {
            Ok(broker) => broker,
            Err(ended) => return ended,
        };
        // The broker may exit during setup.
        let prepared = catch_unwind(AssertUnwindSafe(|| {
            set_up(&broker);
            purge_large(&broker, &mut self.history);
            Clients::connect(&broker)
        }));
        match prepared {
            Ok(clients) => self.run(&mut broker, clients, plan.kill_after),
            Err(panic) if broker.is_alive() && !exits_soon(&mut broker) => {
                std::panic::resume_unwind(panic)
            }
            Err(_) => {}
        }
        end(broker)
    }

    fn run(&mut self, broker: &mut Broker, clients: Clients, kill_after: u64) {
        let shared = Arc::new(Shared {
            seed: self.seed,
            history: Mutex::new(std::mem::take(&mut self.history)),
            confirmed: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        });
        let threads = clients.start(&shared, u64::from(self.round) * 16);
        let limit = Deadline::after(ROUND);
        while broker.is_alive()
            && shared.confirmed.load(Ordering::Relaxed) < kill_after
            && !threads.publishers.iter().all(std::thread::JoinHandle::is_finished)
            && !limit.is_over()
        {
            pause(Duration::from_millis(1));
        }
        if broker.is_alive() {
            broker.signal(Signal::KILL);
        }
        shared.stop.store(true, Ordering::Relaxed);
        for thread in threads.publishers.into_iter().chain(threads.consumers) {
            if let Err(panic) = thread.join() {
                std::panic::resume_unwind(panic);
            }
        }
        self.counts.1 += shared.confirmed.load(Ordering::Relaxed) as usize;
        let mut history = shared.history.lock().unwrap_or_else(PoisonError::into_inner);
        self.history = std::mem::take(&mut *history);
        self.counts.0 += self.history.n_sent();
    }
}

impl Drop for Series {
    fn drop(&mut self) {
        // Keep the directory of a failed test for inspection.
        if !std::thread::panicking() {
            let _ = std::fs::remove_dir_all(&self.folder);
        }
    }
}

/// Returns whether the broker exits within two seconds. Its sockets may close before the process is
/// gone.
fn exits_soon(broker: &mut Broker) -> bool {
    let limit = Deadline::after(Duration::from_secs(2));
    while broker.is_alive() && !limit.is_over() {
        pause(Duration::from_millis(5));
    }
    !broker.is_alive()
}

fn end(mut broker: Broker) -> Ended {
    if broker.is_alive() {
        broker.signal(Signal::KILL);
    }
    broker.wait()
}

/// Declares the exchange and the queues. It is idempotent.
fn set_up(broker: &Broker) {
    let mut client = Client::connect(broker);
    let kind = exchange::Declare {
        exchange: BOTH.into(),
        kind: "fanout".into(),
        durable: true,
        ..exchange::Declare::default()
    };
    client.call(1, kind);
    let letters = arguments([
        ("x-dead-letter-exchange", text("")),
        ("x-dead-letter-routing-key", text("dead")),
    ]);
    let short = arguments([("x-max-length", 10.into())]);
    for (name, table) in QUEUES.map(|name| (name, FieldTable::default())) {
        let table = if name == "work" { letters.clone() } else { table };
        client.declare_durable(1, name, table);
    }
    client.declare_durable(1, MARKERS, short);
    for name in &QUEUES[..2] {
        let bind =
            queue::Bind { queue: (*name).into(), exchange: BOTH.into(), ..queue::Bind::default() };
        client.call(1, bind);
    }
}

/// Purges large queues, which bounds the series and also tests purging.
fn purge_large(broker: &Broker, history: &mut History) {
    let mut client = Client::connect(broker);
    for (queue, name) in QUEUES.iter().enumerate() {
        let all = history.holds[queue].clone();
        if all.len() > PURGE_FROM {
            all.iter().for_each(|id| history.settle(queue, *id, false));
            client.call(1, queue::Purge { queue: (*name).into(), nowait: false });
            let mut other = Client::connect(broker);
            other.confirms(1);
            other.publish_confirmed(1, &outgoing(Id::new(0, 0), 0, ("", MARKERS), true));
            history.durable(queue, &all);
        }
    }
}

/// The connected clients of a round.
struct Clients {
    publishers: Vec<Client>,
    transactions: Client,
    consumers: Vec<(usize, Client)>,
}

struct Threads {
    publishers: Vec<std::thread::JoinHandle<()>>,
    consumers: Vec<std::thread::JoinHandle<()>>,
}

impl Clients {
    fn connect(broker: &Broker) -> Self {
        let publisher = || {
            let mut client = Client::connect(broker);
            client.confirms(1);
            client
        };
        let publishers = (0..3).map(|_| publisher()).collect();
        let mut transactions = Client::connect(broker);
        transactions.call(1, tx::Select {});
        let consumer = |own| {
            let mut client = Client::connect(broker);
            load::start_consumer(&mut client, own);
            (own, client)
        };
        let consumers = [0, 2].map(consumer).into();
        Self { publishers, transactions, consumers }
    }

    fn start(self, shared: &Arc<Shared>, first: u64) -> Threads {
        let mut publishers = Vec::new();
        for (n, client) in self.publishers.into_iter().enumerate() {
            let shared = Arc::clone(shared);
            let publisher_id = first + n as u64;
            // The publishers of `left` and `right` also use the fanout exchange; that of `work`
            // does not.
            publishers.push(std::thread::spawn(move || {
                let _ended = load::publish(&shared, client, (publisher_id, n, n < 2), MESSAGES);
            }));
        }
        let (client, publisher_id) = (self.transactions, first + 3);
        let transacting = Arc::clone(shared);
        publishers.push(std::thread::spawn(move || {
            let _ended = load::transact(&transacting, client, (publisher_id, 4), MESSAGES);
        }));
        let mut consumers = Vec::new();
        for (own, client) in self.consumers {
            let shared = Arc::clone(shared);
            let rejects = if QUEUES[own] == "work" { 0.35 } else { 0.0 };
            let publisher_id = first + 8 + own as u64;
            consumers.push(std::thread::spawn(move || {
                let _ended = load::consume(&shared, client, (publisher_id, own), rejects);
            }));
        }
        Threads { publishers, consumers }
    }
}
