//! Drives one run: starts the threads, tracks the time, prints progress lines, drains the messages
//! in flight and builds the summary.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use super::broker_cpu::Usage;
use super::error::PerfError;
use super::measure::Meter;
use super::options::{Pattern, Protocol, RunPlan};
use super::report::{Summary, progress_line};
use super::shared::{Event, GRACE_PERIOD, Run, run_and_report};
use super::topology::Topology;
use super::{amqp10, consumer, idle, producer, round_trip};
use leveret_client::{ClientError, POLL_INTERVAL, escape};

/// Bytes that a thread reads or writes at once. Holds thousands of small messages, yet stays in the
/// L2 cache after the kernel has copied it.
const BUFFER: usize = 128 * 1024;
/// Byte budget for the buffers of all threads.
const BUFFERS_TOTAL: usize = 512 * 1024 * 1024;
/// Minimum buffer size per thread.
const BUFFER_MIN: usize = 16 * 1024;
/// Stack size per thread. The call depth is small, and there may be thousands of threads.
const STACK_BYTES: usize = 256 * 1024;
/// The final drain ends when no message arrives for this long.
const DRAIN_STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A run with `--messages` and no `--duration` is aborted after this long without progress.
const RUN_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between counter checks during the final drain.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Time allowed for the producers to stop; longer than the sum of their own timeouts.
const STOP_TIMEOUT: Duration = GRACE_PERIOD.saturating_mul(4);

/// Runs a plan. Setting `interrupt` stops it gracefully. Progress lines and notes are written to
/// `progress_out`.
pub(super) fn run(
    plan: RunPlan,
    interrupt: &AtomicBool,
    progress_out: &mut dyn Write,
) -> Result<Summary, PerfError> {
    Usage::read(&plan.broker_pids)
        .map_err(|error| PerfError::Options(format!("--broker-pid: {error}")))?;
    let mut topology = Topology::declare(&plan)?;
    let notes = std::mem::take(&mut topology.notes);
    let keep = plan.keep;
    let mut result = prefill(&plan, interrupt, progress_out)
        .and_then(|()| execute(plan, topology.broker(), notes, interrupt, progress_out));
    if !keep && let Err(error) = topology.delete() {
        let note = format!("cannot delete the queues: {error}");
        let _ = writeln!(progress_out, "{}", escape::line(&note));
        if let Ok(summary) = &mut result {
            summary.notes.push(note);
        }
    }
    result
}

/// Publishes the messages of `--prefill` and waits for their confirms.
fn prefill(
    plan: &RunPlan,
    interrupt: &AtomicBool,
    progress_out: &mut dyn Write,
) -> Result<(), PerfError> {
    if plan.prefill == 0 {
        return Ok(());
    }
    let Summary { confirmed, interrupted, .. } =
        execute(plan.prefilling(), "", Vec::new(), interrupt, progress_out)?;
    if interrupted {
        return Err(PerfError::Interrupted);
    }
    if confirmed < plan.prefill.into() {
        let text = format!("--prefill: the broker took {confirmed} of {} messages", plan.prefill);
        return Err(PerfError::Options(text));
    }
    Ok(())
}

/// Runs the clients of a plan whose queues exist.
fn execute(
    plan: RunPlan,
    broker: &str,
    notes: Vec<String>,
    interrupt: &AtomicBool,
    progress_out: &mut dyn Write,
) -> Result<Summary, PerfError> {
    let run = Run::new(plan);
    // Each thread sends at most two events; the idle connections count as one thread.
    let (sender, events) = sync_channel(2 * (run.producers.len() + run.consumers.len() + 1));
    let mut session = RunSession::new(&run, events, interrupt, progress_out);
    notes.into_iter().for_each(|note| session.note(note));
    let result = thread::scope(|scope| {
        let result = session.start(scope, &sender);
        let result = result.and_then(|()| session.monitor()).and_then(|()| session.finish());
        run.stop_producing();
        run.stop_consuming();
        result
    });
    result.map(|()| session.summary(broker.to_owned()))
}

/// The function of a client's thread. It takes the client's index and its buffer size.
type Role = fn(&Run, usize, &SyncSender<Event>, usize) -> Result<(), PerfError>;

/// Returns the roles of the producers and of the consumers.
fn roles(plan: &RunPlan) -> (Role, Role) {
    match plan.pattern {
        _ if plan.protocol == Protocol::Amqp10 => (amqp10::producer::run, amqp10::consumer::run),
        Pattern::Pipeline => (producer::run, consumer::run),
        Pattern::Rpc => (round_trip::call, round_trip::server::serve),
        Pattern::Get => (round_trip::get, consumer::run),
        Pattern::Churn => (round_trip::churn, consumer::run),
    }
}

