//! The checks around each batch of a job: whether its user may go on, and which copies arrived.

use super::job::Job;
use super::selector::MessageCopy;
use crate::node::Node;
use leveret_engine::auth::{Resource, User};
use leveret_engine::view::WorkbenchError;
use leveret_engine::{Permission, Seq, Timestamp};
use leveret_frontend::Confirmation;

/// Checks that the login of a job's user still allows jobs.
pub fn check_login(node: &Node, user: &User, now: Timestamp) -> Result<(), WorkbenchError> {
    if user.expires_at().is_some_and(|at| at <= now) {
        return Err(WorkbenchError::Refused("the user's token has expired".to_owned()));
    }
    if has_lost_tag(node, user) {
        return Err(WorkbenchError::Refused("the user is no longer a policymaker".to_owned()));
    }
    Ok(())
}

/// Checks that the user may read the job's queue, and publish unless the job deletes.
pub fn check_access(node: &Node, job: &Job, user: &User) -> Result<(), WorkbenchError> {
    let request = &job.plan().request;
    let deletes = job.plan().scope.deletes;
    let mut checked = Ok(());
    node.with_topology(&mut |topology| {
        let check = |permission, on| topology.check(user, &request.vhost, permission, on);
        checked = check(Permission::Read, Resource::Queue(&request.queue));
        if checked.is_ok() && !deletes {
            checked = check(Permission::Write, Resource::Exchange(""));
        }
    });
    checked.map_err(|error| WorkbenchError::Refused(error.explain()))
}

/// Records the answers, and returns the positions of the messages whose copies were accepted.
pub fn accepted(node: &Node, job: &Job, answered: Vec<(MessageCopy, Confirmation)>) -> Vec<Seq> {
    let mut accepted = Vec::new();
    for (copy, confirm) in answered {
        let target = &copy.target;
        // A deleted queue confirms its publishes too.
        let found = node.find_queue(&target.vhost, &target.name);
        let problem = match confirm {
            Confirmation::Nack { .. } => "is full and rejects publishes",
            Confirmation::Ack { .. } if found.is_ok_and(|found| found.id == target.id) => {
                job.note_moved(&target.name);
                accepted.push(copy.id.cursor.seq);
                continue;
            }
            Confirmation::Ack { .. } => "was deleted",
        };
        job.note_failure(|| copy.failure(format!("queue '{}' {problem}", target.name)));
    }
    accepted
}

/// Returns whether a stored user no longer has a tag that allows jobs. The tags from a token or an
/// external backend hold until the login expires.
fn has_lost_tag(node: &Node, user: &User) -> bool {
    let mut has_lost = false;
    if !user.operator && user.grant.is_none() {
        node.with_topology(&mut |topology| {
            has_lost = topology
                .user(&user.name)
                .is_some_and(|now| !now.has_tag("policymaker") && !now.has_tag("administrator"));
        });
    }
    has_lost
}
