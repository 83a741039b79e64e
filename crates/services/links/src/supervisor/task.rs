//! The task of one link: its attempts, the delays between them, its completion and its cleanup.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use leveret_model::Timestamp;
use leveret_model::parameter::ParameterValue;
use leveret_model::view::{LinkCounts, LinkId, LinkState, LinkView};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::Environment;
use super::pace::Pacer;
use crate::backoff::Backoff;
use crate::log::Named;
use crate::plan::{Definition, Wanted};
use crate::{Ending, Host, Link, LinkContext, LinkError, LinkStatus, StopSignal, log};

/// The time that a link has for an orderly stop, and for its cleanup. It is dropped after that.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a link must stay connected before its earlier failures are forgotten.
pub(super) const HEALTHY_AFTER: Duration = Duration::from_secs(10);

/// The first delay before the deletion of a completed shovel is tried again.
const DELETE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// One definition of a link on this node. It lasts across stops and restarts.
pub(super) struct Instance {
    id: LinkId,
    link: Arc<dyn Link>,
    host: Arc<dyn Host>,
    environment: Arc<dyn Environment>,
    pacer: Arc<Pacer>,
    /// The parameter to delete on completion, for a dynamic shovel.
    parameter: Option<ParameterValue>,
    /// The time at which that parameter was set.
    defined_at: Option<Timestamp>,
    status: Arc<LinkStatus>,
    /// The time of the last change of state, in milliseconds.
    since: AtomicU64,
    is_completed: AtomicBool,
}

impl Instance {
    pub(super) fn new(
        environment: &Arc<dyn Environment>,
        pacer: Arc<Pacer>,
        id: &LinkId,
        wanted: &Wanted,
        defined_at: Option<Timestamp>,
    ) -> Result<Arc<Self>, LinkError> {
        let build = AssertUnwindSafe(|| environment.build_at(&wanted.definition, defined_at));
        Ok(Arc::new(Self {
            id: id.clone(),
            link: catch_unwind(build).unwrap_or_else(|_| Err(panicked()))?,
            host: environment.host(id, wanted.owner.as_ref()),
            environment: Arc::clone(environment),
            pacer,
            parameter: match &wanted.definition {
                Definition::Shovel(value) => Some(value.clone()),
                _ => None,
            },
            defined_at,
            status: Arc::default(),
            since: AtomicU64::new(environment.now().0),
            is_completed: AtomicBool::new(false),
        }))
    }

    pub(super) fn id(&self) -> &LinkId {
        &self.id
    }

    pub(super) fn counts(&self) -> LinkCounts {
        self.status.counts()
    }

    pub(super) fn view(&self) -> LinkView {
        let mut fields = self.link.fields();
        let current = self.status.fields();
        fields.retain(|(name, _)| current.iter().all(|(other, _)| other != name));
        fields.extend(current);
        let state = self.status.state().borrow().clone();
        let since = Timestamp(self.since.load(Ordering::Relaxed));
        LinkView { id: self.id.clone(), state, since, counts: self.counts(), fields }
    }

    fn context(&self, stop: StopSignal) -> LinkContext {
        let host = Arc::clone(&self.host);
        let status = Arc::clone(&self.status);
        LinkContext { id: self.id.clone(), host, status, stop }
    }
}

/// A spawned task. Dropping it aborts the task and those that it waits for.
pub(super) struct Task(JoinHandle<()>);

impl Task {
    /// Runs a link until `stop`, once `previous` has ended and `delay` has passed.
    pub(super) fn run(
        runtime: &Handle,
        previous: Option<Self>,
        instance: &Arc<Instance>,
        delay: Duration,
        stop: StopSignal,
    ) -> Self {
        let runner = Runner { cx: instance.context(stop), instance: Arc::clone(instance) };
        Self::after(runtime, previous, async move { runner.run(delay).await })
    }

    /// Deletes the resources of a removed link, once `previous` has ended.
    pub(super) fn clean_up(
        runtime: &Handle,
        previous: Option<Self>,
        instance: &Arc<Instance>,
    ) -> Self {
        let instance = Arc::clone(instance);
        Self::after(runtime, previous, async move {
            let (_running, stop) = StopSignal::channel();
            let cx = instance.context(stop);
            let turn = instance.pacer.turn().await;
            let cleaned =
                timeout(STOP_TIMEOUT, isolated(async { instance.link.clean_up(&cx).await }));
            if let Err(error) =
                turn.begin(cleaned).await.unwrap_or_else(|_| Err(LinkError::new("timed out")))
            {
                warn!("{} may have left resources at its upstream: {error}", Named(&cx.id));
            }
        })
    }

    pub(super) fn has_ended(&self) -> bool {
        self.0.is_finished()
    }

    pub(super) async fn ended(mut self) {
        let _aborted = (&mut self.0).await;
    }

