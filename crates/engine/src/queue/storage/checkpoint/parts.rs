//! The parts of a checkpoint: state that only some queues have. New state gets a new kind.
//!
//! ```text
//! number of parts | each: kind u8, then
//!   reasons: their number, each as in the reason op
//!   segments: first position of the last batch, their number, each: length, bytes, last arrival
//!   inherited failures: their number, each: position, failures
//!   amended headers: their number, each as in the amend op
//!   session states: their number, each as in the session state op
//!   send ids: their number, each: sender, key, term, serial, time of its last use
//!   references of a stream, and their fences: see `features::stream::references`
//!   runs of moves: their number, each: as a send id, then epoch and length
//! ```

use crate::annotation::Reason;
use crate::ids::Seq;
use crate::queue::features::repeats::{IdKind, Repeats};
use crate::queue::features::session_states::SessionStates;
use crate::queue::features::stream::references::References;
use crate::queue::storage::ops::encode::{
    read_amended, read_message_reason, write_amended, write_message_reason,
};
use crate::time::Timestamp;
use crate::wire::{Corrupt, Reader, put_varint};

const REASONS: u8 = 1;
const SEGMENTS: u8 = 2;
const INHERITED_FAILURES: u8 = 3;
const AMENDED: u8 = 4;
const SESSION_STATES: u8 = 5;
/// From feature level 3 on, like the send ids themselves.
const SEND_IDS: u8 = 6;
/// From feature level 3 on.
const REFERENCES: u8 = 7;
/// From feature level 4 on, like the ids of moves themselves.
const MOVES: u8 = 8;
/// From feature level 4 on. It follows the references.
const FENCES: u8 = 9;

/// The decoded parts of a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Parts {
    /// The reasons that consumers gave for messages.
    pub(crate) reasons: Vec<(Seq, Reason)>,
    /// `None` unless the queue is a stream.
    pub(crate) segments: Option<StoredSegments>,
    /// The failed deliveries that dead letters had in other queues.
    pub(crate) inherited_failures: Vec<(Seq, u32)>,
    /// The headers that consumers have merged into messages.
    pub(crate) amended: Vec<(Seq, Box<[u8]>)>,
    pub(crate) session_states: SessionStates,
    pub(crate) repeats: Repeats,
    /// The stored offsets and publisher sequences of a stream.
    pub(crate) references: References,
}

/// The segments of a stream. Chunks cannot serve for them, because they merge batches across
/// segment boundaries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredSegments {
    /// Oldest first; the last one is open.
    pub(crate) segments: Vec<StoredSegment>,
    /// The first position of the last batch, or 0 if the open segment begins with that batch.
    pub(crate) last_batch: u64,
}

/// A segment, which begins where the previous one ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredSegment {
    /// The position after its last message.
    pub(crate) end: u64,
    pub(crate) bytes: u64,
    /// The arrival time of its last message, or a slightly later time.
    pub(crate) last_at: Timestamp,
}

impl Parts {
    pub(in crate::queue) fn write(&self, out: &mut Vec<u8>) {
        let Self {
            reasons,
            segments,
            inherited_failures,
            amended,
            session_states,
            repeats,
            references,
        } = self;
        let has_fences = references.fences().next().is_some();
        let has = [
            !reasons.is_empty(),
            segments.is_some(),
            !inherited_failures.is_empty(),
            !amended.is_empty(),
            !session_states.is_empty(),
            repeats.has(IdKind::Client),
            !references.is_empty(),
            repeats.has(IdKind::Move),
            has_fences,
        ];
        put_varint(out, has.into_iter().map(u64::from).sum());
        if !reasons.is_empty() {
            out.push(REASONS);
            put_varint(out, reasons.len() as u64);
            reasons.iter().for_each(|(at, reason)| write_message_reason(*at, reason, out));
        }
        if let Some(segments) = segments {
            out.push(SEGMENTS);
            segments.write(out);
        }
        if !inherited_failures.is_empty() {
            out.push(INHERITED_FAILURES);
            put_varint(out, inherited_failures.len() as u64);
            for (at, n) in inherited_failures {
                put_varint(out, at.0);
                put_varint(out, (*n).into());
            }
        }
        if !amended.is_empty() {
            out.push(AMENDED);
            put_varint(out, amended.len() as u64);
            amended.iter().for_each(|(at, headers)| write_amended(*at, headers, out));
        }
        if !session_states.is_empty() {
            out.push(SESSION_STATES);
            session_states.write(out);
        }
        if repeats.has(IdKind::Client) {
            out.push(SEND_IDS);
            repeats.write(IdKind::Client, out);
        }
        if !references.is_empty() {
            out.push(REFERENCES);
            references.write(out);
        }
        if repeats.has(IdKind::Move) {
            out.push(MOVES);
            repeats.write(IdKind::Move, out);
        }
        if has_fences {
            out.push(FENCES);
            references.write_fences(out);
        }
    }

    pub(in crate::queue) fn read(reader: &mut Reader<'_>) -> Result<Self, Corrupt> {
        let mut parts = Self::default();
        for _ in 0..reader.count(2)? {
            match reader.byte()? {
                REASONS => {
                    let reasons = (0..reader.count(4)?).map(|_| read_message_reason(reader));
                    parts.reasons = reasons.collect::<Result<_, _>>()?;
                }
                SEGMENTS => parts.segments = Some(StoredSegments::read(reader)?),
                INHERITED_FAILURES => {
                    for _ in 0..reader.count(2)? {
                        let at = Seq(reader.varint()?);
                        let n = u32::try_from(reader.varint()?);
                        let n = n.map_err(|_| reader.corrupt("failure count out of bounds"))?;
                        parts.inherited_failures.push((at, n));
                    }
                }
                AMENDED => {
                    let amended = (0..reader.count(3)?).map(|_| read_amended(reader));
                    parts.amended = amended.collect::<Result<_, _>>()?;
                }
                SESSION_STATES => parts.session_states = SessionStates::read(reader)?,
                SEND_IDS => parts.repeats.read(IdKind::Client, reader)?,
                REFERENCES => parts.references = References::read(reader)?,
                MOVES => parts.repeats.read(IdKind::Move, reader)?,
                FENCES => parts.references.read_fences(reader)?,
                _ => return Err(reader.corrupt("unknown kind of checkpoint part")),
            }
        }
        Ok(parts)
    }
}

impl StoredSegments {
    fn write(&self, out: &mut Vec<u8>) {
        put_varint(out, self.last_batch);
        put_varint(out, self.segments.len() as u64);
        let mut before = 0;
        for segment in &self.segments {
            put_varint(out, segment.end - before);
            put_varint(out, segment.bytes);
            put_varint(out, segment.last_at.0);
            before = segment.end;
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Corrupt> {
        let mut stored = Self { last_batch: reader.varint()?, segments: Vec::new() };
        let mut end = 0u64;
        let mut total_bytes = 0u64;
        for _ in 0..reader.count(3)? {
            end = end.saturating_add(reader.varint()?);
            let bytes = reader.varint()?;
            total_bytes = total_bytes.saturating_add(bytes);
            if end >> Seq::INDEX_BITS != 0 || total_bytes > u64::MAX / 2 {
                return Err(reader.corrupt("segment out of bounds"));
            }
            stored.segments.push(StoredSegment {
                end,
                bytes,
                last_at: Timestamp(reader.varint()?),
            });
        }
        Ok(stored)
    }
}
