//! [`AdminBackend`]: applies the management API's changes to the node and waits for their results.

use crate::admin::changes::NodeChanges;
use crate::admin::holders::NodeHolders;
use crate::admin::internal_client;
use crate::admin::streams::NodeStreams;
use crate::admin::workbench::NodeWorkbench;
use crate::clock::Clock;
use crate::config::vhost_defaults::VhostDefaults;
use crate::random::random;
use leveret_config::Config;
use leveret_engine::auth::{LoginRequest, LoginResult, User};
use leveret_engine::command::Outcome;
use leveret_engine::record::sections::SectionsBuf;
use leveret_engine::view::changes::QueueChanges;
use leveret_engine::view::holders::Holders;
use leveret_engine::view::payload::{Streamed, StreamedMessage};
use leveret_engine::view::sessions::Sessions;
use leveret_engine::view::streams::Streams;
use leveret_engine::view::{
    AdminError, AdminGet, AdminMessage, AdminPeek, AdminPublish, AdminPublishOutcome, BoxFuture,
    DeleteConditions, JobScope, Links, Proposer, PutMessage, Redrive, RedriveView, Registry,
    Whereabouts, Workbench,
};
use leveret_engine::{
    AuthError, BrokerError, Command, ConnectionId, ParameterValue, QueueId, Timestamp,
    TopologyCommand,
};
use leveret_node::Node;
use leveret_store::MessageStore;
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

/// Implements the write side of the management API on a [`Node`].
pub(crate) struct AdminBackend {
    pub(crate) node: Arc<Node>,
    pub(crate) clock: Arc<Clock>,
    workbench: Arc<NodeWorkbench>,
    changes: NodeChanges,
    holders: NodeHolders,
    streams: NodeStreams,
    links: Arc<dyn Links>,
    vhost_defaults: VhostDefaults,
    message_bytes_max: usize,
}

impl AdminBackend {
    pub(crate) fn new(
        node: Arc<Node>,
        clock: Arc<Clock>,
        store: &Arc<dyn MessageStore>,
        links: Arc<dyn Links>,
        config: &Config,
    ) -> Self {
        let (store, frame_max) = (Arc::downgrade(store), config.amqp.frame_max);
        let workbench = NodeWorkbench::new(Arc::clone(&node), Arc::clone(&clock), store, frame_max);
        let message_bytes_max = config.amqp.max_message_size.0 as usize;
        Self {
            changes: NodeChanges { node: Arc::clone(&node), clock: Arc::clone(&clock) },
            holders: NodeHolders { node: Arc::clone(&node), clock: Arc::clone(&clock) },
            streams: NodeStreams::new(&node, &clock, config),
            node,
            clock,
            workbench: Arc::new(workbench),
            links,
            vhost_defaults: VhostDefaults::new(config, random),
            message_bytes_max,
        }
    }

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
    async fn change(&self, command: TopologyCommand) -> Result<Outcome, BrokerError> {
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

    async fn delete(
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
        let (vhost, name) = (queue.vhost.clone(), queue.name.clone());
        let command = Command::DeleteQueue { vhost, name, id: Some(queue.id) };
        let (node, clock) = (Arc::clone(&self.node), Arc::clone(&self.clock));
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
async fn after_takeover<T>(attempt: impl Fn() -> Result<T, BrokerError>) -> Result<T, BrokerError> {
    for _ in 0..TAKEOVER_ATTEMPTS {
        match attempt() {
            Err(BrokerError::HomeNodeDown { .. }) => {}
            result => return result,
        }
        tokio::time::sleep(TAKEOVER_TIMEOUT / TAKEOVER_ATTEMPTS).await;
    }
    attempt()
}

impl Proposer for AdminBackend {
    fn log_in(&self, login: &LoginRequest<'_>) -> Result<Arc<User>, AuthError> {
        self.node.log_in(login, self.clock.now())
    }

    fn authenticate(&self, login: &LoginRequest<'_>) -> BoxFuture<'static, LoginResult> {
        self.node.authenticator().authenticate(login, self.clock.now())
    }

    fn forget_login_counts(&self) {
        self.node.reset_login_counts();
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<Outcome, BrokerError>> {
        self.propose_command(TopologyCommand::from_legacy(command))
    }

    fn propose_command(
        &self,
        command: TopologyCommand,
    ) -> BoxFuture<'_, Result<Outcome, BrokerError>> {
        Box::pin(self.change(command))
    }

    fn delete_queue<'a>(
        &'a self,
        vhost: &'a str,
        name: &'a str,
        only: DeleteConditions,
        user: &'a Arc<str>,
    ) -> BoxFuture<'a, Result<u64, BrokerError>> {
        Box::pin(self.delete(vhost, name, only, user))
    }

    fn purge_queue<'a>(
        &'a self,
        vhost: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<u64, BrokerError>> {
        Box::pin(after_takeover(move || self.node.purge_queue(vhost, name, self.clock.now())))
    }

    fn cancel_delayed(&self, queue: QueueId, id: u64) -> bool {
        self.node.cancel_delayed(queue, id, self.clock.now())
    }

    fn publish(
        &self,
        message: AdminPublish,
    ) -> BoxFuture<'_, Result<AdminPublishOutcome, AdminError>> {
        Box::pin(internal_client::publish(&self.node, &self.clock, message))
    }

    fn publish_extended(
        &self,
        messages: Vec<(AdminPublish, SectionsBuf)>,
    ) -> BoxFuture<'_, Result<AdminPublishOutcome, AdminError>> {
        Box::pin(internal_client::publish_extended(&self.node, &self.clock, messages))
    }

