//! One member. It has a paused runtime of its own, which runs only while the simulator steps it.
//! Dropping it ends all its tasks and closes its connections, as killing a process does.

use std::cell::OnceCell;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;

use tokio::runtime::Runtime;

use super::super::copies::hosts::{NoFrames, identity};
use super::history::{History, Observed};
use super::*;
use crate::transport::Identity;
use crate::transport::simulated::Network as Wires;

/// The start of a member.
pub(super) struct Boot {
    pub(super) node: u64,
    pub(super) address: SocketAddr,
    pub(super) store: Arc<TestStore>,
    pub(super) others: Vec<(NodeId, Arc<str>)>,
    /// The time on the machine's clock, in milliseconds.
    pub(super) clock_ms: u64,
}

/// A process that has registered.
pub(super) struct Serving {
    pub(super) incarnation: Incarnation,
    pub(super) machine: Arc<Observed>,
    pub(super) raft: Raft<types::Config>,
}

/// A running process.
pub(super) struct Process {
    /// Runs until the process stops by itself, and returns the reason.
    main: Pin<Box<dyn Future<Output = String>>>,
    serving: Rc<OnceCell<Serving>>,
    pub(super) proposals: Arc<Proposals>,
    pub(super) transport: Arc<Transport>,
    clock: Arc<AtomicU64>,
    lease: Arc<AtomicU64>,
    pub(super) shared: Arc<Shared>,
    address: SocketAddr,
    network: Wires,
    /// The time for which the process has not run, in milliseconds.
    missed_ms: u64,
    pub(super) runtime: Runtime,
}

pub(super) fn paused_runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
}

impl Process {
    pub(super) fn start(boot: Boot, network: &Wires, history: &Arc<Mutex<History>>) -> Self {
        let Boot { node: me, address, store, others, clock_ms } = boot;
        let (runtime, clock) = (paused_runtime(), Arc::new(AtomicU64::new(clock_ms)));
        let (read, set) = (Arc::clone(&clock), Arc::clone(&clock));
        let now = Arc::new(move || Timestamp(read.load(Ordering::SeqCst)));
        let transport =
            runtime.block_on(async { Transport::new(Identity { clock: now, ..identity(7, me) }) });
        transport
            .set_clock_stepper(move |ms| _ = set.fetch_add(ms.cast_unsigned(), Ordering::SeqCst));
        transport.set_address(&address.to_string());
        network.listen(address);
        let member = MemberConfig {
            transport: Arc::clone(&transport),
            address: address.to_string().into(),
            role: NodeRole::Data,
            others,
            store: DataDirId(me.into()),
            durable: Arc::new(|| 0),
        };
        let thread = RaftThread {
            me,
            shared: Arc::new(Shared::new(TopologyConfig::default(), me, store.starts())),
            proposals: Arc::default(),
            member: Some(member),
            lease: Arc::default(),
        };
        thread.shared.level.set_max(FeatureLevel::SUPPORTED);
        let (proposals, lease) = (Arc::clone(&thread.proposals), Arc::clone(&thread.lease));
        let shared = Arc::clone(&thread.shared);
        let (serving, network) = (Rc::default(), network.clone());
        let main = Box::pin(serve(thread, store, Rc::clone(&serving), Arc::clone(history)));
        Self {
            main,
            serving,
            proposals,
            transport,
            clock,
            lease,
            shared,
            address,
            network,
            missed_ms: 0,
            runtime,
        }
    }

    /// Runs the process for `ms`. Returns the reason if it has stopped.
    pub(super) fn step(&mut self, ms: u64) -> Option<String> {
        let missed = Duration::from_millis(std::mem::take(&mut self.missed_ms));
        self.clock.fetch_add(ms, Ordering::SeqCst);
        let step = async {
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            self.network.accept(self.address, &self.transport);
            tokio::select! {
                biased;
                reason = &mut self.main => Some(reason),
                () = tokio::time::sleep(Duration::from_millis(ms)) => None,
            }
        };
        self.network.on_host(self.address, || self.runtime.block_on(step))
    }

    /// Lets `ms` pass while the process is suspended.
    pub(super) fn miss(&mut self, ms: u64) {
        self.clock.fetch_add(ms, Ordering::SeqCst);
        self.missed_ms += ms;
    }

    pub(super) fn serving(&self) -> Option<&Serving> {
        self.serving.get()
    }

    pub(super) fn now(&self) -> Timestamp {
        Timestamp(self.clock.load(Ordering::SeqCst))
    }

    pub(super) fn has_lease(&self) -> bool {
        self.now().0 < self.lease.load(Ordering::Acquire)
    }

    pub(super) fn may_deliver(&self) -> bool {
        let usual = crate::liveness::delivery_end(Timestamp(self.lease.load(Ordering::Acquire)));
        self.now() < usual.max(self.shared.long_lease.lock().until())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.network.stop_listening(self.address);
    }
}

/// The work of [`RaftThread::run`], and of the server once Raft is open.
async fn serve(
    thread: RaftThread,
    store: Arc<TestStore>,
    serving: Rc<OnceCell<Serving>>,
    history: Arc<Mutex<History>>,
) -> String {
    let (leader, started) =
        match thread.start(store, Bootstrap { commands: first(), now: NOW }).await {
            Ok(started) => started,
            Err(error) => return error.to_string(),
        };
    let incarnation = started.incarnation.unwrap();
    let machine = Arc::new(Observed::new(thread.me, started.state, history));
    thread.shared.attach(Arc::downgrade(&machine) as _);
    thread.member.as_ref().unwrap().transport.start_frames(incarnation, Arc::new(NoFrames));
    serving.get_or_init(|| Serving { incarnation, machine, raft: leader.raft.clone() });
    thread.proposals.run(&leader, &thread.shared).await.unwrap_err()
}
