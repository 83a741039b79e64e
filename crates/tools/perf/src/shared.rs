//! State shared by the threads of a run: the plan, the clock, the start and stop signals, and the
//! counters.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::SyncSender;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::error::PerfError;
use super::latency::{Clock, Latency};
use super::options::RunPlan;
use super::window::Window;
use leveret_client::POLL_INTERVAL;

/// Time allowed after the end of a run for operations in flight to complete.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// A notification from a worker thread to the session.
#[derive(Debug)]
pub(super) enum Event {
    /// The worker is connected and ready to start.
    Ready,
    /// A producer has finished, and the broker has read all its messages.
    ProducerDone,
    /// A consumer, or the thread of the idle connections, has stopped normally.
    ConsumerDone,
    Failed(PerfError),
}

/// The shared state of one run.
pub(super) struct Run {
    pub(super) plan: RunPlan,
    pub(super) clock: Clock,
    /// Distinguishes the stamps of this run from those of other runs.
    pub(super) id: u16,
    /// The start time, set by the session once all workers are ready; 0 until then.
    started_ns: Mutex<u64>,
    started: Condvar,
    /// Messages due before this time are not measured: the warm-up, and any earlier backlog.
    pub(super) measure_from_ns: AtomicU64,
    stop_producing: AtomicBool,
    stop_consuming: AtomicBool,
    pub(super) producers: Vec<ProducerState>,
    pub(super) consumers: Vec<ConsumerState>,
}

impl Run {
    pub(super) fn new(plan: RunPlan) -> Self {
        let clock = Clock::new();
        let producers = (0..plan.producers).map(|_| ProducerState::new(&plan)).collect();
        let consumers = (0..plan.consumers).map(|_| ConsumerState::new(&plan)).collect();
        Self {
            id: (clock.now_ns() / 1_000) as u16,
            plan,
            clock,
            started_ns: Mutex::new(0),
            started: Condvar::new(),
            measure_from_ns: AtomicU64::new(clock.now_ns()),
            stop_producing: AtomicBool::new(false),
            stop_consuming: AtomicBool::new(false),
            producers,
            consumers,
        }
    }

    /// Releases the waiting producers.
    pub(super) fn start(&self) {
        *self.started_ns.lock() = self.clock.now_ns();
        self.started.notify_all();
    }

    /// Waits for [`Self::start`] and returns the start time, or `None` if the run stops first.
    pub(super) fn wait_for_start(&self) -> Option<u64> {
        let mut started_ns = self.started_ns.lock();
        while *started_ns == 0 {
            if self.producing_stopped() {
                return None;
            }
            self.started.wait_for(&mut started_ns, POLL_INTERVAL);
        }
        Some(*started_ns)
    }

    pub(super) fn stop_producing(&self) {
        self.stop_producing.store(true, Relaxed);
    }

    pub(super) fn producing_stopped(&self) -> bool {
        self.stop_producing.load(Relaxed)
    }

    pub(super) fn stop_consuming(&self) {
        self.stop_consuming.store(true, Relaxed);
    }

    pub(super) fn consuming_stopped(&self) -> bool {
        self.stop_consuming.load(Relaxed)
    }

    /// Sleeps until `due_ns`, or until the producers are stopped.
    pub(super) fn sleep_until(&self, due_ns: u64) {
        while !self.producing_stopped() {
            let left = due_ns.saturating_sub(self.clock.now_ns());
            if left == 0 {
                return;
            }
            thread::sleep(Duration::from_nanos(left).min(POLL_INTERVAL));
        }
    }

    /// Sums one counter over all producers.
    pub(super) fn producer_total(&self, counter: impl Fn(&ProducerState) -> &AtomicU64) -> u64 {
        self.producers.iter().map(|producer| counter(producer).load(Relaxed)).sum()
    }

    /// Sums one counter over all consumers.
    pub(super) fn consumer_total(&self, counter: impl Fn(&ConsumerState) -> &AtomicU64) -> u64 {
        self.consumers.iter().map(|consumer| counter(consumer).load(Relaxed)).sum()
    }

    /// Returns the number of producers that the broker has blocked.
    pub(super) fn n_blocked(&self) -> usize {
        self.producers.iter().filter(|producer| producer.blocked.load(Relaxed)).count()
    }
}

/// Written by one producer's threads and read by the session. Aligned so that two producers never
/// share a cache line.
#[repr(align(128))]
pub(super) struct ProducerState {
    pub(super) sent: AtomicU64,
    pub(super) confirmed: AtomicU64,
    pub(super) nacked: AtomicU64,
    /// Finished round trips.
    pub(super) completed: AtomicU64,
    pub(super) blocked: AtomicBool,
    /// Whether `connection.close` was sent.
    pub(super) close_sent: AtomicBool,
    /// Whether `connection.close-ok` was received, which means the broker has read every message.
    pub(super) closed: AtomicBool,
    pub(super) window: Mutex<Window>,
    /// Signalled when a slot in `window` becomes free.
    pub(super) capacity_freed: Condvar,
    /// Time until a confirm, or the duration of a round trip.
    pub(super) response_latency: Mutex<Latency>,
    /// Delay between a message's due time and its write: the generator's own share of the latency.
    pub(super) send_lag: Mutex<Latency>,
}

impl ProducerState {
    fn new(plan: &RunPlan) -> Self {
        let latency = || Mutex::new(Latency::per_thread(plan.producers as usize));
        Self {
            sent: AtomicU64::new(0),
            confirmed: AtomicU64::new(0),
            nacked: AtomicU64::new(0),
            completed: AtomicU64::new(0),
            blocked: AtomicBool::new(false),
            close_sent: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            window: Mutex::new(Window::new(plan.confirms)),
            capacity_freed: Condvar::new(),
            response_latency: latency(),
            send_lag: latency(),
        }
    }
}

/// Written by one consumer's thread and read by the session.
#[repr(align(128))]
pub(super) struct ConsumerState {
    pub(super) received: AtomicU64,
    pub(super) out_of_order: AtomicU64,
    pub(super) latency: Mutex<Latency>,
}

impl ConsumerState {
    fn new(plan: &RunPlan) -> Self {
        Self {
            received: AtomicU64::new(0),
            out_of_order: AtomicU64::new(0),
            latency: Mutex::new(Latency::per_thread(plan.consumers as usize)),
        }
    }
}

/// Runs `work` and sends its final event, even if it panics.
pub(super) fn run_and_report(
    events: &SyncSender<Event>,
    done: Event,
    work: impl FnOnce() -> Result<(), PerfError>,
) {
    let mut end = FinalEventGuard { events, event: Some(Event::Failed(PerfError::Thread)) };
    end.event = Some(work().map_or_else(Event::Failed, |()| done));
}

/// Sends its event when dropped.
struct FinalEventGuard<'a> {
    events: &'a SyncSender<Event>,
    event: Option<Event>,
}

impl Drop for FinalEventGuard<'_> {
    fn drop(&mut self) {
        if let Some(event) = self.event.take() {
            // The session may already have ended.
            let _ = self.events.send(event);
        }
    }
}
