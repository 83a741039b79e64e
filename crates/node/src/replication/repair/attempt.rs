//! [`Attempt`]: the responses of the other replicas to one request for a chunk's messages.

use leveret_cluster::ids::NodeId;
use leveret_engine::Timestamp;
use leveret_engine::queue::storage::excerpt::Excerpt;
use leveret_store::ChunkKey;

/// The longest delay after a request at which a response proves that messages are absent, in
/// milliseconds. A later one does not tell whether the node had them when the others answered.
pub(super) const EXHAUSTIVE_RESPONSE_MS_MAX: u64 = 4_000;

/// One round of asking for the messages of a chunk.
#[derive(Clone)]
pub(super) struct Attempt {
    pub(super) key: ChunkKey,
    began_at: Timestamp,
    excerpts: Vec<Excerpt>,
    responses: Vec<Response>,
}

#[derive(Clone, Copy)]
struct Response {
    node: NodeId,
    n_excerpts: usize,
    state: ResponseState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ResponseState {
    Open,
    /// The node may have more than has arrived.
    Partial,
    /// Everything that the node has of the chunk has arrived.
    Exhausted,
}

impl Attempt {
    pub(super) fn new(key: ChunkKey, asked: &[NodeId], now: Timestamp) -> Self {
        let open = |&node| Response { node, n_excerpts: 0, state: ResponseState::Open };
        let responses = asked.iter().map(open).collect();
        Self { key, began_at: now, excerpts: Vec::new(), responses }
    }

    pub(super) fn excerpts(&self) -> &[Excerpt] {
        &self.excerpts
    }

    pub(super) fn add_excerpt(&mut self, from: NodeId, excerpt: Excerpt) {
        if let Some(response) = self.open_response(from) {
            response.n_excerpts += 1;
            self.excerpts.push(excerpt);
        }
    }

    /// Ends the response of a node that has sent `n_excerpts`.
    pub(super) fn end_response(
        &mut self,
        from: NodeId,
        n_excerpts: usize,
        is_exhaustive: bool,
        now: Timestamp,
    ) {
        let is_recent = now.since(self.began_at) <= EXHAUSTIVE_RESPONSE_MS_MAX;
        if let Some(response) = self.open_response(from) {
            let is_whole = is_exhaustive && is_recent && response.n_excerpts == n_excerpts;
            response.state =
                if is_whole { ResponseState::Exhausted } else { ResponseState::Partial };
        }
    }

    /// Returns whether every node that was asked has responded.
    pub(super) fn is_answered(&self) -> bool {
        self.responses.iter().all(|response| response.state != ResponseState::Open)
    }

    /// Returns whether a node has none of the wanted messages besides the excerpts.
    pub(super) fn has_exhausted(&self, node: NodeId) -> bool {
        let response = self.responses.iter().find(|response| response.node == node);
        response.is_some_and(|response| response.state == ResponseState::Exhausted)
    }

    fn open_response(&mut self, node: NodeId) -> Option<&mut Response> {
        let response = self.responses.iter_mut().find(|response| response.node == node);
        response.filter(|response| response.state == ResponseState::Open)
    }
}

#[cfg(test)]
mod tests {
    use leveret_store::{Gcn, Slot};

    use super::*;

    const KEY: ChunkKey = ChunkKey { slot: Slot(1), priority: 0, first_seq: 0, gcn: Gcn(1) };
    const START: Timestamp = Timestamp(1_000);

    #[test]
    fn response_with_a_lost_excerpt_does_not_show_that_messages_are_absent() {
        let nodes = [1, 2, 3].map(NodeId);
        let mut attempt = Attempt::new(KEY, &nodes, START);
        attempt.end_response(nodes[0], 1, true, START);
        attempt.end_response(nodes[1], 0, false, START);
        assert!(!attempt.is_answered());
        attempt.end_response(nodes[2], 0, true, START);
        assert!(attempt.is_answered());
        assert_eq!(nodes.map(|node| attempt.has_exhausted(node)), [false, false, true]);
    }

    #[test]
    fn late_response_does_not_show_that_messages_are_absent() {
        let nodes = [1, 2].map(NodeId);
        let mut attempt = Attempt::new(KEY, &nodes, START);
        attempt.end_response(nodes[0], 0, true, START.plus(EXHAUSTIVE_RESPONSE_MS_MAX));
        attempt.end_response(nodes[1], 0, true, START.plus(EXHAUSTIVE_RESPONSE_MS_MAX + 1));
        assert!(attempt.is_answered());
        assert_eq!(nodes.map(|node| attempt.has_exhausted(node)), [true, false]);
    }
}
