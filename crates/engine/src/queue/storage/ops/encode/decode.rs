//! Decodes ops.

use super::{
    ACK, AMEND, CommitRecordReader, DELAY, DIE, DROP, LoggedChunk, PUBLISH, PUBLISH_CHUNK,
    PUBLISH_CHUNK_SHARED, PURGE, REASON, REMEMBER, REQUEUE, RETURN, RETURN_OTHER_QUEUE,
    SESSION_STATE, TRACK, VERSION,
};
use crate::annotation::Reason;
use crate::block::Block;
use crate::ids::{Seq, SeqRange};
use crate::queue::features::session_states::StateChange;
use crate::queue::features::stream::references::TrackingChange;
use crate::queue::storage::chunk::{checked_range, read_chunk, read_chunk_head};
use crate::queue::storage::legacy;
use crate::queue::storage::ops::{DropReason, OpIndex, QueueOp, ReturnCause};
use crate::queue::storage::stored::SeenKey;
use crate::time::Timestamp;
use crate::wire::{Corrupt, Reader};
use std::ops::Range;
use std::sync::Arc;

/// Decodes the output of [`write_group`](super::write_group), in log order. A publish may arrive as
/// several parts with the same index, and with holes for omitted messages. Iteration ends after the
/// first error.
#[doc(hidden)]
pub fn read_ops(bytes: &[u8]) -> impl Iterator<Item = Result<(OpIndex, QueueOp), Corrupt>> + '_ {
    let mut ops = Ops::new(bytes);
    let mut none = CommitRecordReader::default();
    std::iter::from_fn(move || ops.read(&mut none))
}

/// Like [`read_ops`], but large bodies are slices of `bytes` instead of copies.
#[doc(hidden)]
pub fn read_ops_sharing(
    bytes: &bytes::Bytes,
) -> impl Iterator<Item = Result<(OpIndex, QueueOp), Corrupt>> + '_ {
    let mut ops = Ops { reader: Reader::sharing(bytes), ..Ops::new(bytes) };
    let mut none = CommitRecordReader::default();
    std::iter::from_fn(move || ops.read(&mut none))
}

/// Like [`read_ops`], for the output of [`write_group_to`](super::write_group_to) at `location` in
/// a commit record.
#[doc(hidden)]
pub fn read_ops_from(
    record: &mut CommitRecordReader<'_>,
    location: Range<usize>,
) -> impl Iterator<Item = Result<(OpIndex, QueueOp), Corrupt>> {
    let mut ops = Ops::new(record.begin(location));
    std::iter::from_fn(move || ops.read(record))
}

/// Locates the chunk in the output of [`write_op`](super::write_op), if the op publishes a block
/// in chunk format.
#[must_use]
pub fn find_chunk(op: &[u8]) -> Option<LoggedChunk> {
    let mut reader = Reader::new(op);
    reader.version(VERSION).ok()?;
    if reader.byte().ok()? != PUBLISH_CHUNK {
        return None;
    }
    let _number = reader.varint().ok()?;
    let _time = reader.varint().ok()?;
    let start = reader.position();
    let (first, n) = read_chunk_head(&mut reader).ok()?;
    Some(LoggedChunk { first, n, bytes: start..op.len(), bodies: None })
}

/// Returns the time and the number of positions of the publish in the output of
/// [`write_op`](super::write_op), or `None` for any other op. Reads only the first bytes.
#[must_use]
pub fn find_publish(op: &[u8]) -> Option<(Timestamp, u32)> {
    let mut reader = Reader::new(op);
    reader.version(VERSION).ok()?;
    let kind = reader.byte().ok()?;
    let _number = reader.varint().ok()?;
    match kind {
        PUBLISH => {
            let _level = reader.byte().ok()?;
            let _first = reader.varint().ok()?;
            Some((Timestamp(reader.varint().ok()?), reader.varint_u32().ok()?))
        }
        PUBLISH_CHUNK => {
            Some((Timestamp(reader.varint().ok()?), read_chunk_head(&mut reader).ok()?.1))
        }
        _ => None,
    }
}

