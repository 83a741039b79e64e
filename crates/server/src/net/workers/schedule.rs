//! Decides what each thread of a group does next, and when another one is needed. This module does
//! no IO and reads no clock.
//!
//! The *load* is the estimated CPU time of the queued and running turns. One thread is always
//! *busy* or waits for the sockets, and each [`BACKLOG_NS`] of load calls for one more.
//!
//! A *pass* begins when a task asks to be woken at its end. It lasts until no task is queued and no
//! socket is ready, or for [`PASS_NS_MAX`].

use super::run_queue::{RunQueue, Weight};

/// The load per busy thread, in nanoseconds. It is many times the cost of waking a thread, and
/// about the longest that a ready connection waits while threads are asleep.
pub(super) const BACKLOG_NS: u64 = 250_000;

/// The interval at which the sockets are checked while the queue is never empty, in nanoseconds.
const POLL_INTERVAL_NS: u64 = 200_000;

/// The longest pass, in nanoseconds. It is the most that output waits for more.
const PASS_NS_MAX: u64 = 500_000;

/// The number of idle ticks after which the watchdog pauses, so that an idle broker does not wake.
const IDLE_TICKS_MAX: u32 = 5;

/// The most threads that replace blocked ones. Further blocking work occupies the regular threads.
const REPLACEMENTS_MAX: usize = 256;

/// The run queue of tasks `T`, and the state of the threads `W` that serve it.
pub(super) struct Schedule<T, W> {
    /// The ready tasks with their costs.
    queue: RunQueue<(T, u64)>,
    load_ns: u64,
    /// The number of regular threads.
    size: usize,
    n_threads: usize,
    /// The threads that neither sleep nor wait for the sockets, including those just woken.
    n_busy: usize,
    /// The busy threads that are in a turn.
    n_running: usize,
    /// The running turns that began before the watchdog last found a stall.
    n_stalled: usize,
    /// The running turns that have announced slow work.
    n_blocked: usize,
    /// The sleeping threads. The last is woken next, and the first is the watchdog.
    sleepers: Vec<W>,
    poller: Poller,
    polled_at_ns: u64,
    /// Whether a turn has begun since the last poll.
    has_run: bool,
    pass: Pass,
    /// When the current pass ends at the latest, or `None` between passes.
    pass_ends_at_ns: Option<u64>,
    watchdog: Watchdog,
}

/// The number of a pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pass(u64);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Poller {
    Free,
    /// A thread that is not busy waits for the sockets.
    Waiting,
    /// A busy thread has the poller and returns at once.
    Returning,
}

#[derive(Default)]
struct Watchdog {
    /// Whether a turn has begun since the last tick.
    has_progress: bool,
    n_idle_ticks: u32,
    /// The number of stalls found.
    n_stalls: u64,
}

/// The next action of a thread.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<T> {
    /// Run a turn, then call [`Schedule::finish`].
    Run(T, Running),
    /// Poll the sockets, then call [`Schedule::polled`].
    Poll { wait: bool },
    /// Wake the tasks that have joined the pass.
    EndPass,
    /// Sleep as [`Schedule::rest`] says.
    Sleep,
    /// End, because the thread that this one replaced is back.
    Exit,
}

/// A turn in progress.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Running {
    cost_ns: u64,
    weight: Weight,
    began_at_ns: u64,
    n_stalls: u64,
}

impl Running {
    pub(super) fn elapsed_ns(&self, now_ns: u64) -> u64 {
        now_ns - self.began_at_ns
    }
}

/// A thread to wake.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Help<W> {
    /// Interrupt the thread that waits for the sockets.
    Poller,
    /// Unpark this thread.
    Sleeper(W),
    /// Start a thread, or call [`Schedule::spawn_failed`].
    NewThread,
}

/// How a thread that was told to sleep continues.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rest {
    /// It is busy again.
    Over,
    /// Sleep until unparked.
    UntilUnparked,
    /// Sleep for one tick, then call [`Schedule::tick`].
    OneTick,
}

impl<T, W: Clone + PartialEq> Schedule<T, W> {
    /// Creates the schedule of `size` threads, which start busy.
    pub(super) fn new(size: usize) -> Self {
        Self {
            queue: RunQueue::new(),
            load_ns: 0,
            size,
            n_threads: size,
            n_busy: size,
            n_running: 0,
            n_stalled: 0,
            n_blocked: 0,
            sleepers: Vec::new(),
            poller: Poller::Free,
            polled_at_ns: 0,
            has_run: false,
            pass: Pass::default(),
            pass_ends_at_ns: None,
            watchdog: Watchdog::default(),
        }
    }

    /// Queues a task whose turns take about `cost_ns`. One task can occupy only one thread, so its
    /// cost is capped.
    pub(super) fn push(&mut self, task: T, cost_ns: u64, weight: Weight) {
        let cost_ns = cost_ns.min(BACKLOG_NS);
        self.load_ns += cost_ns;
        self.queue.push((task, cost_ns), weight);
    }

    /// Drops the queued tasks, when the group stops.
    pub(super) fn clear(&mut self) {
        self.load_ns -= self.queue.drain().map(|(_, cost_ns)| cost_ns).sum::<u64>();
    }

