//! Builds the deliveries that a connection takes. Hot path: a sole consumer costs constant work per
//! block.

use crate::amendment;
use crate::ids::{ConsumerId, Seq};
use crate::queue::effects::{Budget, Delivery};
use crate::queue::stats::Amount;
use crate::queue::storage::level::Level;
use crate::queue::storage::ops::ReturnCounts;
use crate::queue::storage::slot::Piece;
use std::sync::Arc;

/// Returns the first message of a piece as `basic.get` delivers it, with its amount.
pub(in crate::queue) fn single(
    level: &Level,
    piece: Piece<'_>,
    counts: bool,
) -> (Delivery, Amount) {
    leading(level, piece, &Budget { records: 1, bytes: u32::MAX }, ConsumerId::GET, || counts)
}

/// Returns the leading messages of a piece that fit the budget and have one delivery history.
#[inline]
pub(in crate::queue) fn leading(
    level: &Level,
    mut piece: Piece<'_>,
    budget: &Budget,
    consumer: ConsumerId,
    shows_returns: impl FnOnce() -> bool,
) -> (Delivery, Amount) {
    piece.n = piece.n.min(budget.records);
    piece.n = piece.block.fill(piece.records(), u64::from(budget.bytes));
    let mut redelivered = false;
    let mut returns = ReturnCounts::default();
    let mut headers = None;
    if let Some(marks) = &level.marks {
        let mut end;
        (end, redelivered) = marks.redelivered(piece.positions());
        if shows_returns() {
            (end, returns) = marks.equal_returns(piece.start..end);
        }
        (end, headers) = marks.annotations.leading_headers(piece.start..end);
        piece.n = (end - piece.start) as u32;
    }
    let mut delivery = Delivery {
        consumer,
        block: piece.block.clone(),
        first: piece.first,
        n: piece.n,
        first_seq: Seq::new(level.priority, piece.start),
        redelivered,
        returns,
        from_stream: false,
    };
    if let Some(headers) = headers {
        let amended = amendment::delivered(&piece.block.record(piece.first), headers);
        (delivery.block, delivery.first) = (Arc::new(amended), 0);
    }
    (delivery, piece.amount())
}
