//! Runs a job: deletes or moves each batch that its selector finds.
//!
//! A message to move is held, published directly to its target queue, and removed only after the
//! target's confirm. Otherwise it returns to its position.

use super::Broker;
use crate::admin::internal_client::session::InternalSession;
use leveret_engine::auth::{Decisions, User};
use leveret_engine::view::{AdminError, RedriveState, WorkbenchError};
use leveret_engine::{QueueId, Seq};
use leveret_frontend::{Confirmation, Put};
use leveret_node::workbench::{
    Batch, Job, MessageCopy, Selector, accepted, check_access, check_login,
};
use std::sync::Arc;
use std::time::Duration;

/// The timeout for the confirms of one batch.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a job waits for a paused queue, and how often it tries.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE_ATTEMPTS: u32 = 150;

/// Runs a job to its end, and records the outcome in it.
pub(super) async fn run(broker: Arc<Broker>, job: Arc<Job>) -> Result<(), WorkbenchError> {
    job.audit(&RedriveState::Running);
    let user = job.take_caller();
    let outcome = Worker { broker: &broker, job: &job, user, publisher: None }.run().await;
    job.end(&outcome, broker.clock.now());
    outcome
}

struct Worker<'a> {
    broker: &'a Arc<Broker>,
    job: &'a Arc<Job>,
    user: Arc<User>,
    /// `None` until the first copy.
    publisher: Option<Publisher>,
}

struct Publisher {
    session: InternalSession,
    /// The number of publishes so far, which is the confirm tag of the last one.
    n_published: u64,
}

/// Messages that are held in their queue. Those that remain are released on drop.
struct Held<'a> {
    broker: &'a Broker,
    queue: QueueId,
    /// In ascending order.
    positions: Vec<Seq>,
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        let Broker { node, clock, .. } = self.broker;
        node.browser().release_held(self.queue, &self.positions, clock.now());
    }
}

impl Worker<'_> {
    async fn run(mut self) -> Result<(), WorkbenchError> {
        let clock = &self.broker.clock;
        let rate = self.job.plan().request.rate;
        after_pause(|| self.job.check_visible(&self.broker.node)).await?;
        let mut selector = Selector::new(Arc::clone(&self.broker.node), Arc::clone(self.job));
        while !self.job.is_cancelled() {
            let started = clock.now();
            check_permissions(self.broker, self.job, &self.user).await?;
            let batch;
            (selector, batch) = next_batch(self.broker, selector).await?;
            let n = batch.n_messages() as u64;
            let is_last = batch.is_last;
            if !batch.deletions.is_empty() {
                self.delete(&batch.deletions).await?;
            } else if !batch.copies.is_empty() {
                self.transfer(batch.copies).await?;
            }
            if is_last {
                break;
            }
            if n > 0
                && let Some(rate) = rate
            {
                let due = started.plus(n * 1000 / u64::from(rate).max(1));
                tokio::time::sleep_until(clock.instant(due)).await;
            }
        }
        if let Some(publisher) = self.publisher {
            publisher.session.close().await;
        }
        Ok(())
    }

    async fn delete(&mut self, chosen: &[Seq]) -> Result<(), WorkbenchError> {
        let Broker { node, clock, .. } = &**self.broker;
        let plan = self.job.plan();
        let source = (plan.source.id, plan.era);
        let n = after_pause(|| node.browser().delete(source, chosen, clock.now())).await?;
        self.job.note_deleted(n);
        self.job.note_missing(chosen.len() as u64 - n);
        Ok(())
    }

    async fn transfer(&mut self, mut copies: Vec<MessageCopy>) -> Result<(), WorkbenchError> {
        let broker = &**self.broker;
        let job = &**self.job;
        let Broker { node, clock, .. } = broker;
        let plan = job.plan();
        node.browser().check_disk_alarm()?;
        let publisher = match &mut self.publisher {
            Some(publisher) => publisher,
            none @ None => {
                let user = &self.user;
                let vhost = &plan.request.vhost;
                let session = InternalSession::open(node, clock, user, vhost, true).await;
                none.insert(Publisher { session: session.map_err(refused)?, n_published: 0 })
            }
        };
        let chosen: Vec<Seq> = copies.iter().map(|copy| copy.id.cursor.seq).collect();
        let queue = plan.source.id;
        let hold = || node.browser().hold((queue, plan.era), &chosen, clock.now());
        let held = Held { broker, queue, positions: after_pause(hold).await? };
        copies.retain(|copy| held.positions.binary_search(&copy.id.cursor.seq).is_ok());
        job.note_missing((chosen.len() - copies.len()) as u64);

        let mut answered = Vec::new();
        let outcome = publisher.publish(copies, &mut answered).await;
        let accepted = accepted(node, job, answered);
        if plan.replay.as_ref().is_none_or(|replay| !replay.keeps_original) {
            let n_removed = node.browser().remove_held(queue, &accepted, clock.now());
            job.note_removed(n_removed);
            let n_left = accepted.len() as u64 - n_removed;
            if n_left > 0 && plan.replay.is_none() {
                return Err(WorkbenchError::Unavailable(format!(
                    "the queue was deleted or its leader changed; {n_left} of the moved messages \
                     may also remain in it"
                )));
            }
        }
        outcome
    }
}

