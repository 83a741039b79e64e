//! The on-disk framing of commit record entries and checkpoint headers.

use leveret_cluster::replication::stored::{CheckpointHead, Producers};
use leveret_engine::QueueId;
use leveret_store::Slot;

/// The first byte of a record entry that holds producer positions. 0.1.0 cannot read it.
pub(super) const PRODUCERS_ENTRY: u8 = 0xc1;

/// The size of a checkpoint header: a version byte and the queue id.
const HEAD: usize = 9;

const VERSION: u8 = 1;

/// A replica, whose `CheckpointHead` comes before the queue state.
pub(super) const VERSION_REPLICA: u8 = 2;

/// An unfinished incoming snapshot. Recovery drops it, and the leader sends it again.
pub(super) const VERSION_INCOMING: u8 = 3;

/// An unreplicated queue whose producer positions come before its state. 0.1.0 cannot read it.
pub(super) const VERSION_PRODUCERS: u8 = 4;

/// The size of a record entry's header: the slot (u64) and the length (u32), little-endian.
pub(super) const ENTRY_HEAD: usize = 12;

/// The first byte of a record entry with replication log writes. Plain ops start with their
/// version, which is lower.
pub(super) const REPLICA_ENTRY: u8 = 0xc0;

/// Returns the checkpoint header of an unreplicated queue.
pub(super) fn head(queue: QueueId) -> Vec<u8> {
    head_of(VERSION, queue)
}

/// Returns the checkpoint header of an unreplicated queue with its producer positions. Without
/// positions it has the format of 0.1.0.
pub(super) fn head_with(queue: QueueId, producers: &Producers) -> Vec<u8> {
    if producers.0.is_empty() {
        return head(queue);
    }
    let mut head = head_of(VERSION_PRODUCERS, queue);
    producers.write(&mut head);
    head
}

/// Returns the checkpoint header of a replica.
pub(super) fn replica_head(queue: QueueId, replica: &CheckpointHead) -> Vec<u8> {
    let mut head = head_of(VERSION_REPLICA, queue);
    replica.write(&mut head);
    head
}

/// Returns the placeholder checkpoint of an incoming snapshot's slot.
pub(super) fn incoming_head() -> Vec<u8> {
    head_of(VERSION_INCOMING, QueueId(0))
}

fn head_of(version: u8, queue: QueueId) -> Vec<u8> {
    let mut head = Vec::with_capacity(HEAD);
    head.push(version);
    head.extend_from_slice(&queue.0.to_le_bytes());
    head
}

/// Splits a checkpoint into its version, its queue and the rest. An unknown version is an error,
/// since even the queue id is then uncertain.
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

/// Splits off the first entry of a record. Returns its slot, its content and the remaining bytes.
pub(super) fn split_entry(record: &[u8]) -> Option<(Slot, &[u8], &[u8])> {
    let (head, rest) = record.split_first_chunk::<ENTRY_HEAD>()?;
    let slot = u64::from_le_bytes(*head.first_chunk()?);
    let len = u32::from_le_bytes(*head.last_chunk()?) as usize;
    let (ops, rest) = rest.split_at_checked(len)?;
    Some((Slot(slot), ops, rest))
}

/// Fills in the header of the entry that extends from `start` to the end of the record.
pub(super) fn end_entry(record: &mut [u8], start: usize, slot: Slot) {
    end_spliced_entry(record, start, slot, 0);
}

/// Like [`end_entry`], for an entry of which `spliced_bytes` are not in the buffer.
pub(super) fn end_spliced_entry(record: &mut [u8], start: usize, slot: Slot, spliced_bytes: usize) {
    let len = record.len() + spliced_bytes - start - ENTRY_HEAD;
    if let Some(head) = record.get_mut(start..start + ENTRY_HEAD) {
        head[..8].copy_from_slice(&slot.0.to_le_bytes());
        head[8..].copy_from_slice(&(len as u32).to_le_bytes());
    }
}
