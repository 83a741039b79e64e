//! [`NodeHolders`]: waits for the connections' answers about their unacknowledged deliveries and
//! their sessions.

use crate::clock::Clock;
use leveret_engine::view::BoxFuture;
use leveret_engine::view::holders::{
    HolderId, HolderView, Holders, MessageOutline, Survey, Troubles,
};
use leveret_engine::view::sessions::{SessionView, Sessions};
use leveret_engine::{ConnectionId, QueueId, Seq};
use leveret_node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// How long connections may take to answer. A peer must respond within three seconds.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Implements [`Holders`] and [`Sessions`] on a [`Node`].
pub(crate) struct NodeHolders {
    pub(crate) node: Arc<Node>,
    pub(crate) clock: Arc<Clock>,
}

impl Holders for NodeHolders {
    fn survey(&self, survey: Survey) -> BoxFuture<'_, Vec<HolderView>> {
        Box::pin(async move {
            #[expect(clippy::disallowed_methods, reason = "each connection answers only once")]
            let (sender, mut receiver) = mpsc::unbounded_channel();
            // A late answer has no receiver.
            self.node.browser().holders().survey(survey, move |found| _ = sender.send(found));
            let mut all = Vec::new();
            let collect = async {
                while let Some(found) = receiver.recv().await {
                    all.extend(found);
                }
            };
            if timeout(ANSWER_TIMEOUT, collect).await.is_err() {
                tracing::debug!("a connection did not report its deliveries in time");
            }
            all
        })
    }

    fn release(&self, queue: QueueId, holder: HolderId) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async move {
            let (sender, receiver) = oneshot::channel();
            self.node.browser().holders().release(queue, holder, move |n| _ = sender.send(n));
            timeout(ANSWER_TIMEOUT, receiver).await.ok()?.ok()
        })
    }

    fn troubles(&self, queue: QueueId) -> Option<Troubles> {
        self.node.browser().holders().troubles(queue, self.clock.now())
    }

    fn message(&self, queue: QueueId, position: Seq) -> Option<MessageOutline> {
        self.node.browser().holders().message(queue, position)
    }
}

impl Sessions for NodeHolders {
    fn container_id(&self, connection: ConnectionId) -> Option<Arc<str>> {
        self.node.browser().sessions().container_id(connection)
    }

    fn of(&self, connection: ConnectionId) -> BoxFuture<'_, Option<Vec<SessionView>>> {
        Box::pin(async move {
            let (sender, receiver) = oneshot::channel();
            self.node.browser().sessions().ask(connection, move |all| _ = sender.send(all));
            timeout(ANSWER_TIMEOUT, receiver).await.ok()?.ok()
        })
    }
}