struct Ops<'a> {
    reader: Reader<'a>,
    /// The index of the previous op.
    before: Option<u64>,
    failed: bool,
}

impl<'a> Ops<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        Self { reader: Reader::new(bytes), before: None, failed: false }
    }

    fn read(
        &mut self,
        record: &mut CommitRecordReader<'_>,
    ) -> Option<Result<(OpIndex, QueueOp), Corrupt>> {
        if self.failed || self.reader.is_at_end() {
            return None;
        }
        let op = read_op(&mut self.reader, &mut self.before, record);
        self.failed = op.is_err();
        Some(op)
    }
}

fn read_op(
    reader: &mut Reader<'_>,
    before: &mut Option<u64>,
    record: &mut CommitRecordReader<'_>,
) -> Result<(OpIndex, QueueOp), Corrupt> {
    let last = match before {
        Some(last) => *last,
        None => {
            reader.version(VERSION)?;
            0
        }
    };
    let kind = reader.byte()?;
    let index = last.checked_add(reader.varint()?);
    let index = index.ok_or_else(|| reader.corrupt("op index overflows"))?;
    *before = Some(index);
    let op = match kind {
        PUBLISH => read_publish(reader)?,
        PUBLISH_CHUNK => {
            let at = Timestamp(reader.varint()?);
            let start = reader.position();
            let (first, block) = read_chunk(reader, None)?;
            record.note(start..reader.position(), first, &block, None);
            published(first, at, block, reader)?
        }
        PUBLISH_CHUNK_SHARED => read_chunk_shared(reader, record)?,
        ACK => QueueOp::Ack(read_ranges(reader)?.collect::<Result<_, _>>()?),
        DROP => {
            let range = read_range(reader)?;
            QueueOp::Drop { range, reason: read_reason(reader)? }
        }
        DIE => QueueOp::Die { range: read_range(reader)?, reason: read_death(reader)? },
        REMEMBER => legacy::op_of(read_seen(reader)?.into_boxed_slice())
            .ok_or_else(|| reader.corrupt("incomplete reason"))?,
        REASON => {
            let (at, reason) = read_message_reason(reader)?;
            QueueOp::Reason { at, reason: reason.into() }
        }
        AMEND => {
            let (at, headers) = read_amended(reader)?;
            QueueOp::Amend { at, headers }
        }
        SESSION_STATE => QueueOp::SessionState(Box::new(StateChange::read(reader)?)),
        TRACK => QueueOp::Track(Box::new(TrackingChange::read(reader)?)),
        DELAY => QueueOp::Delay { range: read_range(reader)?, until: Timestamp(reader.varint()?) },
        RETURN => returned(reader, ReturnCause::Failure)?,
        REQUEUE => returned(reader, ReturnCause::Consumer)?,
        RETURN_OTHER_QUEUE => returned(reader, ReturnCause::OtherQueue)?,
        PURGE => QueueOp::Purge(read_ranges(reader)?.collect::<Result<_, _>>()?),
        _ => return Err(reader.corrupt("unknown op kind")),
    };
    Ok((OpIndex(index), op))
}

fn returned(reader: &mut Reader<'_>, from: ReturnCause) -> Result<QueueOp, Corrupt> {
    Ok(QueueOp::Return { range: read_range(reader)?, from })
}

/// Decodes the output of [`write_seen`](super::write_seen).
pub(in crate::queue) fn read_seen(reader: &mut Reader<'_>) -> Result<Vec<SeenKey>, Corrupt> {
    let n = reader.count(19)?;
    let mut keys = Vec::with_capacity(n);
    for _ in 0..n {
        let at = read_position(reader)?;
        let mut key = [0; 16];
        for byte in &mut key {
            *byte = reader.byte()?;
        }
        keys.push(SeenKey { at, key, until: Timestamp(reader.varint()?) });
    }
    Ok(keys)
}

