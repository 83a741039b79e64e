//! [`Jobs`]: plans and admits the jobs of one node, and retains the recent ones.

use super::job::{Job, JobPlan};
use crate::node::Node;
use leveret_engine::Timestamp;
use leveret_engine::auth::User;
use leveret_engine::browse::{Cursor, START, Selection};
use leveret_engine::view::{JobScope, Redrive, RedriveView, Replay, Scan, WorkbenchError};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// The maximum number of messages that one job examines.
const EXAMINED_MAX: u64 = 10_000_000;

/// The bit position of the node number in a job's id. It leaves room for a million jobs per node,
/// and keeps the id exact as a JavaScript number.
const NODE_SHIFT: u32 = 20;

/// The bytes of an AMQP content header before the properties.
const CONTENT_HEADER_BYTES: usize = 12;

/// The running jobs of a vhost from which only a user without one there can start another. Each
/// job that moves messages has an internal connection.
const VHOST_RUNNING_MAX: usize = 8;

/// The same limit for all vhosts together.
const NODE_RUNNING_MAX: usize = 32;

/// The running jobs of a vhost from which only an administrator can start a first one.
const VHOST_FIRST_JOBS_MAX: usize = 16;

/// The number of jobs whose status is retained, including up to [`VHOST_RUNNING_MAX`] running ones.
const HISTORY_MAX: usize = 50;

/// The running and recent jobs of a node.
pub struct Jobs {
    node: Arc<Node>,
    history: Mutex<History>,
    /// The limit on the content header of an edited message, in bytes; 0 is unlimited.
    frame_max: usize,
}

struct History {
    last_id: u64,
    all: VecDeque<Arc<Job>>,
}

impl Jobs {
    pub fn new(node: Arc<Node>, frame_max: u32) -> Self {
        // The node number keeps ids unique in the cluster.
        let last_id = node.membership().map_or(0, |me| me.node.0 << NODE_SHIFT);
        let history = Mutex::new(History { last_id, all: VecDeque::new() });
        Self { node, history, frame_max: frame_max as usize }
    }

    pub fn views(&self) -> Vec<RedriveView> {
        self.history.lock().all.iter().map(|job| job.view()).collect()
    }

    pub fn find(&self, id: u64) -> Option<Arc<Job>> {
        self.history.lock().all.iter().find(|job| job.id() == id).cloned()
    }

    /// Adds a job, which the caller must run. Fails if its vhost or user has too many running.
    pub fn start(
        &self,
        request: Redrive,
        scope: JobScope,
        now: Timestamp,
    ) -> Result<Arc<Job>, WorkbenchError> {
        let plan = self.plan(request, scope)?;
        let mut jobs = self.history.lock();
        let taken = Vec::from_iter(jobs.all.iter().map(|job| slot_of(job)));
        if !has_room(&taken, &plan.request.vhost, &plan.request.user) {
            let text = "too many redrives are running; wait for one to finish or cancel one";
            return Err(WorkbenchError::Refused(text.to_owned()));
        }
        if let Some(ended) = to_forget(&taken) {
            jobs.all.remove(ended);
        }
        jobs.last_id += 1;
        let job = Arc::new(Job::new(jobs.last_id, plan, now));
        jobs.all.push_back(Arc::clone(&job));
        Ok(job)
    }

    /// Checks that the edited properties of a replay fit a frame.
    pub fn check_replay(&self, replay: &Replay) -> Result<(), WorkbenchError> {
        let header_bytes = CONTENT_HEADER_BYTES + replay.properties.as_ref().map_or(0, Vec::len);
        if self.frame_max != 0 && header_bytes > self.frame_max {
            let text = format!("the properties exceed amqp.frame_max ({} bytes)", self.frame_max);
            return Err(WorkbenchError::Refused(text));
        }
        Ok(())
    }

    /// Returns the job of a replay, which has no id and is not retained.
    pub fn plan_replay(&self, replay: Replay, now: Timestamp) -> Result<Arc<Job>, WorkbenchError> {
        let request = Redrive {
            user: Arc::clone(&replay.user),
            vhost: Arc::clone(&replay.source.vhost),
            queue: Arc::clone(&replay.source.name),
            to: replay.to.clone(),
            died_in: None,
            reason: None,
            before: None,
            rate: None,
            limit: None,
            dry_run: false,
        };
        let scope = JobScope { ids: Some([replay.id].into()), ..JobScope::default() };
        let plan = JobPlan { replay: Some(replay), ..self.plan(request, scope)? };
        Ok(Arc::new(Job::new(0, plan, now)))
    }

