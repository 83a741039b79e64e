//! Consumers on other nodes across link resets and leader changes.
//!
//! Neither event is a cancel or a failed delivery. A consumer whose node is unreachable is
//! suspended: it gets no messages, but keeps its unacknowledged ones and still counts for
//! auto-delete, `x-expires`, exclusive use and the single active consumer. When its node reports
//! back, it resumes with the messages that its client really holds.

use super::consumers::Consumers;
use super::credit::ChannelCredit;
use super::grant::Grant;
use crate::ids::{ConsumerId, SeqRange};
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::replica::Replica;
use std::sync::Arc;

pub use crate::queue::replica::ConsumerWait;

/// The state of a consumer that existed before a link reset or a leader change.
#[derive(Clone, Copy, Debug, Default)]
pub struct Resumed<'a> {
    /// Messages that its client holds unacknowledged.
    pub held: &'a [SeqRange],
    /// Messages that this queue sent to it and that its client does not hold.
    pub lost: &'a [SeqRange],
    /// Whether it has been served, which makes it the single active consumer again.
    pub was_active: bool,
}

/// Returns the [established active consumer](Queue::established_active_consumer).
pub(in crate::queue) fn established_active(
    consumers: &Consumers,
    replica: &Replica,
) -> Option<ConsumerId> {
    let (consumer, _) = consumers.iter().find(|(_, is_active)| *is_active)?;
    (consumer.was_served || !replica.holds_deliveries()).then_some(consumer.spec.id)
}

/// Serves a known consumer again, whose messages the caller has unassigned.
pub(in crate::queue) fn unsuspend(
    consumers: &mut Consumers,
    key: u32,
    credit: Option<Arc<ChannelCredit>>,
) {
    if let Some(consumer) = consumers.get_mut(key) {
        // The report that it has caught up may have been lost.
        consumer.lost_probes = None;
        // So may its flows and deliveries, which its node therefore counts from 0 again.
        consumer.change_grant(|grant| *grant = Grant::default());
    }
    consumers.set_suspended(key, false);
    if let Some((consumer, credit)) = consumers.get_mut(key).zip(credit) {
        consumer.share(credit);
    }
}

/// Gives a consumer that has just rejoined the `adopted` messages, and its earlier role.
pub(in crate::queue) fn restore(
    consumers: Option<&mut Consumers>,
    id: ConsumerId,
    adopted: &[SeqRange],
    resumed: Resumed<'_>,
) {
    let found = consumers.and_then(|all| Some((all.key(id)?, all)));
    let Some((key, consumers)) = found else { unreachable!("the consumer has just rejoined") };
    consumers.adopt(key, adopted.iter().map(|range| range.n).sum());
    if resumed.was_active {
        consumers.reactivate(key);
    }
}
