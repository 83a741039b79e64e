//! The ways to settle a delivery.

use crate::ids::{ConsumerId, SeqRange};

/// How a client settles a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// `basic.ack`: the message is done.
    Ack,
    /// `basic.nack` or `basic.recover` with requeue: the message returns to its position.
    Requeue,
    /// `basic.reject` with requeue, or a closed channel or connection: the message returns to its
    /// position and the delivery counts as failed.
    RequeueFailed,
    /// `basic.nack` without requeue: the message is dead-lettered or dropped.
    Reject,
    /// `basic.reject` without requeue: as `Reject`, and the dead letter is marked as redelivered.
    RejectFailed,
}

/// A request to settle a range of delivered messages.
#[derive(Clone, Copy, Debug)]
pub struct Settle {
    /// The consumer that took them; `None` for `basic.get`.
    pub consumer: Option<ConsumerId>,
    /// The messages.
    pub range: SeqRange,
    /// How they are settled.
    pub how: Settlement,
}
