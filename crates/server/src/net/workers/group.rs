//! A group of threads with one run queue and one poller. The threads carry out the steps of its
//! [`Schedule`].

#![expect(clippy::disallowed_methods, reason = "the schedule needs a finer clock than the node")]

use std::cell::{Cell, RefCell};
use std::io;
use std::sync::Arc;
use std::task::Waker;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use mio::{Interest, Poll, Registry, Token};
use parking_lot::{Mutex, MutexGuard};
use slab::Slab;
use tokio::runtime::Handle;
use tracing::warn;

use super::Workers;
use super::cost::{LongTurns, thread_cpu_ns};
use super::poller::Poller;
use super::schedule::{Help, Pass, Rest, Schedule, Step};
use super::socket::Socket;
use super::task::Task;

/// The interval of the watchdog. An unexpectedly long turn delays other connections by up to two.
const TICK: Duration = Duration::from_millis(2);

/// The token of the event that interrupts the poller. No task has this key.
const INTERRUPT: Token = Token(usize::MAX);

thread_local! {
    /// The group of this thread, unless the thread is in slow work.
    static CURRENT: RefCell<Option<Arc<Group>>> = const { RefCell::new(None) };
    /// Whether the current turn has had slow work, which keeps no other task waiting.
    static WAS_REPLACED: Cell<bool> = const { Cell::new(false) };
}

pub(super) struct Group {
    state: Mutex<State>,
    /// Never contended: the schedule gives the poller to one thread at a time.
    poller: Mutex<Poller>,
    registry: Registry,
    interrupt: mio::Waker,
    runtime: Handle,
    size: usize,
    started_at: Instant,
}

struct State {
    schedule: Schedule<Arc<Task>, Worker>,
    tasks: Slab<Arc<Task>>,
    /// The tasks that wait for the end of the pass.
    after_pass: Vec<Waker>,
    is_stopped: bool,
}

#[derive(Clone)]
struct Worker(Thread);

impl PartialEq for Worker {
    fn eq(&self, other: &Self) -> bool {
        self.0.id() == other.0.id()
    }
}

impl Group {
    pub(super) fn new(size: usize, runtime: Handle) -> io::Result<Arc<Self>> {
        let poll = Poll::new()?;
        let state = State {
            schedule: Schedule::new(size),
            tasks: Slab::new(),
            after_pass: Vec::new(),
            is_stopped: false,
        };
        Ok(Arc::new(Self {
            state: Mutex::new(state),
            registry: poll.registry().try_clone()?,
            interrupt: mio::Waker::new(poll.registry(), INTERRUPT)?,
            poller: Mutex::new(Poller::new(poll)),
            runtime,
            size,
            started_at: Instant::now(),
        }))
    }

    /// Starts the regular threads.
    pub(super) fn start(self: &Arc<Self>) -> io::Result<()> {
        (0..self.size).try_for_each(|_| self.spawn_thread())
    }

    fn spawn_thread(self: &Arc<Self>) -> io::Result<()> {
        let group = Arc::clone(self);
        thread::Builder::new().name("connections".into()).spawn(move || group.work()).map(drop)
    }

    /// Registers a socket and starts its task.
    pub(super) fn spawn<S, F>(
        self: &Arc<Self>,
        mut socket: S,
        workers: Workers,
        serve: impl FnOnce(Socket<S>) -> F,
    ) -> io::Result<Arc<Task>>
    where
        S: mio::event::Source,
        F: Future<Output = ()> + Send + 'static,
    {
        let task = {
            let mut state = self.state.lock();
            let entry = state.tasks.vacant_entry();
            let task = Arc::new(Task::new(Arc::clone(self), entry.key()));
            Arc::clone(entry.insert(task))
        };
        // Closing the socket ends its registration. A late event can reach the next task with this
        // key, which then makes one system call in vain.
        self.registry
            .register(&mut socket, Token(task.key), Interest::READABLE | Interest::WRITABLE)
            .inspect_err(|_| self.forget(task.key))?;
        task.start(Box::pin(serve(Socket::new(socket, Arc::clone(&task.readiness)))), workers);
        if !self.queue(Arc::clone(&task)) {
            task.cancel();
        }
        Ok(task)
    }

    /// Queues a woken task. Returns false if the group has stopped.
    pub(super) fn queue(self: &Arc<Self>, task: Arc<Task>) -> bool {
        let mut state = self.state.lock();
        if state.is_stopped {
            return false;
        }
        state.push(task);
        self.unlock(state);
        true
    }

    /// Removes a task that has ended.
    pub(super) fn forget(&self, key: usize) {
        self.state.lock().tasks.remove(key);
    }

    /// Ends all tasks and threads.
    pub(super) fn stop(&self) {
        let tasks: Vec<_> = {
            let mut state = self.state.lock();
            state.is_stopped = true;
            state.schedule.clear();
            state.after_pass.clear();
            state.schedule.sleepers().iter().for_each(|sleeper| sleeper.0.unpark());
            state.tasks.iter().map(|(_, task)| Arc::clone(task)).collect()
        };
        self.interrupt_poller();
        tasks.iter().for_each(|task| task.cancel());
    }

    /// Lets another thread stand in for this one until the result is dropped. Returns `None` if
    /// this thread is not a worker or is already replaced.
    pub(super) fn replace_current_thread() -> Option<Replaced> {
        let group = CURRENT.take()?;
        WAS_REPLACED.set(true);
        let mut state = group.state.lock();
        state.schedule.block();
        group.unlock(state);
        Some(Replaced(group))
    }

