//! [`Job`]: the plan, progress and audit lines of one redrive, move, deletion or replay.

use crate::node::Node;
use leveret_engine::auth::{Grant, User};
use leveret_engine::browse::{Era, MessageId, Selection};
use leveret_engine::view::{
    JobDetails, JobScope, REDRIVE_FAILURES_KEPT, Redrive, RedriveFailure, RedriveState,
    RedriveView, Replay, Replayed, Scan, WorkbenchError,
};
use leveret_engine::{QueueMeta, Seq, Timestamp};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tracing::info;

/// The log target of audit lines, as in the management API.
const AUDIT: &str = "audit";

/// The fixed part of a job.
pub struct JobPlan {
    pub request: Redrive,
    pub scope: JobScope,
    /// The edit, if the job is a replay.
    pub replay: Option<Replay>,
    pub source: Arc<QueueMeta>,
    pub era: Era,
    pub(super) scan: Scan,
    /// The expected number of messages to examine.
    pub(super) total: u64,
    pub(super) n_examined_max: u64,
}

/// A redrive, move, deletion or replay.
pub struct Job {
    id: u64,
    /// Its user has no password and no permissions, because the plan stays in the history.
    plan: JobPlan,
    /// The user who started the job, until the worker takes it. It may hold a password.
    caller: Mutex<Option<Arc<User>>>,
    progress: Mutex<Progress>,
    is_cancelled: AtomicBool,
}

struct Progress {
    view: RedriveView,
    details: JobDetails,
    /// The messages that a dry run would act on; `None` once they exceed a selection's size.
    counted: Option<Arc<Selection>>,
    /// The number of originals that were removed after their copies were confirmed.
    n_removed: u64,
}

impl Job {
    pub(super) fn new(id: u64, mut plan: JobPlan, now: Timestamp) -> Self {
        let grant = Some(Arc::new(Grant::default()));
        let shown = User { password: None, grant, ..User::clone(&plan.request.user) };
        let caller = Mutex::new(Some(std::mem::replace(&mut plan.request.user, Arc::new(shown))));
        let view = RedriveView::new(id, plan.request.clone(), now);
        let progress = Mutex::new(Progress {
            view: RedriveView { total: plan.total, ..view },
            details: JobDetails { scope: plan.scope.clone(), ..JobDetails::default() },
            counted: Some(Arc::default()),
            n_removed: 0,
        });
        Self { id, plan, caller, progress, is_cancelled: AtomicBool::new(false) }
    }

    /// Takes the user whose permissions the job has.
    pub fn take_caller(&self) -> Arc<User> {
        self.caller.lock().take().unwrap_or_else(|| unreachable!("a job has one worker"))
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn plan(&self) -> &JobPlan {
        &self.plan
    }

    /// Checks that a scan would see all messages of the plan.
    ///
    /// # Errors
    /// If this node does not lead the queue, or some of them still wait for a replica.
    pub fn check_visible(&self, node: &Node) -> Result<(), WorkbenchError> {
        let Scan { queue, until, .. } = &self.plan.scan;
        let visible = node.browser().outline(*queue)?.ends;
        let is_hidden = |end: &Seq| visible.iter().any(|it| it.level() == end.level() && it < end);
        if until.iter().flatten().any(is_hidden) { Err(WorkbenchError::Paused) } else { Ok(()) }
    }

    pub fn view(&self) -> RedriveView {
        self.progress.lock().view.clone()
    }

    pub fn details(&self) -> JobDetails {
        self.progress.lock().details.clone()
    }

    pub fn is_running(&self) -> bool {
        self.progress.lock().view.state == RedriveState::Running
    }

    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }

    /// Returns the messages that this job counted, if it is a completed dry run of this request.
    pub(super) fn counted_for(
        &self,
        request: &Redrive,
        scope: &JobScope,
        era: Era,
    ) -> Result<Arc<Selection>, WorkbenchError> {
        fn terms<'a>(request: &'a Redrive, scope: &'a JobScope) -> impl PartialEq + 'a {
            let Redrive { vhost, queue, to, died_in, reason, before, .. } = request;
            let filter = scope.filter.as_ref().map(|filter| filter.text());
            (vhost, queue, to, died_in, reason, before.is_some(), scope.deletes, filter, &scope.ids)
        }
        let progress = self.progress.lock();
        let reason = if !self.plan.request.dry_run || progress.view.state != RedriveState::Done {
            "`counted` does not name a completed dry run"
        } else if terms(&self.plan.request, &self.plan.scope) != terms(request, scope) {
            "the dry run was for another request"
        } else if self.plan.era != era {
            "the queue was replicated or declared again after the dry run"
        } else if let Some(counted) = &progress.counted {
            return Ok(Arc::clone(counted));
        } else {
            "the counted messages are too scattered to remember, so set a lower `limit`"
        };
        Err(WorkbenchError::NotCounted(reason))
    }

    /// Returns the result of a replay that has ended.
    pub fn replayed(&self) -> Result<Replayed, WorkbenchError> {
        let Progress { view, n_removed, .. } = &*self.progress.lock();
        match (view.moved.keys().next(), view.failures.first()) {
            (Some(queue), _) => {
                Ok(Replayed { queue: Arc::clone(queue), is_removed: *n_removed > 0 })
            }
            (None, Some(failure)) => Err(WorkbenchError::Refused(failure.reason.clone())),
            (None, None) => Err(WorkbenchError::MessageGone),
        }
    }

