//! [`Proposals`]: applies the management API's changes to the node and waits for their results.

use crate::clock::Clock;
use crate::config::vhost_defaults::VhostDefaults;
use leveret_engine::command::Outcome;
use leveret_engine::view::DeleteConditions;
use leveret_engine::{BrokerError, Command, Timestamp, TopologyCommand};
use leveret_node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tracing::warn;

/// How long a change waits for the other nodes before it is reported as unacknowledged.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a purge or a conditional delete waits for a queue's new leader to take over, and how
/// often it tries. That covers the wait for the consumers of live nodes.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(2);
const TAKEOVER_ATTEMPTS: u32 = 40;

const UNACKNOWLEDGED_TEXT: &str = "the change was not acknowledged by every node and may still be applied; \
                                   check the current state before retrying";

/// The changes of the topology that operators make on this node.
pub(super) struct Proposals {
    pub(super) node: Arc<Node>,
    pub(super) clock: Arc<Clock>,
    pub(super) vhost_defaults: VhostDefaults,
}

impl Proposals {
    async fn propose_and_wait(&self, command: TopologyCommand) -> Result<Outcome, BrokerError> {
        self.propose_and_wait_or(command, || {}).await
    }

    /// Proposes a command and waits until every node has applied it. `on_error` runs if the command
    /// fails, even if the request has been dropped by then.
    async fn propose_and_wait_or(
        &self,
        command: TopologyCommand,
        on_error: impl FnOnce() + Send + 'static,
    ) -> Result<Outcome, BrokerError> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |outcome: Result<Outcome, BrokerError>| {
            if outcome.is_err() {
                on_error();
            }
            // The request may have been dropped.
            let _ = sender.send(outcome);
        });
        // The change is withdrawn if this future is dropped, as that of a late request is.
        let waiting = Arc::new(());
        let client = Arc::downgrade(&waiting);
        let at = self.clock.now();
        let is_wanted = move |_: Timestamp| client.strong_count() > 0;
        self.node.propose_and_ack(command, Some(Box::new(is_wanted)), at, done);
        let outcome = async { receiver.await.unwrap_or(Err(BrokerError::ShuttingDown)) };
        if self.node.membership().is_none() {
            return outcome.await;
        }
        let unacknowledged = |_| Err(BrokerError::Unsettled(UNACKNOWLEDGED_TEXT.into()));
        tokio::time::timeout(ACKNOWLEDGE_TIMEOUT, outcome).await.unwrap_or_else(unacknowledged)
    }

    /// Applies a command. If it creates a vhost, also applies the `new_vhosts` defaults.
    pub(super) async fn change(&self, command: TopologyCommand) -> Result<Outcome, BrokerError> {
        let vhost = match command.basic().map(Command::inner) {
            Some(Command::PutVhost(spec)) => Some(Arc::clone(&spec.name)),
            _ => None,
        };
        let outcome = self.propose_and_wait(command).await?;
        if let (Some(vhost), Outcome::Put { created: true }) = (vhost, &outcome) {
            for command in self.vhost_defaults.commands(&vhost) {
                self.apply_vhost_default(command, &vhost).await;
            }
        }
        Ok(outcome)
    }

    async fn apply_vhost_default(&self, command: Command, vhost: &str) {
        let mut user_exists = false;
        if let Command::PutUser(user) = &command {
            self.node
                .with_topology(&mut |topology| user_exists = topology.user(&user.name).is_some());
        }
        if !user_exists && let Err(error) = self.propose_and_wait(command.into()).await {
            warn!(vhost, %error, "cannot apply a `new_vhosts` default to the new vhost");
        }
    }

    pub(super) async fn delete(
        &self,
        vhost: &str,
        name: &str,
        only: DeleteConditions,
        user: &Arc<str>,
    ) -> Result<u64, BrokerError> {
        let queue = self.node.find_queue(vhost, name)?;
        if only != DeleteConditions::default() {
            after_takeover(|| self.node.check_taken_over(&queue, only)).await?;
        }
        let counts = self.node.decide_delete_if(&queue, only);
        if only.if_unused && counts.consumers > 0 {
            return Err(BrokerError::InUse(queue.resource()));
        }
        if only.if_empty && counts.ready > 0 {
            return Err(BrokerError::NotEmpty(queue.resource()));
        }
        let command = queue.delete_command();
        let node = Arc::clone(&self.node);
        let clock = Arc::clone(&self.clock);
        let on_error = move || {
            if only != DeleteConditions::default() {
                node.abort_deletion(queue.id, clock.now());
            }
        };
        self.propose_and_wait_or(command.by(user).into(), on_error).await?;
        Ok(counts.ready)
    }
}

/// Repeats `attempt` while the node is taking its queue over, for [`TAKEOVER_TIMEOUT`] at most.
pub(super) async fn after_takeover<T>(
    attempt: impl Fn() -> Result<T, BrokerError>,
) -> Result<T, BrokerError> {
    for _ in 0..TAKEOVER_ATTEMPTS {
        match attempt() {
            Err(BrokerError::HomeNodeDown { .. }) => {}
            result => return result,
        }
        tokio::time::sleep(TAKEOVER_TIMEOUT / TAKEOVER_ATTEMPTS).await;
    }
    attempt()
}
