//! [`NodeStreams`]: waits for the answers of stream leaders, and of the stream protocol's
//! connections.

use super::holders::ANSWER_TIMEOUT;
use crate::clock::Clock;
use leveret_config::Config;
use leveret_engine::queue::lookup::LookupError;
use leveret_engine::queue::tracking::{StreamAnswer, StreamCall, Tracking};
use leveret_engine::view::BoxFuture;
use leveret_engine::view::streams::{StreamClients, Streams};
use leveret_engine::{ConnectionId, QueueId};
use leveret_node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Implements [`Streams`] on a [`Node`].
pub(crate) struct NodeStreams {
    node: Arc<Node>,
    clock: Arc<Clock>,
    partitions_max: usize,
}

impl NodeStreams {
    pub(super) fn new(node: &Arc<Node>, clock: &Arc<Clock>, config: &Config) -> Self {
        Self {
            node: Arc::clone(node),
            clock: Arc::clone(clock),
            partitions_max: config.stream.max_super_stream_partitions as usize,
        }
    }
}

impl Streams for NodeStreams {
    fn clients(&self, connection: ConnectionId) -> BoxFuture<'static, Option<StreamClients>> {
        let (sender, receiver) = oneshot::channel();
        self.node.streams().clients(connection, move |found| _ = sender.send(found));
        Box::pin(async move { timeout(ANSWER_TIMEOUT, receiver).await.ok()?.ok() })
    }

    fn ask(
        &self,
        stream: QueueId,
        call: StreamCall,
        limit: Duration,
    ) -> BoxFuture<'static, Result<StreamAnswer, LookupError>> {
        let (sender, receiver) = oneshot::channel();
        self.node
            .streams()
            .ask(stream, call, self.clock.now(), move |answer| _ = sender.send(answer));
        Box::pin(async move {
            let answer = timeout(limit, receiver).await.ok().and_then(Result::ok);
            answer.unwrap_or(Err(LookupError::Unavailable))
        })
    }

    fn tracking(&self, stream: QueueId) -> Option<Tracking> {
        self.node.streams().tracking(stream, self.clock.now())
    }

    fn partitions_max(&self) -> usize {
        self.partitions_max
    }

    fn n_errors(&self, code: u16) -> u64 {
        self.node.streams().errors().get(code)
    }

    fn n_refused_stores(&self) -> u64 {
        self.node.streams().n_refused_stores()
    }
}
