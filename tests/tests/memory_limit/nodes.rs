//! Starts one or three brokers with a memory limit, and samples their anonymous resident memory.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leveret_tests::node::{Node, SECRET, form_cluster};
use leveret_tests::{
    Broker, Bystander, Client, Folder, Login, Management, Options, TIMEOUT, allow_descriptors,
    eventually, free_address, pause, tool_ok,
};
use rustix::process::Signal;

use super::{KIB, MIB};

/// The share of the limit that a broker must stay below, in percent.
const PEAK_PERCENT_MAX: usize = 90;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

/// The timeout for one round trip of a bystander.
const BYSTANDER_TIMEOUT: Duration = Duration::from_secs(20);

/// The size of its messages, which needs room in the budget.
const BYSTANDER_BYTES: usize = 40_000;

/// A broker's addresses for clients.
#[derive(Clone, Copy)]
pub(super) struct Listeners {
    pub(super) amqp: SocketAddr,
    pub(super) mqtt: SocketAddr,
    pub(super) stomp: SocketAddr,
    pub(super) stream: SocketAddr,
}

/// The brokers of one test.
pub(super) struct Nodes {
    processes: Processes,
    listeners: Vec<Listeners>,
    /// The highest sample of each broker, in bytes.
    peaks: Vec<Arc<AtomicUsize>>,
    limit: usize,
}

enum Processes {
    Standalone(Box<Broker>, Folder),
    Cluster(Vec<Node>),
}

impl Nodes {
    /// Returns `None` if the tests run against an external broker.
    pub(super) fn start(n_nodes: usize, limit: usize) -> Option<Self> {
        Self::start_with(n_nodes, limit, &[])
    }