impl Publisher {
    /// Publishes the copies, and appends each to `answered` when it is confirmed or nacked.
    async fn publish(
        &mut self,
        copies: Vec<MessageCopy>,
        answered: &mut Vec<(MessageCopy, Confirmation)>,
    ) -> Result<(), WorkbenchError> {
        let mut pending = Vec::with_capacity(copies.len());
        for copy in copies {
            let MessageCopy { target, address, properties, body, sections, .. } = &copy;
            self.session.put(&Put { queue: target.id, address, properties, body }, sections.view());
            self.n_published += 1;
            pending.push((self.n_published, copy));
        }
        await_confirms(&mut self.session, pending, answered).await
    }
}

/// A source of publisher confirms.
trait Confirms {
    async fn next(&mut self) -> Result<Confirmation, AdminError>;
}

impl Confirms for InternalSession {
    async fn next(&mut self) -> Result<Confirmation, AdminError> {
        self.next_confirm().await
    }
}

/// Moves each of the `pending` publishes, which come with their tags, to `answered` when it is
/// confirmed or nacked. Fails after [`CONFIRM_TIMEOUT`].
async fn await_confirms<T>(
    source: &mut impl Confirms,
    mut pending: Vec<(u64, T)>,
    answered: &mut Vec<(T, Confirmation)>,
) -> Result<(), WorkbenchError> {
    let confirms = async {
        while !pending.is_empty() {
            let confirm = source.next().await.map_err(refused)?;
            let covered = pending.extract_if(.., |(tag, _)| confirm.covers(*tag));
            answered.extend(covered.map(|(_, copy)| (copy, confirm)));
        }
        Ok(())
    };
    tokio::time::timeout(CONFIRM_TIMEOUT, confirms).await.unwrap_or_else(|_| {
        let text = "the queues did not confirm within a minute; the unconfirmed messages stay, \
                    and their copies may still arrive";
        Err(WorkbenchError::Unavailable(text.to_owned()))
    })
}

async fn next_batch(
    broker: &Arc<Broker>,
    mut selector: Selector,
) -> Result<(Selector, Batch), WorkbenchError> {
    let _turn = broker.scanning.acquire().await;
    let broker = Arc::clone(broker);
    let scan = move || {
        let batch = selector.next_batch(&*broker.store()?, || broker.clock.now())?;
        Ok((selector, batch))
    };
    let joined = tokio::task::spawn_blocking(scan).await;
    joined.map_err(|error| WorkbenchError::Unavailable(error.to_string()))?
}

/// Checks that the user still has the permissions with which the job was started.
async fn check_permissions(broker: &Broker, job: &Job, user: &User) -> Result<(), WorkbenchError> {
    check_login(&broker.node, user, broker.clock.now())?;
    while let Err(error) = check_access(&broker.node, job, user) {
        // An external backend is asked again once its decision has expired.
        user.decisions().and_then(Decisions::inquire).ok_or(error)?.await;
    }
    Ok(())
}

/// Repeats `attempt` while the queue is paused, for [`PAUSE_TIMEOUT`] at most.
async fn after_pause<T>(
    attempt: impl Fn() -> Result<T, WorkbenchError>,
) -> Result<T, WorkbenchError> {
    for _ in 0..PAUSE_ATTEMPTS {
        match attempt() {
            Err(WorkbenchError::Paused) => {}
            result => return result,
        }
        tokio::time::sleep(PAUSE_TIMEOUT / PAUSE_ATTEMPTS).await;
    }
    attempt()
}

fn refused(error: AdminError) -> WorkbenchError {
    WorkbenchError::Refused(error.text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use tokio::sync::mpsc;
    use tokio::time::timeout;

    const MARGIN: Duration = Duration::from_millis(500);

    impl Confirms for mpsc::Receiver<Confirmation> {
        async fn next(&mut self) -> Result<Confirmation, AdminError> {
            Ok(self.recv().await.unwrap())
        }
    }

    /// Returns the output of a future that must end after `wait`, and not sooner.
    async fn ends_after<T>(wait: Duration, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        assert!(timeout(wait - MARGIN, &mut future).await.is_err(), "it ends too soon");
        timeout(2 * MARGIN, future).await.expect("it ends in time")
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_confirms_ends_after_a_minute_and_keeps_the_answers_so_far() {
        let ((sender, mut confirms), mut answered) = (mpsc::channel(1), Vec::new());
        let ack = Confirmation::Ack { tag: 2, multiple: false };
        sender.send(ack).await.unwrap();
        let waiting = await_confirms(&mut confirms, vec![(1, 'a'), (2, 'b')], &mut answered);
        let error = ends_after(Duration::from_secs(60), waiting).await.unwrap_err();
        assert!(error.to_string().contains("did not confirm"), "{error}");
        assert_eq!(answered, [('b', ack)]);
    }

    #[tokio::test(start_paused = true)]
    async fn job_waits_fifteen_seconds_for_a_paused_queue() {
        let paused = || Err::<(), _>(WorkbenchError::Paused);
        assert_eq!(ends_after(Duration::from_secs(15), after_pause(paused)).await, paused());
        let n_attempts = Cell::new(0);
        let resumes =
            || if n_attempts.replace(n_attempts.get() + 1) < 3 { paused() } else { Ok(()) };
        assert_eq!((after_pause(resumes).await, n_attempts.get()), (Ok(()), 4));
    }
}
