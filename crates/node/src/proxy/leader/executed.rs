//! Remembers the requests that this node has executed for other nodes, by their numbers.
//!
//! An origin node repeats its open requests at every resync, although the response may be on its
//! way. A second purge, bind or conditional delete would act on a later state than the client is
//! told, and a second get would take a second message. The other requests are idempotent anyway.

use std::collections::BTreeMap;

use leveret_cluster::ids::{Epoch, NodeId};
use leveret_cluster::wire::proxy::ProxyResponse;
use leveret_engine::Seq;
use parking_lot::Mutex;

/// How many changes, and how many gets, are remembered per node. A repeat of an older request is
/// executed again.
const REMEMBERED_MAX: usize = 4096;

/// The newest executed requests of each origin node.
#[derive(Default)]
pub(crate) struct ExecutedRequests {
    by_node: Mutex<BTreeMap<NodeId, Executed>>,
}

#[derive(Default)]
struct Executed {
    /// How many earlier processes of the node have been forgotten.
    n_restarts: u64,
    /// The response is `None` while the change is in progress.
    changes: BTreeMap<u64, Option<ProxyResponse>>,
    gets: BTreeMap<u64, Get>,
}

/// A get that was answered. Its message is not retained, so the response cannot be repeated.
struct Get {
    epoch: Epoch,
    position: Option<Seq>,
    /// Whether the peer connection that carried the response has been replaced.
    may_be_lost: bool,
}

/// The state of a get that has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GetState {
    /// It has taken no message in this epoch.
    New,
    /// Its response is on the way, with the message at this position if it has one.
    Answered(Option<Seq>),
    /// Its response, with the message at this position, was lost.
    Lost(Seq),
}

impl ExecutedRequests {
    /// Returns the response to a change that was executed already.
    pub(super) fn response(&self, node: NodeId, request: u64) -> Option<ProxyResponse> {
        self.by_node.lock().get(&node)?.changes.get(&request)?.clone()
    }

    /// Records the start of a change that completes later. Returns false if it has started before.
    pub(super) fn begin_change(&self, node: NodeId, request: u64) -> bool {
        let mut by_node = self.by_node.lock();
        let changes = &mut by_node.entry(node).or_default().changes;
        let is_new = !changes.contains_key(&request);
        if is_new {
            remember(changes, request, None);
        }
        is_new
    }

    /// Records the response to a change, and returns it.
    pub(super) fn note_change(
        &self,
        node: NodeId,
        request: u64,
        response: ProxyResponse,
    ) -> ProxyResponse {
        let mut by_node = self.by_node.lock();
        remember(&mut by_node.entry(node).or_default().changes, request, Some(response.clone()));
        response
    }

    /// Returns the state of a get that its node has sent in `epoch`.
    pub(super) fn get_state(&self, node: NodeId, request: u64, epoch: Epoch) -> GetState {
        let by_node = self.by_node.lock();
        match by_node.get(&node).and_then(|it| it.gets.get(&request)) {
            Some(get) if get.epoch < epoch => GetState::New,
            Some(Get { may_be_lost: false, position, .. }) => GetState::Answered(*position),
            Some(Get { position: Some(position), .. }) => GetState::Lost(*position),
            _ => GetState::New,
        }
    }

    /// Records a get before its response is sent.
    pub(super) fn note_get(&self, node: NodeId, request: u64, epoch: Epoch, position: Option<Seq>) {
        let get = Get { epoch, position, may_be_lost: false };
        remember(&mut self.by_node.lock().entry(node).or_default().gets, request, get);
    }

    /// Records that a new connection to a node is open, so that earlier responses may be lost.
    pub(super) fn connection_replaced(&self, node: NodeId) {
        if let Some(executed) = self.by_node.lock().get_mut(&node) {
            executed.gets.values_mut().for_each(|get| get.may_be_lost = true);
        }
    }

    /// Forgets a restarted node, whose request numbers start over.
    pub(super) fn forget_node(&self, node: NodeId) {
        let mut by_node = self.by_node.lock();
        let executed = by_node.entry(node).or_default();
        *executed = Executed { n_restarts: executed.n_restarts + 1, ..Executed::default() };
    }

    /// Returns a number that changes with each restart of a node.
    pub(super) fn n_restarts(&self, node: NodeId) -> u64 {
        self.by_node.lock().get(&node).map_or(0, |executed| executed.n_restarts)
    }
}

fn remember<T>(newest: &mut BTreeMap<u64, T>, request: u64, value: T) {
    newest.insert(request, value);
    if newest.len() > REMEMBERED_MAX {
        newest.pop_first();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_requests_are_remembered_and_gets_do_not_displace_changes() {
        let (executed, node, epoch) = (ExecutedRequests::default(), NodeId(1), Epoch(1));
        executed.note_change(node, 1, ProxyResponse::Purged(7));
        (2..=REMEMBERED_MAX as u64 + 2).for_each(|n| executed.note_get(node, n, epoch, None));
        assert_eq!(executed.response(node, 1), Some(ProxyResponse::Purged(7)));
        assert_eq!(executed.get_state(node, 2, epoch), GetState::New);
        assert_eq!(executed.get_state(node, 3, epoch), GetState::Answered(None));
        assert_eq!(executed.get_state(node, 3, epoch.next()), GetState::New);
    }
}