    fn get(&self, wanted: AdminGet) -> BoxFuture<'_, Result<Vec<AdminMessage>, AdminError>> {
        let streamed = self.get_streamed(wanted);
        Box::pin(
            async move { streamed.await?.into_iter().map(StreamedMessage::into_whole).collect() },
        )
    }

    fn get_streamed(&self, wanted: AdminGet) -> BoxFuture<'_, Streamed> {
        Box::pin(internal_client::get(&self.node, &self.clock, wanted))
    }

    fn peek(&self, wanted: AdminPeek) -> BoxFuture<'_, Result<Vec<AdminMessage>, AdminError>> {
        let streamed = self.peek_streamed(wanted);
        Box::pin(
            async move { streamed.await?.into_iter().map(StreamedMessage::into_whole).collect() },
        )
    }

    fn peek_streamed(&self, wanted: AdminPeek) -> BoxFuture<'_, Streamed> {
        Box::pin(internal_client::peek(&self.node, &self.clock, wanted))
    }

    fn put<'a>(
        &'a self,
        vhost: &'a str,
        queue: &'a str,
        messages: Vec<PutMessage>,
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        let messages = messages.into_iter().map(|it| (it, SectionsBuf::default())).collect();
        self.put_extended(vhost, queue, messages)
    }

    fn put_extended<'a>(
        &'a self,
        vhost: &'a str,
        queue: &'a str,
        messages: Vec<(PutMessage, SectionsBuf)>,
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        Box::pin(internal_client::put(&self.node, &self.clock, vhost, queue, messages))
    }

    fn message_bytes_max(&self) -> usize {
        self.message_bytes_max.min(self.node.memory().limits().overdraft)
    }

    fn redrive(&self, wanted: Redrive) -> Option<u64> {
        self.workbench.start(wanted, JobScope::default()).ok()
    }

    fn workbench(&self) -> Option<Arc<dyn Workbench>> {
        Some(Arc::clone(&self.workbench) as _)
    }

    fn whereabouts(&self) -> Option<Arc<dyn Whereabouts>> {
        Some(Arc::clone(&self.workbench) as _)
    }

    fn queue_changes(&self) -> Option<&dyn QueueChanges> {
        Some(&self.changes)
    }

    fn holders(&self) -> Option<&dyn Holders> {
        Some(&self.holders)
    }

    fn sessions(&self) -> Option<&dyn Sessions> {
        Some(&self.holders)
    }

    fn streams(&self) -> Option<&dyn Streams> {
        Some(&self.streams)
    }

    fn links(&self) -> Option<Arc<dyn Links>> {
        Some(Arc::clone(&self.links))
    }

    fn link_defect(&self, component: &str, value: &ParameterValue) -> Option<String> {
        leveret_links::defect(component, value).map(|error| error.to_string())
    }

    fn now(&self) -> Timestamp {
        self.clock.now()
    }

    fn redrives(&self) -> Vec<RedriveView> {
        self.workbench.views()
    }

    fn cancel_redrive(&self, id: u64) -> bool {
        self.workbench.cancel(id)
    }

    fn close_connection(&self, id: ConnectionId, reason: &str) -> bool {
        self.node.close_connection(id, reason)
    }
}