/// Returns the buffer size per thread in bytes.
fn buffer(plan: &RunPlan) -> usize {
    let threads = (plan.producers + plan.consumers).max(1) as usize;
    (BUFFERS_TOTAL / threads).clamp(BUFFER_MIN, BUFFER)
}

/// The body of a worker thread.
type Work<'r> = Box<dyn FnOnce(&SyncSender<Event>) -> Result<(), PerfError> + Send + 'r>;

struct RunSession<'r> {
    run: &'r Run,
    events: Receiver<Event>,
    interrupt: &'r AtomicBool,
    progress_out: &'r mut dyn Write,
    meter: Meter<'r>,
    ready: usize,
    producing: usize,
    consuming: usize,
    /// Set once the producers are asked to stop. A timeout then becomes a note instead of an error.
    stopping: bool,
    next_line: Instant,
    last_step: Instant,
    blocked: Duration,
    notes: Vec<String>,
}

impl<'r> RunSession<'r> {
    fn new(
        run: &'r Run,
        events: Receiver<Event>,
        interrupt: &'r AtomicBool,
        progress_out: &'r mut dyn Write,
    ) -> Self {
        let now = Instant::now();
        Self {
            run,
            events,
            interrupt,
            progress_out,
            meter: Meter::new(run),
            ready: 0,
            producing: 0,
            consuming: 0,
            stopping: false,
            next_line: now,
            last_step: now,
            blocked: Duration::ZERO,
            notes: Vec::new(),
        }
    }

    fn note(&mut self, note: String) {
        let _ = writeln!(self.progress_out, "{}", escape::line(&note));
        self.notes.push(note);
    }

