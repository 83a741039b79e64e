//! Remembers how much of the log a replica had when it left the ISR. A new leader has no report
//! from a follower that is down, and measures its lag from here. Replication does not use this.

use leveret_cluster::ids::{NodeId, Position, ReplicaId};
use leveret_cluster::metadata::QueueAssignment;
use leveret_cluster::replication::Replica;
use leveret_engine::OpIndex;

/// The replicas that have left the ISR and not returned; at most one per replica of the queue.
#[derive(Debug, Default)]
pub(crate) struct Departures(Option<Box<Positions>>);

/// A type of its own, so that an empty [`Departures`] is one word.
#[derive(Debug)]
struct Positions(Vec<(ReplicaId, Position)>);

impl Departures {
    /// Records the replicas that `next` takes out of the ISR. `local` has not applied it yet.
    pub(super) fn observe(&mut self, local: &Replica, next: &QueueAssignment) {
        let Some(before) = local.assignment().filter(|it| it.cfg < next.cfg) else { return };
        let is_out = |rid| next.replicas.iter().any(|it| it.rid == rid && !it.is_in_sync());
        let mut known = self.0.take().map(|it| it.0).unwrap_or_default();
        known.retain(|(rid, _)| is_out(*rid));
        for replica in before.replicas.iter().filter(|it| it.is_in_sync() && is_out(it.rid)) {
            // A leader has every entry that it has sent, and a follower every committed one.
            let log = local.log();
            let index =
                if before.is_led_by(replica.node) { log.end().index } else { local.commit() };
            known.extend(log.epoch_at(index).map(|epoch| (replica.rid, Position { epoch, index })));
        }
        self.0 = (!known.is_empty()).then(|| Box::new(Positions(known)));
    }

    /// Returns the last entry of the local log that the replica on `node` had when it left.
    pub(crate) fn last_index(&self, local: &Replica, node: NodeId) -> Option<OpIndex> {
        let rid = local.assignment()?.replica(node)?.rid;
        let (_, at) = self.0.as_ref()?.0.iter().find(|(of, _)| *of == rid)?;
        // A later leader may have truncated the end of that epoch.
        Some(at.index.min(local.log().end_of(at.epoch).index))
    }
}
