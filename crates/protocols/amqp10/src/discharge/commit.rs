//! The steps of a [commit](leveret_frontend::Commit), with the deliveries and requests of AMQP 1.0.
//!
//! *Invariant:* no delivery is settled before every message of the transaction is confirmed.

use leveret_amqp10::condition::NOT_FOUND;
use leveret_frontend::PublishOutcome;
use leveret_frontend::contract::Broker;

use super::deliveries;
use crate::dialect::Dialect;
use crate::fault::{Fault, Handled};
use crate::receipt::{Enlistment, RequestRun};
use crate::sessions::Sessions;
use crate::shared::Context;
use crate::transactions::{Commit, Step};

/// Continues as far as possible, and returns whether the commit is complete.
pub(super) fn advance<B: Broker>(
    commit: &mut Commit,
    sessions: &mut Sessions,
    cx: &mut Context<'_, B>,
) -> Handled<bool> {
    if commit.step == Step::Check {
        if !check_room(commit, cx)? || !run_requests(commit, RequestRun::Check, cx)? {
            return Ok(false);
        }
        recheck(commit, sessions, cx)?;
        if commit.messages.is_some() {
            commit.publisher.enable_outcomes(cx.broker);
        }
        commit.step = Step::Store;
    } else if commit.messages.as_ref().is_some_and(leveret_frontend::Commit::needs_recheck)
        && let Err(fault) = recheck(commit, sessions, cx)
    {
        if commit.request_result.is_some() {
            return Err(fault);
        }
        // The commit must outlive the request that renews a lock, whose result repeats this step.
        commit.renew_at = None;
        return Ok(false);
    }
    complete(commit, sessions, cx).map_err(|fault| {
        let text = format!("the transaction may be applied in part: {}", fault.description);
        Fault::link(fault.condition, text)
    })
}

/// Returns whether the queues of all messages have room for them.
fn check_room<B: Broker>(commit: &mut Commit, cx: &mut Context<'_, B>) -> Handled<bool> {
    commit.work.check_complete()?;
    if let Some(staged) = commit.work.messages.take() {
        let client = &mut cx.shared.client;
        let begun = leveret_frontend::Commit::begin(commit.key, staged, client, cx.broker, cx.now);
        commit.messages = Some(begun);
    }
    let Some(messages) = &mut commit.messages else { return Ok(true) };
    let dialect = cx.shared.terms.dialect;
    messages.check(cx.broker).map_err(|refusal| fault_of(&refusal, dialect))
}

/// Checks the deliveries, rights and destinations just before the first effect.
fn recheck<B: Broker>(
    commit: &mut Commit,
    sessions: &mut Sessions,
    cx: &mut Context<'_, B>,
) -> Handled {
    let renew_at = deliveries::renew(&commit.work, sessions, cx)?;
    // An earlier time stands, because the locks of the requests depend on it too.
    commit.renew_at.get_or_insert(renew_at);
    let Some(messages) = &commit.messages else { return Ok(()) };
    // Since its discharge, the commit may have waited for room, for its requests or for a turn.
    commit.work.check_tokens(cx.shared.bus.as_deref(), cx.now)?;
    let checked = messages.recheck_rights(&cx.shared.client, &*cx.broker);
    checked.map_err(|error| cx.shared.access_fault(error))?;
    if messages.has_lost_destination(&cx.shared.client.vhost, &cx.broker.topology()) {
        return Err(fault_of(&PublishOutcome::Released, cx.shared.terms.dialect));
    }
    Ok(())
}

/// Returns whether a message is not published yet, or not confirmed.
fn is_storing(commit: &Commit) -> bool {
    commit.messages.as_ref().is_some_and(|messages| !messages.is_published())
        || commit.publisher.unconfirmed() > 0
}

/// Runs the steps that have an effect.
fn complete<B: Broker>(
    commit: &mut Commit,
    sessions: &mut Sessions,
    cx: &mut Context<'_, B>,
) -> Handled<bool> {
    if commit.renew_at.is_some_and(|at| at <= cx.now) {
        renew(commit, sessions, cx);
    }
    if commit.step == Step::Store {
        if let Some(messages) = &mut commit.messages {
            messages.publish_with(&mut commit.publisher, &mut cx.shared.client, cx.broker, cx.now);
        }
        let is_renewing = matches!(run_requests(commit, RequestRun::Check, cx), Ok(false));
        if is_renewing || is_storing(commit) {
            return Ok(false);
        }
        check_stored(commit, cx)?;
        commit.step = Step::Apply;
        commit.n_started = 0;
        commit.request_result = Some(Ok(()));
    }
    if !run_requests(commit, RequestRun::Apply, cx)? {
        return Ok(false);
    }
    deliveries::forget_deleted(&mut commit.work, cx.broker);
    deliveries::settle(commit.id, &mut commit.work, sessions, cx)?;
    Ok(true)
}

/// Renews the locks of the deliveries, and while messages are unconfirmed also those of the
/// requests. The last step reports a lock that is lost nonetheless.
fn renew<B: Broker>(commit: &mut Commit, sessions: &mut Sessions, cx: &mut Context<'_, B>) {
    deliveries::forget_deleted(&mut commit.work, cx.broker);
    commit.renew_at = deliveries::renew(&commit.work, sessions, cx).ok();
    if is_storing(commit) && commit.n_started == commit.work.requests.len() {
        commit.n_started = commit.work.requests.partition_point(|staged| !staged.has_lock);
    }
}

fn check_stored<B>(commit: &mut Commit, cx: &mut Context<'_, B>) -> Handled {
    let dialect = cx.shared.terms.dialect;
    let mut result = Ok(());
    commit.publisher.flush_outcomes(
        &mut cx.shared.client,
        &mut commit.unused_stats,
        |_, outcome| {
            // A queue that is deleted after the check takes its messages along, as it would
            // after the commit. A failure could not take back the others.
            if result.is_ok() && matches!(outcome, PublishOutcome::Rejected { .. }) {
                result = Err(fault_of(outcome, dialect));
            }
        },
    );
    result
}

/// Passes the next request to the responder. Returns whether all have succeeded.
fn run_requests<B>(commit: &mut Commit, run: RequestRun, cx: &mut Context<'_, B>) -> Handled<bool> {
    let Some(result) = commit.request_result.clone() else { return Ok(false) };
    result?;
    let Some(staged) = commit.work.requests.get(commit.n_started) else { return Ok(true) };
    let Some(bus) = &mut cx.shared.bus else { unreachable!("only Service Bus has requests") };
    bus.inbox.push(staged.request.copy_for(Enlistment { transaction: commit.id, run }));
    commit.n_started += 1;
    commit.request_result = None;
    Ok(false)
}

fn fault_of(refusal: &PublishOutcome, dialect: &dyn Dialect) -> Box<Fault> {
    match refusal {
        PublishOutcome::Accepted => unreachable!("it is a refusal"),
        PublishOutcome::Released => {
            Fault::link(NOT_FOUND, "the queue of a message has been deleted")
        }
        PublishOutcome::Rejected { queue, reason } => dialect.refusal(queue.as_deref(), *reason).0,
    }
}
