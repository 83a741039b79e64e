//! The groups of streams, as the API and the metrics show them: each stored offset, joined with the
//! members that have its name.

use crate::state::Management;
use leveret_api::StreamGroup;
use leveret_model::queue::tracking::Tracking;
use leveret_model::{QueueKind, QueueMeta, Topology};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Returns the streams of the vhosts that `keep` accepts, except the broker's own.
pub(crate) fn streams(
    state: &Management,
    keep: impl Fn(&Topology, &str) -> bool,
) -> Vec<Arc<QueueMeta>> {
    state.read(|topology| {
        let vhosts = topology.vhosts().filter(|vhost| keep(topology, vhost.name()));
        let queues = vhosts.flat_map(|vhost| vhost.queues());
        queues.filter(|it| it.kind == QueueKind::Stream && !it.is_state_stream()).cloned().collect()
    })
}

/// Returns the groups of a stream that this node leads. Any other has none.
pub(crate) fn of_led_stream(state: &Management, stream: &QueueMeta) -> Vec<StreamGroup> {
    let tracking = state.admin.stream_tracking(stream.id);
    tracking.map(|tracking| of_tracking(stream, &tracking)).unwrap_or_default()
}

/// Returns the groups of a stream in the order of their names, without their `members`.
pub(crate) fn of_tracking(stream: &QueueMeta, tracking: &Tracking) -> Vec<StreamGroup> {
    let named = |name: &str| StreamGroup {
        vhost: stream.vhost.to_string(),
        stream: stream.name.to_string(),
        name: name.to_owned(),
        ..StreamGroup::default()
    };
    let mut groups = BTreeMap::new();
    for stored in &tracking.offsets {
        let group = StreamGroup {
            offset: stored.offset,
            lag: Some(stored.lag),
            lag_ms: Some(stored.lag_ms),
            missed: tracking.stats.first.saturating_sub(stored.next_offset()),
            // Some clients store the offset of their next message, which is no fault.
            ahead: stored.offset.unwrap_or(0).saturating_sub(tracking.stats.end),
            ..named(&stored.reference)
        };
        groups.insert(&stored.reference, group);
    }
    for present in &tracking.groups {
        let group = groups.entry(&present.name).or_insert_with(|| named(&present.name));
        group.consumers = present.members.len() as u64;
        group.partition_index = present.partition;
    }
    groups.into_values().collect()
}
