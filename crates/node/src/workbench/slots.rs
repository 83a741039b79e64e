//! Shares the job slots and the job history of a node among its vhosts and users.

use leveret_engine::auth::User;
use std::collections::HashMap;

/// The running jobs of a vhost from which only a user without one there can start another. Each
/// job that moves messages has an internal connection.
const VHOST_RUNNING_MAX: usize = 8;

/// The same limit for all vhosts together.
const NODE_RUNNING_MAX: usize = 32;

/// The running jobs of a vhost from which only an administrator can start a first one.
const VHOST_FIRST_JOBS_MAX: usize = 16;

/// The number of jobs whose status is retained, including up to [`VHOST_RUNNING_MAX`] running ones.
const HISTORY_MAX: usize = 50;

/// A job in the history.
pub(super) struct Slot<'a> {
    pub(super) vhost: &'a str,
    pub(super) user: &'a str,
    pub(super) is_running: bool,
}

/// Returns whether `user` may start a job in `vhost`.
pub(super) fn has_room(jobs: &[Slot<'_>], vhost: &str, user: &User) -> bool {
    let running = || jobs.iter().filter(|job| job.is_running);
    let here = || running().filter(|job| job.vhost == vhost);
    if here().any(|job| job.user == &*user.name) {
        return here().count() < VHOST_RUNNING_MAX && running().count() < NODE_RUNNING_MAX;
    }
    here().count() < VHOST_FIRST_JOBS_MAX || user.has_tag("administrator")
}

/// Returns the position of the job to forget before one is added: the oldest ended job of the vhost
/// that has the most.
pub(super) fn to_forget(jobs: &[Slot<'_>]) -> Option<usize> {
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