/// Decodes the output of [`write_message_reason`](super::write_message_reason).
pub(in crate::queue) fn read_message_reason(
    reader: &mut Reader<'_>,
) -> Result<(Seq, Reason), Corrupt> {
    let at = read_position(reader)?;
    let mut text = || reader.count(1).and_then(|len| reader.take(len));
    Ok((at, Reason::stored(text()?, text()?)))
}

/// Decodes the output of [`write_amended`](super::write_amended).
pub(in crate::queue) fn read_amended(reader: &mut Reader<'_>) -> Result<(Seq, Box<[u8]>), Corrupt> {
    let at = read_position(reader)?;
    let len = reader.count(1)?;
    Ok((at, reader.take(len)?.into()))
}

fn read_position(reader: &mut Reader<'_>) -> Result<Seq, Corrupt> {
    let level = reader.byte()?;
    let index = reader.varint()?;
    Ok(checked_range(reader, level, index, 1)?.first)
}

fn reason_from_u8(reason: u8) -> Option<DropReason> {
    Some(match reason {
        0 => DropReason::DeliveryLimit,
        1 => DropReason::Expired,
        2 => DropReason::Lost,
        3 => DropReason::MaxLength,
        4 => DropReason::Rejected,
        5 => DropReason::Truncated,
        6 => DropReason::Passed,
        _ => return None,
    })
}

fn read_reason(reader: &mut Reader<'_>) -> Result<DropReason, Corrupt> {
    reason_from_u8(reader.byte()?).ok_or_else(|| reader.corrupt("unknown drop reason"))
}

/// Reads a drop reason that is valid for a dead letter.
pub(in crate::queue) fn read_death(reader: &mut Reader<'_>) -> Result<DropReason, Corrupt> {
    let reason = read_reason(reader)?;
    if reason.death().is_some() {
        Ok(reason)
    } else {
        Err(reader.corrupt("invalid dead-letter reason"))
    }
}

fn read_publish(reader: &mut Reader<'_>) -> Result<QueueOp, Corrupt> {
    let level = reader.byte()?;
    let first = reader.varint()?;
    let at = Timestamp(reader.varint()?);
    let block = Block::read_run(reader)?;
    let first = checked_range(reader, level, first, block.len())?.first;
    published(first, at, block, reader)
}

fn read_chunk_shared(
    reader: &mut Reader<'_>,
    record: &mut CommitRecordReader<'_>,
) -> Result<QueueOp, Corrupt> {
    let at = Timestamp(reader.varint()?);
    let found = record.bodies(reader.varint()?, reader.varint()?);
    let found = found.ok_or_else(|| reader.corrupt("shared bodies are outside the record"))?;
    let location = found.0;
    let mut bodies = Reader::sharing(&found.1);
    let start = reader.position();
    let (first, block) = read_chunk(reader, Some(&mut bodies))?;
    if !bodies.is_at_end() {
        return Err(reader.corrupt("more bodies than messages"));
    }
    record.note(start..reader.position(), first, &block, Some(location));
    published(first, at, block, reader)
}

fn published(
    first: Seq,
    at: Timestamp,
    block: Block,
    reader: &Reader<'_>,
) -> Result<QueueOp, Corrupt> {
    if block.holes() == block.len() {
        return Err(reader.corrupt("publish op has no messages"));
    }
    Ok(QueueOp::Publish { first, at, block: Arc::new(block) })
}

fn read_ranges<'a, 'b>(
    reader: &'a mut Reader<'b>,
) -> Result<impl Iterator<Item = Result<SeqRange, Corrupt>> + use<'a, 'b>, Corrupt> {
    let n = reader.count(3)?;
    if n == 0 {
        return Err(reader.corrupt("op has no ranges"));
    }
    Ok((0..n).map(move |_| read_range(reader)))
}

fn read_range(reader: &mut Reader<'_>) -> Result<SeqRange, Corrupt> {
    let level = reader.byte()?;
    let first = reader.varint()?;
    let n = reader.varint_u32()?;
    let range = checked_range(reader, level, first, n)?;
    if range.n > 0 { Ok(range) } else { Err(reader.corrupt("empty range")) }
}