    /// Like [`Self::start`], with further environment variables.
    pub(super) fn start_with(
        n_nodes: usize,
        limit: usize,
        further: &[(&'static str, String)],
    ) -> Option<Self> {
        allow_descriptors();
        let addresses: Vec<_> = (0..n_nodes).map(|_| [(); 3].map(|()| free_address())).collect();
        let processes = if n_nodes == 1 {
            let folder = Folder::new("memory-limit");
            let broker = folder.broker(options(limit, addresses[0], further))?;
            Processes::Standalone(Box::new(broker), folder)
        } else {
            let start = |(number, own): (u32, &[SocketAddr; 3])| {
                Node::with(number, SECRET, &[&settings(limit, *own), further].concat())
            };
            let nodes: Option<Vec<_>> = (1..).zip(&addresses).map(start).collect();
            Processes::Cluster(form_cluster(nodes?))
        };
        let (mut listeners, mut peaks) = (Vec::new(), Vec::new());
        for (broker, [mqtt, stomp, stream]) in processes.brokers().into_iter().zip(addresses) {
            listeners.push(Listeners { amqp: broker.amqp(), mqtt, stomp, stream });
            peaks.push(sample_peak(broker));
        }
        Some(Self { processes, listeners, peaks, limit })
    }

    /// Stops a standalone broker and starts it again. The new peak includes the recovery.
    pub(super) fn restart(self) -> Self {
        self.restart_with(&[])
    }

    /// Like [`Self::restart`], with further environment variables.
    pub(super) fn restart_with(self, further: &[(&'static str, String)]) -> Self {
        let Self { processes, limit, .. } = self;
        let Processes::Standalone(old, folder) = processes else { panic!("this is a cluster") };
        old.signal(Signal::TERM);
        let ended = old.wait();
        assert!(ended.0.success(), "{ended:?}");
        let [mqtt, stomp, stream] = [(); 3].map(|()| free_address());
        let options = options(limit, [mqtt, stomp, stream], further);
        let broker = Broker::begin(&Options { data_dir: Some(folder.data()), ..options });
        // A process that has only just been spawned may still report its parent's memory.
        pause(SAMPLE_INTERVAL);
        let peaks = vec![sample_peak(&broker)];
        broker.wait_for_banner();
        let listeners = vec![Listeners { amqp: broker.amqp(), mqtt, stomp, stream }];
        Self { processes: Processes::Standalone(Box::new(broker), folder), listeners, peaks, limit }
    }

    pub(super) fn brokers(&self) -> Vec<&Broker> {
        self.processes.brokers()
    }

    pub(super) fn first(&self) -> Listeners {
        self.listeners[0]
    }

    /// Returns the node of the `n`th client, so that clients spread over all nodes.
    pub(super) fn nth(&self, n: usize) -> Listeners {
        self.listeners[n % self.listeners.len()]
    }

    pub(super) fn http(&self) -> Management {
        Management(self.brokers()[0].management())
    }

    /// Runs `load` beside a bystander on each node, which has a vhost of its own.
    pub(super) fn beside_bystanders(&self, load: impl FnOnce()) {
        let rights = r#"{"configure": ".*", "write": ".*", "read": ".*"}"#;
        assert_eq!(self.http().request("PUT", "/api/vhosts/other", "{}").0, 201);
        assert!(self.http().request("PUT", "/api/permissions/other/guest", rights).0 < 300);
        self.beside_returning_bystanders(load);
    }

    /// Like [`Self::beside_bystanders`], in the vhost that an earlier call has created.
    pub(super) fn beside_returning_bystanders(&self, load: impl FnOnce()) {
        let start = |node: &Listeners| {
            let mut client =
                Client::login(node.amqp, &Login { vhost: "other", ..Login::default() });
            client.open(1);
            Bystander::with(client, BYSTANDER_BYTES, BYSTANDER_TIMEOUT)
        };
        let bystanders = Vec::from_iter(self.listeners.iter().map(start));
        load();
        for bystander in bystanders {
            eprintln!("measured: {:?}", bystander.finish());
        }
        self.check_peaks();
    }

    /// Raises or clears the memory alarm of a standalone broker, and waits for the change.
    pub(super) fn set_memory_alarm(&self, is_raised: bool) {
        let watermark = if is_raised { "0" } else { "0.6" };
        tool_ok("ctl", &self.brokers()[0].data_dir(), &["set_vm_memory_high_watermark", watermark]);
        self.await_alarm(is_raised);
    }

    pub(super) fn await_alarm(&self, is_raised: bool) {
        let status = if is_raised { 503 } else { 200 };
        eventually("the alarm changes", TIMEOUT, || {
            (self.http().request("GET", "/api/health/checks/alarms", "").0 == status).then_some(())
        });
    }

    /// Returns the peak of each broker so far, in bytes.
    pub(super) fn peaks(&self) -> Vec<usize> {
        self.peaks.iter().map(|peak| peak.load(Ordering::Relaxed)).collect()
    }

    /// Checks that the budget alone has held the load.
    pub(super) fn check_no_alarm(&self) {
        for broker in self.brokers() {
            assert!(!broker.log().contains("memory alarm on"), "{}", broker.log());
        }
    }

    pub(super) fn check_peaks(&self) {
        let peaks_mib: Vec<_> = self.peaks().iter().map(|peak| peak / MIB).collect();
        let summary = format!("peaks of {peaks_mib:?} MiB with a limit of {}", self.limit / MIB);
        eprintln!("measured: {summary}");
        let allowed = self.limit / 100 * PEAK_PERCENT_MAX;
        assert!(self.peaks().iter().all(|peak| *peak < allowed), "{summary}");
    }
}

impl Processes {
    fn brokers(&self) -> Vec<&Broker> {
        match self {
            Self::Standalone(broker, _) => vec![broker],
            Self::Cluster(nodes) => nodes.iter().map(Node::broker).collect(),
        }
    }
}

fn options(
    limit: usize,
    addresses: [SocketAddr; 3],
    further: &[(&'static str, String)],
) -> Options {
    let all = [&settings(limit, addresses), further].concat();
    all.iter().fold(Options::default(), |options, (key, text)| options.set(key, text))
}

fn settings(limit: usize, [mqtt, stomp, stream]: [SocketAddr; 3]) -> [(&'static str, String); 6] {
    [
        ("LEVERET_RESOURCES_TOTAL_MEMORY_AVAILABLE_OVERRIDE_VALUE", limit.to_string()),
        ("LEVERET_MQTT_LISTEN", mqtt.to_string()),
        ("LEVERET_STOMP_LISTEN", stomp.to_string()),
        ("LEVERET_STREAM_LISTEN", stream.to_string()),
        // Only the budget is to limit the size of a message.
        ("LEVERET_MQTT_MAX_PACKET_SIZE_AUTHENTICATED", (64 * MIB).to_string()),
        ("LEVERET_STOMP_MAX_FRAME_SIZE", (64 * MIB).to_string()),
    ]
}

/// Returns a peak that a thread keeps up to date until the broker has exited. The kernel's own peak
/// includes code and mapped files, which it would drop under a real limit.
fn sample_peak(broker: &Broker) -> Arc<AtomicUsize> {
    let memory = broker.memory().unwrap();
    let peak = Arc::new(AtomicUsize::new(memory.anonymous_kib() as usize * KIB));
    let shared = Arc::clone(&peak);
    std::thread::spawn(move || {
        while let Some(kib) = memory.try_anonymous_kib() {
            shared.fetch_max(kib as usize * KIB, Ordering::Relaxed);
            pause(SAMPLE_INTERVAL);
        }
    });
    peak
}