    /// Fixes the messages that a job may touch. Those that arrive later are never among them.
    fn plan(&self, request: Redrive, scope: JobScope) -> Result<JobPlan, WorkbenchError> {
        let node = &self.node;
        let source = node.find_queue(&request.vhost, &request.queue);
        let source = source.map_err(|_| WorkbenchError::QueueGone)?;
        let outline = node.browser().outline(source.id)?;
        let only = match scope.counted {
            Some(id) => {
                let gone = WorkbenchError::NotCounted("the queue's leader has no such dry run");
                Some(self.find(id).ok_or(gone)?.counted_for(&request, &scope, outline.era)?)
            }
            None => scope.ids.as_deref().map(|ids| Arc::new(Selection::of_ids(ids))),
        };
        let n_examined_max = examined_max(request.limit);
        let counts = outline.counts;
        let n_retries = if source.settings.delays_for.is_some() { 0 } else { counts.delayed };
        let n_in_transfer = if source.forward_target().is_some() { counts.dead } else { 0 };
        let n_listed = counts.ready + n_retries + n_in_transfer;
        let total = only.as_ref().map_or(n_listed, |only| only.len());
        let from = Some(Cursor { era: outline.era, seq: START });
        // A dry run also works on a queue that has lost its majority.
        let takes_all = only.is_none() && !request.dry_run;
        let ends = if takes_all { node.browser().stored_ends(source.id)? } else { outline.ends };
        Ok(JobPlan {
            scan: Scan { queue: source.id, from, skip: 0, until: Some(ends), only },
            era: outline.era,
            total: total.min(n_examined_max),
            n_examined_max,
            replay: None,
            source,
            request,
            scope,
        })
    }
}

fn slot_of(job: &Job) -> Slot<'_> {
    let Redrive { vhost, user, .. } = &job.plan().request;
    Slot { vhost, user: &user.name, is_running: job.is_running() }
}

/// Returns the number of examined messages at which a job with this `limit` ends.
fn examined_max(limit: Option<u64>) -> u64 {
    limit.unwrap_or(u64::MAX).min(EXAMINED_MAX)
}

/// A job in the history.
struct Slot<'a> {
    vhost: &'a str,
    user: &'a str,
    is_running: bool,
}

/// Returns whether `user` may start a job in `vhost`.
fn has_room(jobs: &[Slot<'_>], vhost: &str, user: &User) -> bool {
    let running = || jobs.iter().filter(|job| job.is_running);
    let here = || running().filter(|job| job.vhost == vhost);
    if here().any(|job| job.user == &*user.name) {
        return here().count() < VHOST_RUNNING_MAX && running().count() < NODE_RUNNING_MAX;
    }
    here().count() < VHOST_FIRST_JOBS_MAX || user.has_tag("administrator")
}

/// Returns the position of the job to forget before one is added: the oldest ended job of the vhost
/// that has the most.
fn to_forget(jobs: &[Slot<'_>]) -> Option<usize> {
    let ended = || jobs.iter().enumerate().filter(|(_, job)| !job.is_running);
    if jobs.len() < HISTORY_MAX || ended().count() <= HISTORY_MAX - VHOST_RUNNING_MAX {
        return None;
    }
    let mut n_ended = HashMap::<&str, usize>::new();
    ended().for_each(|(_, job)| *n_ended.entry(job.vhost).or_default() += 1);
    ended().min_by_key(|(_, job)| std::cmp::Reverse(n_ended[job.vhost])).map(|(at, _)| at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_request_raises_the_limit_on_examined_messages() {
        let limits = [None, Some(EXAMINED_MAX + 1), Some(3)];
        assert_eq!(limits.map(examined_max), [10_000_000, 10_000_000, 3]);
    }

    /// Starts jobs until one is refused, and returns their number.
    fn fill<'a>(jobs: &mut Vec<Slot<'a>>, vhost: &'a str, user: &'a str) -> usize {
        let tags = Vec::from_iter((user == "admin").then(|| "administrator".into()));
        let (account, n_before) =
            (User { name: user.into(), tags, ..User::operator() }, jobs.len());
        while has_room(jobs, vhost, &account) {
            jobs.push(Slot { vhost, user, is_running: true });
        }
        jobs.len() - n_before
    }

    #[test]
    fn every_vhost_can_start_a_job_however_many_the_others_run() {
        let mut jobs = Vec::new();
        let started = ["a", "b", "c", "d", "e", "f"].map(|vhost| fill(&mut jobs, vhost, "ann"));
        assert_eq!(started, [8, 8, 8, 8, 1, 1]);
    }

    #[test]
    fn other_users_of_a_full_vhost_get_one_job_each_up_to_its_limit() {
        let mut jobs = Vec::new();
        let users = ["ann", "1", "2", "3", "4", "5", "6", "7", "8", "9", "admin"];
        let started = users.map(|user| fill(&mut jobs, "a", user));
        assert_eq!(started, [8, 1, 1, 1, 1, 1, 1, 1, 1, 0, 1]);
    }

    #[test]
    fn busy_vhost_displaces_only_its_own_history() {
        let job = |vhost, is_running| Slot { vhost, user: "ann", is_running };
        let mut jobs = vec![job("quiet", false), job("busy", true)];
        while to_forget(&jobs).is_none() {
            jobs.push(job("busy", false));
        }
        assert_eq!((jobs.len(), to_forget(&jobs)), (HISTORY_MAX, Some(2)));
    }
}
