//! [`PeerPaces`]: how much each peer holds up the queues that this node leads.

use std::collections::BTreeMap;

use leveret_cluster::ids::NodeId;
use leveret_cluster::replication::PeerPace;
use leveret_engine::Timestamp;
use parking_lot::Mutex;

use crate::state::Peers;

/// A peer's pace has one writer, the reader of its frames, which can therefore work on a copy.
#[derive(Default)]
pub(super) struct PeerPaces(Mutex<BTreeMap<NodeId, PeerPace>>);

impl PeerPaces {
    pub(super) fn of(&self, node: NodeId) -> PeerPace {
        self.0.lock().get(&node).copied().unwrap_or_default()
    }

    pub(super) fn update(&self, node: NodeId, pace: PeerPace, peers: &Peers, now: Timestamp) {
        let before = self.0.lock().insert(node, pace).unwrap_or_default();
        if pace.is_slow(now) && !before.is_slow(now) {
            let name = peers.metadata().node(node).map(|it| it.name.to_string());
            tracing::warn!(
                %node, name,
                "a slow peer delays confirms, so quorum queues and streams that have a majority \
                 without it stop waiting for it; check its link and its disk"
            );
        }
    }
}
