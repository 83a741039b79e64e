//! What a node of a cluster has kept becomes that of a broker that is alone: its data directory was restored from a backup, or
//! the rest of the cluster is gone for ever. Everything that its log has counts as agreed on, since nobody else is asked.

use std::collections::BTreeMap;

use leveret_engine::TopologyConfig;
use leveret_store::{MetaKey, MetaSnapshot, MetaStore};
use openraft::{BasicNode, EntryPayload, Membership};

use super::shared::Shared;
use super::types::{Stored, place, read_entry, snapshot_header, snapshot_meta};
use super::{FOUNDER, OpenError, kept};
use crate::consensus::State;
use crate::consensus::bytes::{self, Ballot};
use crate::replication::Metadata;

/// Makes it so. A crash in between changes nothing.
pub(super) fn stand_alone(store: &dyn MetaStore, config: &TopologyConfig) -> Result<(), OpenError> {
    let shared = Shared::new(config.clone(), FOUNDER, 0);
    let mut last = None;
    if let Some(snapshot) = store.snapshot().map_err(kept)? {
        shared.restore(&snapshot.data).map_err(kept)?;
        last = snapshot_meta(&snapshot).map_err(kept)?.last_log_id;
    }
    let from = last.map_or(0, |last| last.index + 1);
    for (_, bytes) in store.read(from, u64::MAX).map_err(kept)? {
        let entry = read_entry(&bytes).map_err(kept)?;
        if let EntryPayload::Normal(batch) = &entry.payload {
            shared.apply(entry.log_id.index, batch).map_err(kept)?;
        }
        last = Some(entry.log_id);
    }
    let Some(end) = last else { return Ok(()) };
    // Other nodes and their copies mean nothing any more, nor do the numbers under which they proposed.
    let State { commands, metadata } = shared.state().map_err(kept)?.state;
    // The feature level stays: the message store may have formats of that level, which an older release must not open.
    let metadata = Metadata::default().with_feature_level(metadata.feature_level());
    let state = State { commands, metadata };
    let data = bytes::snapshot(&state, &[], &Vec::new()).map_err(kept)?;
    let me =
        Membership::new(vec![[FOUNDER].into()], BTreeMap::from([(FOUNDER, BasicNode::default())]));
    let header = snapshot_header(last, &Stored::new(last, me)).map_err(kept)?;
    let ballot = Ballot { term: end.leader_id.term + 1, node: FOUNDER, committed: false };
    let mark = bytes::value(&place(&end)).map_err(kept)?;
    store.put_snapshot(&MetaSnapshot { header, data }).map_err(kept)?;
    store.purge(end.index, &mark).map_err(kept)?;
    store.put(MetaKey::Vote, &bytes::value(&ballot).map_err(kept)?).map_err(kept)?;
    tracing::warn!(
        "this data directory was that of a node of a cluster; the broker goes on with it alone"
    );
    Ok(())
}
