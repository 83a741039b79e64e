//! The on-disk framing of commit record entries and checkpoint headers.

use leveret_cluster::replication::stored::{CheckpointHead, Producers};
use leveret_engine::QueueId;
use leveret_store::Slot;

/// The first byte of a record entry that holds producer positions. 0.1.0 cannot read it.
pub(super) const PRODUCERS_ENTRY: u8 = 0xc1;

/// What stands before a queue's state in its checkpoint: a version and the queue.
const HEAD: usize = 9;

const VERSION: u8 = 1;

/// The queue has other copies: what its log needs comes before its state.
pub(super) const VERSION_REPLICA: u8 = 2;

/// A copy that is on its way here; after a crash it is sent again.
pub(super) const VERSION_INCOMING: u8 = 3;

/// An unreplicated queue whose producer positions come before its state. 0.1.0 cannot read it.
pub(super) const VERSION_PRODUCERS: u8 = 4;

/// Bytes before the ops of a queue in a record: its slot and their length.
pub(super) const ENTRY_HEAD: usize = 12;

/// The first byte of an entry that is a copy's; ops begin with their version, which is lower.
pub(super) const REPLICA_ENTRY: u8 = 0xc0;

/// The start of a checkpoint: whose it is.
pub(super) fn head(queue: QueueId) -> Vec<u8> {
    head_of(VERSION, queue)
}

/// The start of the checkpoint of an unreplicated queue; that of 0.1.0 if no producer position is stored.
pub(super) fn head_with(queue: QueueId, producers: &Producers) -> Vec<u8> {
    if producers.0.is_empty() {
        return head(queue);
    }
    let mut head = head_of(VERSION_PRODUCERS, queue);
    producers.write(&mut head);
    head
}

/// The start of the checkpoint of a copy.
pub(super) fn replica_head(queue: QueueId, driver: &CheckpointHead) -> Vec<u8> {
    let mut head = head_of(VERSION_REPLICA, queue);
    driver.write(&mut head);
    head
}

/// All there is of the checkpoint of a copy that is on its way.
pub(super) fn incoming_head() -> Vec<u8> {
    head_of(VERSION_INCOMING, QueueId(0))
}

fn head_of(version: u8, queue: QueueId) -> Vec<u8> {
    let mut head = Vec::with_capacity(HEAD);
    head.push(version);
    head.extend_from_slice(&queue.0.to_le_bytes());
    head
}

/// Splits a checkpoint into its version, its queue and the rest. An unknown version is an error, since even the queue is then
/// uncertain.
pub(super) fn split_head(bytes: &[u8]) -> Result<(u8, QueueId, &[u8]), String> {
    let (&[version, id @ ..], rest) =
        bytes.split_first_chunk::<HEAD>().ok_or("its header is cut short")?;
    match version {
        VERSION | VERSION_REPLICA | VERSION_INCOMING | VERSION_PRODUCERS => {
            Ok((version, QueueId(u64::from_le_bytes(id)), rest))
        }
        _ => Err(format!("its header has the unknown version {version}")),
    }
}

/// The first entry of a record: slot, ops, and what comes after.
pub(super) fn split_entry(record: &[u8]) -> Option<(Slot, &[u8], &[u8])> {
    let (head, rest) = record.split_first_chunk::<ENTRY_HEAD>()?;
    let slot = u64::from_le_bytes(*head.first_chunk()?);
    let len = u32::from_le_bytes(*head.last_chunk()?) as usize;
    let (ops, rest) = rest.split_at_checked(len)?;
    Some((Slot(slot), ops, rest))
}

/// Fills in the head of the entry that began at `start` and is complete.
pub(super) fn end_entry(record: &mut [u8], start: usize, slot: Slot) {
    let len = record.len() - start - ENTRY_HEAD;
    if let Some(head) = record.get_mut(start..start + ENTRY_HEAD) {
        head[..8].copy_from_slice(&slot.0.to_le_bytes());
        head[8..].copy_from_slice(&(len as u32).to_le_bytes());
    }
}
