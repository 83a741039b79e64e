//! [`NodeChanges`]: waits for the node's part in a change of a queue's type or arguments.

use crate::clock::Clock;
use leveret_engine::view::BoxFuture;
use leveret_engine::view::changes::{ChangeImpact, FormerClient, QueueChanges};
use leveret_engine::{BrokerError, QueueId, QueueMeta};
use leveret_node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long the transient messages of a queue may take to reach the disk.
const PERSIST_TIMEOUT: Duration = Duration::from_secs(30);

const PERSIST_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Implements [`QueueChanges`] on a [`Node`].
pub(crate) struct NodeChanges {
    pub(crate) node: Arc<Node>,
    pub(crate) clock: Arc<Clock>,
}

impl QueueChanges for NodeChanges {
    fn impact(&self, after: &QueueMeta) -> Option<ChangeImpact> {
        self.node.browser().changes().impact(after, self.clock.now())
    }

    fn persist(&self, queue: QueueId) -> BoxFuture<'_, Result<(), BrokerError>> {
        let persisted = async move {
            while self.node.browser().changes().persist(queue).is_pending() {
                sleep(PERSIST_POLL_INTERVAL).await;
            }
        };
        Box::pin(async move {
            timeout(PERSIST_TIMEOUT, persisted).await.map_err(|_| {
                let text = "the queue's transient messages have not reached the disk in time, so \
                            the queue is unchanged; try again";
                BrokerError::Validation(text.into())
            })
        })
    }

    fn former_clients(&self, queue: QueueId) -> Vec<FormerClient> {
        self.node.browser().changes().former_clients(queue)
    }

    fn note_former_client(&self, queue: QueueId, client: FormerClient) {
        self.node.browser().changes().note_former_client(queue, client);
    }
}