    /// Starts the threads, consumers first so that no message waits for one.
    fn start<'s>(
        &mut self,
        scope: &'s Scope<'s, 'r>,
        events: &SyncSender<Event>,
    ) -> Result<(), PerfError> {
        let run = self.run;
        let size = buffer(&self.run.plan);
        let (produce, consume) = roles(&run.plan);
        let spawn = |done: Event, work: Work<'r>| {
            let events = events.clone();
            let thread = thread::Builder::new().stack_size(STACK_BYTES);
            thread
                .spawn_scoped(scope, move || run_and_report(&events, done, || work(&events)))
                .map_err(|source| {
                    PerfError::Client(ClientError::Resources {
                        what: "cannot start a thread".into(),
                        source,
                    })
                })
        };
        for index in 0..run.consumers.len() {
            spawn(Event::ConsumerDone, Box::new(move |events| consume(run, index, events, size)))?;
            self.consuming += 1;
        }
        self.wait_until_ready(run.consumers.len())?;
        for index in 0..run.producers.len() {
            spawn(Event::ProducerDone, Box::new(move |events| produce(run, index, events, size)))?;
            self.producing += 1;
        }
        self.wait_until_ready(run.consumers.len() + run.producers.len())?;
        if run.plan.idle_connections > 0 {
            spawn(Event::ConsumerDone, Box::new(move |events| idle::run(run, events)))?;
            self.consuming += 1;
            self.wait_until_ready(run.consumers.len() + run.producers.len() + 1)?;
        }
        self.meter.restart();
        run.start();
        Ok(())
    }

    /// Waits until `n` threads are ready. Handshakes time out, so each thread becomes ready or
    /// fails.
    fn wait_until_ready(&mut self, n: usize) -> Result<(), PerfError> {
        while self.ready < n {
            self.receive(POLL_INTERVAL)?;
            if self.interrupt.load(Relaxed) {
                return Err(PerfError::Interrupted);
            }
        }
        Ok(())
    }

    /// Handles the next event, waiting at most `wait`.
    fn receive(&mut self, wait: Duration) -> Result<(), PerfError> {
        match self.events.recv_timeout(wait) {
            Ok(Event::Ready) => self.ready += 1,
            Ok(Event::ProducerDone) => self.producing -= 1,
            Ok(Event::ConsumerDone) => self.consuming -= 1,
            Ok(Event::Failed(error)) if self.stopping && error.is_timeout() => {
                self.producing = self.producing.saturating_sub(1);
                self.note(format!("while stopping: {error}"));
            }
            Ok(Event::Failed(error)) => return Err(error),
            Err(_) => {}
        }
        Ok(())
    }

    /// Runs until the duration has elapsed, all messages are sent, or Ctrl-C is pressed.
    fn monitor(&mut self) -> Result<(), PerfError> {
        let started = Instant::now();
        let warm = started + self.run.plan.warmup;
        let end = self.run.plan.duration.map(|duration| warm + duration);
        (self.next_line, self.last_step) = (started + Duration::from_secs(1), started);
        let mut warming = warm > started;
        let mut last_progress = (started, self.meter.progress_counter());
        // No event announces the end of a drain, and the delay in noticing it lowers the rate.
        let poll = if self.run.plan.is_drain() { DRAIN_POLL_INTERVAL } else { POLL_INTERVAL };
        loop {
            let now = Instant::now();
            if warming && now >= warm {
                warming = false;
                self.meter.restart();
                self.next_line = now + Duration::from_secs(1);
            }
            if self.meter.progress_counter() != last_progress.1 {
                last_progress = (now, self.meter.progress_counter());
            }
            if end.is_none() && now - last_progress.0 > RUN_STALL_TIMEOUT {
                self.note(format!(
                    "no progress for {} s; stopping the run",
                    RUN_STALL_TIMEOUT.as_secs()
                ));
                break;
            }
            if end.is_some_and(|end| now >= end) || self.all_done() || self.interrupt.load(Relaxed)
            {
                break;
            }
            let wake = if warming { Some(warm) } else { end };
            self.step(wake.map_or(poll, |wake| wake - now).min(poll))?;
        }
        if warming && self.run.plan.is_drain() {
            self.note("the run ended during the warm-up, which was measured instead".to_owned());
        }
        Ok(())
    }

    fn all_done(&self) -> bool {
        let left = if self.run.producers.is_empty() { self.consuming } else { self.producing };
        let drained = || self.meter.received() >= self.meter.expected_deliveries();
        left == 0 || (self.run.plan.is_drain() && drained())
    }

    /// Handles at most one event, and prints a progress line if one is due.
    fn step(&mut self, wait: Duration) -> Result<(), PerfError> {
        let line_in = self.next_line.saturating_duration_since(Instant::now());
        self.receive(wait.min(line_in))?;
        let now = Instant::now();
        if self.run.n_blocked() > 0 {
            self.blocked += now - self.last_step;
        }
        self.last_step = now;
        if now >= self.next_line {
            self.next_line += Duration::from_secs(1);
            let tick = self.meter.tick();
            if !self.run.plan.quiet {
                let _ = writeln!(self.progress_out, "{}", progress_line(&self.run.plan, &tick));
            }
        }
        Ok(())
    }

    /// Stops the producers, drains the messages in flight, then stops the consumers.
    fn finish(&mut self) -> Result<(), PerfError> {
        let by_count = self.run.plan.messages.is_some() && self.all_done();
        self.meter.end_sending();
        self.meter.end_receiving();
        self.stopping = true;
        self.run.stop_producing();
        let deadline = Instant::now() + STOP_TIMEOUT;
        while self.producing > 0 && Instant::now() < deadline {
            self.step(POLL_INTERVAL)?;
        }
        if !self.run.producers.is_empty() && !self.run.consumers.is_empty() {
            self.drain(by_count)?;
        }
        self.run.stop_consuming();
        let deadline = Instant::now() + GRACE_PERIOD;
        while self.consuming > 0 && Instant::now() < deadline {
            self.step(POLL_INTERVAL)?;
        }
        self.meter.collect();
        Ok(())
    }

    /// Waits until every sent message is received or deliveries stall. Only a run limited by
    /// `--messages` waits for a long backlog.
    fn drain(&mut self, by_count: bool) -> Result<(), PerfError> {
        let started = Instant::now();
        let mut progress = (started, 0);
        loop {
            let received = self.meter.received();
            let now = Instant::now();
            if received != progress.1 {
                progress = (now, received);
            }
            let expired = !by_count && now - started > GRACE_PERIOD;
            let missing = self.meter.expected_deliveries().saturating_sub(received);
            if missing == 0 {
                return Ok(());
            }
            if now - progress.0 > DRAIN_STALL_TIMEOUT || expired {
                self.note(format!(
                    "{missing} messages had not arrived {} s after the last was sent",
                    (now - started).as_secs()
                ));
                return Ok(());
            }
            self.step(DRAIN_POLL_INTERVAL)?;
        }
    }

    fn summary(self, broker: String) -> Summary {
        let interrupted = self.interrupt.load(Relaxed);
        self.meter.summary(broker, self.blocked, interrupted, self.notes)
    }
}