    /// Returns whether this thread has a group with queued tasks.
    pub(super) fn current_has_queued() -> bool {
        CURRENT
            .with_borrow(|it| it.as_ref().is_some_and(|it| it.state.lock().schedule.has_queued()))
    }

    /// Has `waker` woken at the end of the pass of this thread's group, if tasks are waiting.
    pub(super) fn join_current_pass(waker: &Waker) -> Option<Pass> {
        CURRENT.with_borrow(|group| {
            let mut state = group.as_ref()?.state.lock();
            // The waker would keep a stopped group alive.
            let pass = if state.is_stopped { None } else { state.schedule.join_pass() }?;
            state.after_pass.push(waker.clone());
            Some(pass)
        })
    }

    /// Returns whether this thread has a group that is still in `pass`.
    pub(super) fn current_is_in(pass: Pass) -> bool {
        CURRENT.with_borrow(|it| it.as_ref().is_some_and(|it| it.state.lock().schedule.is_in(pass)))
    }

    /// Releases the lock, and then wakes a thread if the schedule needs one.
    fn unlock(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let help = state.schedule.help();
        drop(state);
        match help {
            None => {}
            Some(Help::Poller) => self.interrupt_poller(),
            Some(Help::Sleeper(Worker(thread))) => thread.unpark(),
            Some(Help::NewThread) => {
                if let Err(error) = self.spawn_thread() {
                    warn!(%error, "cannot start a thread; connections wait for slow work");
                    self.state.lock().schedule.spawn_failed();
                }
            }
        }
    }

    fn interrupt_poller(&self) {
        if let Err(error) = self.interrupt.wake() {
            exit_on_failure(&error);
        }
    }

    fn now_ns(&self) -> u64 {
        self.started_at.elapsed().as_nanos() as u64
    }

    /// Runs a thread.
    fn work(self: Arc<Self>) {
        let _runtime = self.runtime.enter();
        CURRENT.set(Some(Arc::clone(&self)));
        let me = Worker(thread::current());
        let mut now_ns = self.now_ns();
        let mut wakers = Vec::new();
        let mut long_turns = LongTurns::default();
        let mut state = self.state.lock();
        while !state.is_stopped {
            match state.schedule.next(&me, now_ns) {
                Step::Run(task, turn) => {
                    self.unlock(state);
                    let is_woken = task.run();
                    now_ns = self.now_ns();
                    let long_ns = long_turns.measure(turn.elapsed_ns(now_ns), thread_cpu_ns);
                    task.cost.note_turn(if WAS_REPLACED.take() { 0 } else { long_ns });
                    state = self.state.lock();
                    state.schedule.finish(turn, now_ns);
                    if is_woken && !state.is_stopped {
                        state.push(task);
                    }
                }
                Step::Poll { wait } => {
                    drop(state);
                    (state, now_ns) = self.poll(wait);
                }
                Step::EndPass => {
                    std::mem::swap(&mut state.after_pass, &mut wakers);
                    MutexGuard::unlocked(&mut state, || wakers.drain(..).for_each(Waker::wake));
                }
                Step::Sleep => {
                    state = self.sleep(state, &me);
                    now_ns = self.now_ns();
                }
                Step::Exit => break,
            }
        }
    }

    /// Queues the tasks whose sockets are ready. Returns the lock and the time.
    fn poll(&self, wait: bool) -> (MutexGuard<'_, State>, u64) {
        let mut poller = self.poller.lock();
        let events = poller.poll(wait).unwrap_or_else(|error| exit_on_failure(&error));
        let now_ns = self.now_ns();
        let mut state = self.state.lock();
        state.schedule.polled(now_ns);
        for event in events {
            let Some(task) = state.tasks.get(event.token().0) else { continue };
            task.readiness.note(event);
            if !state.is_stopped && task.mark_woken() {
                let task = Arc::clone(task);
                state.push(task);
            }
        }
        (state, now_ns)
    }

    /// Sleeps until this thread is needed or the group stops, as the watchdog if there is none.
    fn sleep<'a>(
        self: &'a Arc<Self>,
        mut state: MutexGuard<'a, State>,
        me: &Worker,
    ) -> MutexGuard<'a, State> {
        while !state.is_stopped {
            match state.schedule.rest(me) {
                Rest::Over => break,
                Rest::UntilUnparked => MutexGuard::unlocked(&mut state, thread::park),
                Rest::OneTick => {
                    let since = Instant::now();
                    MutexGuard::unlocked(&mut state, || thread::park_timeout(TICK));
                    if since.elapsed() >= TICK {
                        state.schedule.tick();
                        self.unlock(state);
                        state = self.state.lock();
                    }
                }
            }
        }
        state
    }
}

impl State {
    fn push(&mut self, task: Arc<Task>) {
        let cost_ns = task.cost.ns();
        let weight = task.cost.weight();
        self.schedule.push(task, cost_ns, weight);
    }
}

/// Marks the current thread as being in slow work.
pub(super) struct Replaced(Arc<Group>);

impl Drop for Replaced {
    fn drop(&mut self) {
        self.0.state.lock().schedule.unblock();
        CURRENT.set(Some(Arc::clone(&self.0)));
    }
}

/// Exits the process after a failure of the poller, which would leave clients waiting forever.
fn exit_on_failure(error: &io::Error) -> ! {
    tracing::error!(%error, "cannot poll the client sockets; exiting");
    std::process::abort()
}
