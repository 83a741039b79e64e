//! Waits for the answers that the node gives later, each for a limited time.

use leveret_engine::view::BoxFuture;
use leveret_engine::view::holders::{HolderView, Survey};
use leveret_engine::{BrokerError, QueueId};
use leveret_node::Node;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

/// How long connections may take to answer. A peer must respond within three seconds.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the transient messages of a queue may take to reach the disk.
const PERSIST_TIMEOUT: Duration = Duration::from_secs(30);

const PERSIST_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns a callback and the future of its argument, which is `None` if the callback is dropped or
/// is not called within `limit`.
pub(super) fn answer<T: Send + 'static>(
    limit: Duration,
) -> (impl FnOnce(T) + Send + Sync + 'static, BoxFuture<'static, Option<T>>) {
    let (sender, receiver) = oneshot::channel();
    let answered = async move { timeout(limit, receiver).await.ok()?.ok() };
    // A late answer has no receiver.
    (move |value| _ = sender.send(value), Box::pin(answered))
}

/// Collects the holders of the connections that answer in time.
pub(super) async fn survey(node: &Node, survey: Survey) -> Vec<HolderView> {
    #[expect(clippy::disallowed_methods, reason = "each connection answers only once")]
    let (sender, mut receiver) = mpsc::unbounded_channel();
    // A late answer has no receiver.
    node.browser().holders().survey(survey, move |found| _ = sender.send(found));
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
}

/// Makes the messages of a queue persistent, and waits until they are fsynced.
pub(super) async fn persist(node: &Node, queue: QueueId) -> Result<(), BrokerError> {
    let persisted = async {
        while node.browser().changes().persist(queue).is_pending() {
            sleep(PERSIST_POLL_INTERVAL).await;
        }
    };
    timeout(PERSIST_TIMEOUT, persisted).await.map_err(|_| {
        let text = "the queue's transient messages have not reached the disk in time, so the \
                    queue is unchanged; try again";
        BrokerError::Validation(text.into())
    })
}