    fn after(
        runtime: &Handle,
        previous: Option<Self>,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        Self(runtime.spawn(async move {
            if let Some(previous) = previous {
                previous.ended().await;
            }
            work.await;
        }))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct Runner {
    instance: Arc<Instance>,
    cx: LinkContext,
}

/// The recent failures of a link.
#[derive(Default)]
struct History {
    backoff: Backoff,
    log: log::Filter,
}

impl Runner {
    async fn run(&self, delay: Duration) {
        if !self.instance.is_completed.load(Ordering::Relaxed) {
            self.set_state(LinkState::Starting);
            if !self.forward(delay).await {
                return;
            }
            self.instance.is_completed.store(true, Ordering::Relaxed);
            self.set_state(LinkState::Stopped("it has moved all its messages".into()));
            info!("{} has moved all its messages", Named(&self.cx.id));
        }
        if let Some(value) = &self.instance.parameter {
            self.delete_parameter(value).await;
        }
    }

    /// Makes attempts until the link completes, is stopped or must not reconnect. Returns whether
    /// it has completed.
    async fn forward(&self, mut delay: Duration) -> bool {
        let mut history = History::default();
        while self.pause(delay).await {
            let turn = tokio::select! {
                biased;
                () = self.cx.stop.requested() => break,
                turn = self.instance.pacer.turn() => turn,
            };
            let ending = turn.begin(self.attempt(&mut history)).await;
            self.cx.status.count(|counts| counts.pending = 0);
            let error = match ending {
                Ok(Ending::Completed) => return true,
                Ok(Ending::Stopped) => break,
                Err(error) => error,
            };
            self.cx.status.count(|counts| counts.failures += 1);
            let first_delay = self.instance.link.reconnect_delay();
            let remark =
                if first_delay.is_some() { "" } else { "; it reconnects only when restarted" };
            let state = LinkState::Failed(format!("{error}{remark}").into());
            self.log(&mut history, &state);
            self.set_state(state);
            let Some(first_delay) = first_delay else { return false };
            delay = history.backoff.next(first_delay, self.instance.environment.random());
        }
        self.set_state(LinkState::Starting);
        false
    }

    /// Runs the link once, and follows the states that it reports.
    async fn attempt(&self, history: &mut History) -> Result<Ending, LinkError> {
        let mut states = self.cx.status.state();
        let mut run = pin!(isolated(async { self.instance.link.run(&self.cx).await }));
        let mut overdue = pin!(async {
            self.cx.stop.requested().await;
            sleep(STOP_TIMEOUT).await;
        });
        // An async block starts its timer when it is first polled.
        let until_healthy = || async { sleep(HEALTHY_AFTER).await };
        let mut healthy = pin!(until_healthy());
        let mut has_connected = false;
        let mut is_healthy = false;
        loop {
            tokio::select! {
                biased;
                Ok(()) = states.changed() => {
                    self.note_change();
                    has_connected |= *states.borrow() != LinkState::Starting;
                    // The link reconnects its destination by itself.
                    if matches!(*states.borrow(), LinkState::Failed(_)) {
                        (has_connected, is_healthy) = (false, false);
                        healthy.set(until_healthy());
                    }
                }
                () = &mut healthy, if has_connected && !is_healthy => {
                    is_healthy = true;
                    history.backoff = Backoff::default();
                    history.log.reset();
                }
                () = &mut overdue => {
                    let link = Named(&self.cx.id);
                    warn!("{link} did not stop in time; {}", super::LATE_STOP_EFFECT);
                    return Ok(Ending::Stopped);
                }
                ending = &mut run => return ending,
            }
            let state = states.borrow().clone();
            self.log(history, &state);
        }
    }

    /// Deletes a completed shovel. It tries once even after a stop, so that the shovel is not run
    /// again on another node.
    async fn delete_parameter(&self, value: &ParameterValue) {
        let environment = &self.instance.environment;
        let mut history = History::default();
        let defined_at = self.instance.defined_at;
        while let Err(error) = environment.delete_shovel_at(&self.cx.id, value, defined_at).await {
            let text = format!("it has moved all its messages, but cannot be deleted yet: {error}");
            let state = LinkState::Failed(text.into());
            self.log(&mut history, &state);
            self.set_state(state);
            if !self.pause(history.backoff.next(DELETE_RETRY_DELAY, environment.random())).await {
                return;
            }
        }
    }

    /// Waits for `delay`. Returns false as soon as a stop is requested.
    async fn pause(&self, delay: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.cx.stop.requested() => false,
            () = sleep(delay) => true,
        }
    }

    fn set_state(&self, state: LinkState) {
        if *self.cx.status.state().borrow() != state {
            self.note_change();
            self.cx.status.set_state(state);
        }
    }

    fn note_change(&self) {
        self.instance.since.store(self.instance.environment.now().0, Ordering::Relaxed);
    }

    fn log(&self, history: &mut History, state: &LinkState) {
        if history.log.admits(state) {
            log::state(&self.cx.id, state);
        }
    }
}

/// Turns a panic of `work` into an error, so that it fails only this link.
async fn isolated<T>(work: impl Future<Output = Result<T, LinkError>>) -> Result<T, LinkError> {
    let mut work = pin!(work);
    poll_fn(|cx| {
        let poll = AssertUnwindSafe(|| work.as_mut().poll(cx));
        catch_unwind(poll).unwrap_or_else(|_| Poll::Ready(Err(panicked())))
    })
    .await
}

fn panicked() -> LinkError {
    LinkError::new("internal error (panic)")
}