    /// Returns the next step of a busy thread.
    pub(super) fn next(&mut self, thread: &W, now_ns: u64) -> Step<T> {
        let can_poll = self.poller == Poller::Free;
        let is_quiet = self.queue.is_empty() && !(can_poll && self.has_run);
        if self.pass_ends_at_ns.take_if(|at_ns| is_quiet || now_ns >= *at_ns).is_some() {
            self.pass.0 += 1;
            return Step::EndPass;
        }
        let is_poll_due = if self.queue.is_empty() {
            self.pass_ends_at_ns.is_some()
        } else {
            now_ns > self.polled_at_ns + POLL_INTERVAL_NS
        };
        if can_poll && is_poll_due {
            self.poller = Poller::Returning;
            return Step::Poll { wait: false };
        }
        if let Some(((task, cost_ns), weight)) = self.queue.pop(now_ns) {
            self.n_running += 1;
            (self.has_run, self.watchdog.has_progress) = (true, true);
            let n_stalls = self.watchdog.n_stalls;
            return Step::Run(task, Running { cost_ns, weight, began_at_ns: now_ns, n_stalls });
        }
        self.n_busy -= 1;
        if can_poll && self.n_busy < self.n_wanted() {
            self.poller = Poller::Waiting;
            Step::Poll { wait: true }
        } else if self.n_threads > self.size + self.n_blocked && !self.sleepers.is_empty() {
            self.n_threads -= 1;
            Step::Exit
        } else {
            self.sleepers.push(thread.clone());
            Step::Sleep
        }
    }

    /// Returns the current pass, and begins one if tasks are queued. Call it in a turn.
    pub(super) fn join_pass(&mut self) -> Option<Pass> {
        if !self.queue.is_empty() {
            self.pass_ends_at_ns.get_or_insert(self.polled_at_ns + PASS_NS_MAX);
        }
        self.pass_ends_at_ns.map(|_| self.pass)
    }

    /// Returns whether `pass` has yet to end.
    pub(super) fn is_in(&self, pass: Pass) -> bool {
        self.pass == pass
    }

    /// Records the end of a turn.
    pub(super) fn finish(&mut self, turn: Running, now_ns: u64) {
        if turn.weight == Weight::Heavy {
            self.queue.note_heavy_turn(turn.elapsed_ns(now_ns), now_ns);
        }
        self.n_running -= 1;
        self.n_stalled -= usize::from(turn.n_stalls != self.watchdog.n_stalls);
        self.load_ns -= turn.cost_ns;
    }

    /// Records the end of a poll. Its thread is busy.
    pub(super) fn polled(&mut self, now_ns: u64) {
        debug_assert!(self.poller != Poller::Free);
        self.n_busy += usize::from(self.poller == Poller::Waiting);
        (self.poller, self.polled_at_ns, self.has_run) = (Poller::Free, now_ns, false);
    }

    /// Returns a thread to wake, if one is needed. Call it whenever the load may have grown, and
    /// at the start of each turn.
    pub(super) fn help(&mut self) -> Option<Help<W>> {
        let has_work =
            !self.queue.is_empty() || self.pass_ends_at_ns.is_some() || self.poller == Poller::Free;
        // Without a sleeper there is no watchdog, so no task may wait while a thread is idle.
        let is_unwatched = self.sleepers.is_empty() && self.poller == Poller::Waiting;
        if has_work
            && (is_unwatched || self.n_busy < self.n_wanted())
            && let Some(help) = self.recruit()
        {
            self.n_busy += 1;
            return Some(help);
        }
        if self.n_running > 0 && std::mem::take(&mut self.watchdog.n_idle_ticks) >= IDLE_TICKS_MAX {
            return self.sleepers.first().cloned().map(Help::Sleeper);
        }
        None
    }

    fn recruit(&mut self) -> Option<Help<W>> {
        if self.poller == Poller::Waiting {
            self.poller = Poller::Returning;
            return Some(Help::Poller);
        }
        self.sleepers.pop().map(Help::Sleeper).or_else(|| {
            let is_allowed = self.n_threads < self.size + self.n_blocked.min(REPLACEMENTS_MAX);
            self.n_threads += usize::from(is_allowed);
            is_allowed.then_some(Help::NewThread)
        })
    }

    fn n_wanted(&self) -> usize {
        let for_load = 1 + (self.load_ns / BACKLOG_NS) as usize;
        (for_load + self.n_stalled).min(self.size) + self.n_blocked
    }

    /// Takes back a [`Help::NewThread`].
    pub(super) fn spawn_failed(&mut self) {
        self.n_threads -= 1;
        self.n_busy -= 1;
    }

    /// Records that a turn begins slow work.
    pub(super) fn block(&mut self) {
        self.n_blocked += 1;
    }

    /// Records the end of that work.
    pub(super) fn unblock(&mut self) {
        self.n_blocked -= 1;
    }

    /// Returns how a thread continues after [`Step::Sleep`], and after each wake-up from it.
    pub(super) fn rest(&self, thread: &W) -> Rest {
        match self.sleepers.iter().position(|sleeper| sleeper == thread) {
            None => Rest::Over,
            Some(0) if self.watchdog.n_idle_ticks < IDLE_TICKS_MAX => Rest::OneTick,
            Some(_) => Rest::UntilUnparked,
        }
    }

    /// Looks for turns that take much longer than estimated. If no turn has begun since the last
    /// tick, each running one calls for another thread.
    pub(super) fn tick(&mut self) {
        if std::mem::take(&mut self.watchdog.has_progress) {
            return;
        }
        if self.n_running == self.n_stalled {
            self.watchdog.n_idle_ticks += 1;
        } else {
            self.n_stalled = self.n_running;
            self.watchdog.n_stalls += 1;
        }
    }

    /// Returns whether a task waits for a thread.
    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns the sleeping threads.
    pub(super) fn sleepers(&self) -> &[W] {
        &self.sleepers
    }
}

#[cfg(test)]
mod tests;
