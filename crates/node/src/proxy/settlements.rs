//! Converts settlements (acks, requeues and rejections) to and from their wire form, and applies
//! those for an earlier leader's deliveries.

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::proxy::{SettleAction, SettledRange};
use leveret_engine::{ConsumerId, Effects, Queue, SeqRange, Settle, Settlement, Timestamp};

use crate::state::{QueueCell, row};

pub(super) fn settle_action(settlement: Settlement) -> SettleAction {
    match settlement {
        Settlement::Ack => SettleAction::Ack,
        Settlement::Requeue => SettleAction::Requeue,
        Settlement::RequeueFailed => SettleAction::RequeueFailed,
        Settlement::Reject => SettleAction::Reject,
        Settlement::RejectFailed => SettleAction::RejectFailed,
    }
}

pub(super) fn settlement_of(action: SettleAction) -> Settlement {
    match action {
        SettleAction::Ack => Settlement::Ack,
        SettleAction::Requeue => Settlement::Requeue,
        SettleAction::RequeueFailed => Settlement::RequeueFailed,
        SettleAction::Reject => Settlement::Reject,
        SettleAction::RejectFailed => Settlement::RejectFailed,
    }
}

pub(super) fn settle_of(settled: &SettledRange) -> Settle {
    Settle { consumer: settled.consumer, range: settled.range, how: settlement_of(settled.how) }
}

/// Returns the settlements that requeue deliveries which never reached the consumer's client.
pub(super) fn requeued(consumer: ConsumerId, untaken: &[SeqRange]) -> Vec<SettledRange> {
    let consumer = Some(consumer);
    let how = SettleAction::Requeue;
    untaken.iter().map(|range| SettledRange { consumer, range: *range, how }).collect()
}

/// Settles messages that the clients of `node` hold without a delivery from this leader.
pub(super) fn settle_earlier(
    (cell, queue): (&QueueCell, &mut Queue),
    node: NodeId,
    settles: &[Settle],
    now: Timestamp,
    fx: &mut Effects,
) {
    settles.iter().for_each(|settle| queue.settle_claimed(node.0, settle, now, fx));
    if queue.is_leader() {
        note_accounted(cell, settles.iter().map(|settle| settle.range));
    }
}

/// Tells a new leader that it need not wait for these deliveries of the previous leader: they are
/// settled or claimed.
pub(super) fn note_accounted(cell: &QueueCell, ranges: impl Iterator<Item = SeqRange>) {
    if let Some(driver) = cell.replica.lock().as_mut() {
        ranges.for_each(|range| driver.note_accounted(row(range)));
    }
}