    /// Records that a message was examined, and whether it was skipped.
    pub(super) fn note_examined(&self, is_skipped: bool) {
        let view = &mut self.progress.lock().view;
        view.looked += 1;
        view.passed += u64::from(is_skipped);
        // Requeued messages were not ready at the start.
        view.total = view.total.max(view.looked);
    }

    /// Records a message that a dry run would move to `target`, or delete.
    pub(super) fn note_counted(&self, seq: Seq, target: Option<&Arc<str>>) {
        let mut progress = self.progress.lock();
        progress.counted.take_if(|counted| !Arc::make_mut(counted).insert(seq));
        match target {
            Some(queue) => *progress.view.moved.entry(Arc::clone(queue)).or_default() += 1,
            None => progress.details.n_deleted += 1,
        }
    }

    pub(super) fn note_moved(&self, queue: &Arc<str>) {
        *self.progress.lock().view.moved.entry(Arc::clone(queue)).or_default() += 1;
    }

    pub fn note_removed(&self, n: u64) {
        self.progress.lock().n_removed += n;
    }

    pub fn note_deleted(&self, n: u64) {
        self.progress.lock().details.n_deleted += n;
    }

    pub fn note_missing(&self, n: u64) {
        self.progress.lock().details.n_missing += n;
    }

    /// Records a message that stays in its queue. `describe` runs only for those that are listed.
    pub(super) fn note_failure(&self, describe: impl FnOnce() -> (MessageId, RedriveFailure)) {
        let mut progress = self.progress.lock();
        progress.view.failed += 1;
        if progress.view.failures.len() < REDRIVE_FAILURES_KEPT {
            let (id, failure) = describe();
            progress.view.failures.push(failure);
            progress.details.failed_ids.push(id);
        }
    }

    pub fn end(&self, outcome: &Result<(), WorkbenchError>, now: Timestamp) {
        let state = match outcome {
            Err(error) => RedriveState::Failed(error.to_string()),
            Ok(()) if self.is_cancelled() => RedriveState::Cancelled,
            Ok(()) => RedriveState::Done,
        };
        self.audit(&state);
        let Progress { view, details, .. } = &mut *self.progress.lock();
        if state == RedriveState::Done && self.plan.scan.only.is_some() {
            details.n_missing += view.total - view.looked;
        }
        (view.state, view.ended) = (state, Some(now));
    }

    /// Logs the request and its effect so far, unless it is a dry run. Bodies are never logged.
    pub fn audit(&self, state: &RedriveState) {
        let JobPlan { request, scope, replay, .. } = &self.plan;
        if request.dry_run {
            return;
        }
        let action = match (replay, &request.to) {
            (Some(_), _) => "replay",
            (None, _) if scope.deletes => "delete",
            (None, Some(_)) => "move",
            (None, None) => "redrive",
        };
        let view = self.view();
        let details = self.details();
        info!(
            target: AUDIT,
            user = &*request.user.name,
            action,
            job = replay.is_none().then_some(self.id),
            vhost = &*request.vhost,
            queue = &*request.queue,
            to = request.to.as_deref(),
            died_in = request.died_in.as_deref(),
            reason = request.reason.as_deref(),
            before = request.before.map(|at| at.0),
            filter = scope.filter.as_ref().map(|filter| filter.text()),
            ids = scope.ids.as_ref().map(|ids| ids.len()),
            id = replay.as_ref().map(|replay| replay.id.to_string()),
            edited = replay.as_ref().map(|it| it.body.is_some() || it.properties.is_some()),
            moved = view.moved.values().sum::<u64>(),
            deleted = details.n_deleted,
            failed = view.failed,
            ?state,
            "{}",
            if *state == RedriveState::Running { "redrive started" } else { "redrive ended" }
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_engine::{QueueId, QueueKind};

    #[test]
    fn history_does_not_keep_the_caller() {
        let grant = Some(Arc::new(Grant::default()));
        let user = Arc::new(User { grant, ..User::operator() });
        let kept = Arc::downgrade(user.grant.as_ref().unwrap());
        let (vhost, queue): (Arc<str>, Arc<str>) = ("/".into(), "q".into());
        let source = Arc::new(QueueMeta {
            id: QueueId(1),
            vhost: Arc::clone(&vhost),
            name: Arc::clone(&queue),
            durable: true,
            auto_delete: false,
            kind: QueueKind::Classic,
            exclusive_owner: None,
            arguments: Default::default(),
            settings: Arc::default(),
            policy: None,
            operator_policy: None,
            created_by: "u".into(),
        });
        let (to, died_in, reason, before, rate, limit) = Default::default();
        let request =
            Redrive { user, vhost, queue, to, died_in, reason, before, rate, limit, dry_run: true };
        let (scope, era, scan, total, n_examined_max) = Default::default();
        let plan =
            JobPlan { request, scope, replay: None, source, era, scan, total, n_examined_max };
        let job = Job::new(1, plan, Timestamp(0));
        let caller = job.take_caller();
        assert_eq!((&job.view().wanted.user.name, kept.strong_count()), (&caller.name, 1));
        drop(caller);
        assert_eq!(kept.strong_count(), 0);
    }
}
