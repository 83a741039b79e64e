//! Forwarding: a queue passes on every message that becomes ready.
//!
//! The queue parks the message as if it were rejected, so that it stays until its targets have
//! confirmed it, as any at-least-once dead letter does. The node then sends it to the forwarding
//! target, without a death. A queue whose forwarding ends dead-letters those that are still parked.

use super::hops::{read_hops, stored_hops};
use super::{DeadLetter, DeathReason};
use crate::annotation::Reason;
use crate::block::Block;
use crate::format::QueueFormat;
use crate::record::hops::Hops;
use crate::record::sections::SectionKind;
use crate::record::{NewRecord, Record};
use crate::settings::DeadLetterTarget;
use leveret_codec::{Change, Properties, PropertyChanges, TableWriter, rewrite};

/// The most times that a message is forwarded without a client's publish or rejection in between.
pub const FORWARDS_MAX: u8 = 4;

/// The reason of the dead letter of a message that has reached [`FORWARDS_MAX`].
pub const HOP_LIMIT_REASON: &str = "MaxTransferHopCountExceeded";

/// The header that counts how often a message was forwarded.
pub(super) const FORWARD_COUNT: &[u8] = b"x-forward-count";

/// What becomes of one message of a forwarding queue.
#[derive(Debug)]
pub enum Forwarded {
    /// The only record of this block is routed by its own address.
    Onward(Block),
    /// It has reached [`FORWARDS_MAX`], and is dead-lettered.
    Exhausted(DeadLetter),
}

impl DeadLetter {
    /// Returns the fate of each message, in order, if the source queue forwards them to `target`.
    #[doc(hidden)]
    pub fn forward(
        &self,
        target: &DeadLetterTarget,
        format: QueueFormat,
    ) -> impl Iterator<Item = Forwarded> {
        debug_assert_eq!(self.reason, DeathReason::Rejected, "other letters are deaths");
        (0..self.n).map(move |n| {
            let record = self.block.record(self.first + n);
            if let Some(block) = onward(&record, target, format) {
                return Forwarded::Onward(block);
            }
            let held_at = self.held_at.map(|first| first.plus(n.into()));
            let one = Self { first: self.first + n, n: 1, held_at, ..self.clone() };
            let description = format!("The message was already forwarded {FORWARDS_MAX} times.");
            let reason = Reason::new(HOP_LIMIT_REASON.as_bytes(), description.as_bytes());
            // A rejection would restart the count.
            let one = Self { reason: DeathReason::MaxLength, ..one };
            Forwarded::Exhausted(one.with_reason(Some(&reason)))
        })
    }

    /// Returns the messages of a topic's schedule queue as they were sent, each in its own block.
    /// They have no schedule any more, so no clock that lags holds them a second time.
    #[doc(hidden)]
    pub fn unscheduled(&self) -> impl Iterator<Item = Block> {
        (self.first..self.first + self.n).map(|at| {
            let record = self.block.record(at);
            let kept = Hops::keep(record.sections());
            let sections = kept.view().replacing(SectionKind::SCHEDULE, None);
            let sections = sections.unwrap_or_else(|_| unreachable!("fewer sections are valid"));
            let mut block = Block::new();
            block.push_with(&record.to_new(), sections.view());
            if record.cc_spent() {
                block.mark_cc_spent(0);
            }
            block
        })
    }
}

/// Returns the message with its new address and count, unless it has reached the limit.
fn onward(record: &Record<'_>, target: &DeadLetterTarget, format: QueueFormat) -> Option<Block> {
    let headers = Properties::new(record.properties()).headers().unwrap_or_default();
    let before = read_hops(record, format);
    if before.n_forwards >= FORWARDS_MAX {
        return None;
    }
    let hops = Hops { n_forwards: before.n_forwards + 1, ..before };
    let mut table = Vec::with_capacity(headers.as_bytes().len() + 32);
    let mut writer = TableWriter::new(&mut table);
    for field in headers.fields().map_while(Result::ok).filter(|it| it.key != FORWARD_COUNT) {
        writer.copy(&field);
    }
    writer.long(FORWARD_COUNT, hops.n_forwards.into());
    let changes = PropertyChanges { headers: Change::Set(&table), ..PropertyChanges::default() };
    let mut properties = Vec::with_capacity(record.properties().len() + 32);
    rewrite(record.properties(), &changes, &mut properties).ok()?;

    let key = target.routing_key.as_deref().map_or_else(|| record.routing_key(), str::as_bytes);
    let mut address = Vec::new();
    for part in [target.exchange.as_bytes(), key] {
        super::republish::put_short(&mut address, part);
    }
    let mut block = Block::new();
    let new = NewRecord { address: &address, properties: &properties, ..record.to_new() };
    block.push_with(&new, stored_hops(hops, format).before(record.sections()).view());
    block.mark_cc_spent(0);
    Some(block)
}
