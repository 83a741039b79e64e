//! The identity that a sender gives a message, by which a queue recognises a repeat.
//!
//! ```text
//! version 1: sender | term | serial | key | finished_below, each a little-endian u64
//! version 2: sender | term | serial | key | finished_below | epoch | arrived_at, each a varint
//! ```

use super::sections::{SectionKind, Sections, SectionsBuf};
use crate::ids::{QueueId, Seq};
use crate::time::Timestamp;
use crate::wire::{Corrupt, Reader, put_varint};

const CLIENT_VERSION: u8 = 1;
const MOVE_VERSION: u8 = 2;

/// The content of [`SectionKind::SEND_ID`], from feature level 3 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendId {
    /// A number that names the sender.
    pub sender: u64,
    /// Rises when another process or connection takes the sender's place. A queue then refuses the
    /// messages of earlier terms.
    pub term: u64,
    /// Numbers the messages of a term, from 1.
    pub serial: u64,
    /// Equal for two messages of a sender only if one repeats the other.
    pub key: u64,
    /// Unless it is 0, the sender repeats no message of this term with a lower serial, and a client
    /// none of an earlier term.
    pub finished_below: u64,
    /// `Some` if the broker moves the message from another queue, from feature level 4 on.
    pub moved: Option<Moved>,
}

/// The further parts of a move's id. Its sender is the source queue, its key the position there,
/// and its term the time at which a leader or a job began to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moved {
    /// The epoch in which the sender leads the source queue, or 0. Clocks can go back, so a term
    /// is earlier than another only if its epoch is too.
    pub epoch: u64,
    /// The arrival in the source queue, or an earlier time. A queue that has lost its data gives
    /// old positions to new messages, which this tells from repeats.
    pub arrived_at: Timestamp,
}

/// A message's place among those that one leader or job sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveNumber {
    /// The time at which the leader or job began to send.
    pub term: Timestamp,
    /// As in [`SendId`].
    pub serial: u64,
    /// As in [`SendId`].
    pub finished_below: u64,
}

impl SendId {
    /// Creates the id of the message at `position` of the queue `source`.
    #[must_use]
    pub fn of_move(source: QueueId, position: Seq, number: MoveNumber, moved: Moved) -> Self {
        let MoveNumber { term, serial, finished_below } = number;
        let moved = Some(moved);
        Self { sender: source.0, term: term.0, serial, key: position.0, finished_below, moved }
    }

    /// Returns the id of the `n`-th copy that one queue gets of the message, counted from 0.
    #[must_use]
    pub fn of_copy(self, n: u64) -> Self {
        Self { sender: self.sender ^ spread(n), ..self }
    }

    /// Returns a seed for random routing that all repeats of the message share.
    #[must_use]
    pub fn seed(self) -> u64 {
        spread(spread(self.sender) ^ self.key)
    }

    /// Returns this id, followed by the sections that a message carries.
    #[must_use]
    pub fn before(self, sections: Sections<'_>) -> SectionsBuf {
        let mut bytes = Vec::new();
        self.write_section(&mut bytes);
        bytes.extend_from_slice(sections.carried().as_bytes());
        Sections::trusted(&bytes).into()
    }

    /// Appends the section, which must precede those of higher kinds.
    pub fn write_section(self, out: &mut Vec<u8>) {
        let fields = [self.sender, self.term, self.serial, self.key, self.finished_below];
        let version = if self.moved.is_some() { MOVE_VERSION } else { CLIENT_VERSION };
        out.extend_from_slice(&[SectionKind::SEND_ID.0, version, 0, 0]);
        let start = out.len();
        match self.moved {
            None => fields.iter().for_each(|field| out.extend_from_slice(&field.to_le_bytes())),
            Some(Moved { epoch, arrived_at }) => {
                let all = fields.into_iter().chain([epoch, arrived_at.0]);
                all.for_each(|field| put_varint(out, field));
            }
        }
        // The low byte of the length, which is at most 70.
        out[start - 2] = (out.len() - start) as u8;
    }

    /// Returns the id among the sections of a message.
    #[inline]
    #[must_use]
    pub fn of(sections: Sections<'_>) -> Option<Self> {
        let section = sections.get(SectionKind::SEND_ID)?;
        match section.version {
            CLIENT_VERSION => Self::read_client(section.content),
            MOVE_VERSION => Self::read_move(&mut Reader::new(section.content)).ok(),
            _ => None,
        }
    }

    fn read_client(content: &[u8]) -> Option<Self> {
        let (fields, _) = content.as_chunks::<8>();
        let fields: [[u8; 8]; 5] = fields.try_into().ok()?;
        let [sender, term, serial, key, finished_below] = fields.map(u64::from_le_bytes);
        Some(Self { sender, term, serial, key, finished_below, moved: None })
    }

    fn read_move(reader: &mut Reader<'_>) -> Result<Self, Corrupt> {
        Ok(Self {
            sender: reader.varint()?,
            term: reader.varint()?,
            serial: reader.varint()?,
            key: reader.varint()?,
            finished_below: reader.varint()?,
            moved: Some(Moved { epoch: reader.varint()?, arrived_at: Timestamp(reader.varint()?) }),
        })
    }
}

/// Maps neighbouring numbers to distant ones, and 0 to 0.
fn spread(n: u64) -> u64 {
    n.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Block, Body, NewRecord};

    #[test]
    fn id_stays_with_a_copied_or_stored_record_and_is_not_carried() {
        for moved in [None, Some(Moved { epoch: 6, arrived_at: Timestamp(1 << 40) })] {
            check(SendId {
                sender: 1,
                term: 2,
                serial: 3,
                key: u64::MAX,
                finished_below: 5,
                moved,
            });
        }
    }

    fn check(id: SendId) {
        let mut bytes = Vec::new();
        id.write_section(&mut bytes);
        let sections = Sections::parse(&bytes).unwrap();
        assert_eq!((sections.published(), sections.carried()), (sections, Sections::NONE));

        let record = NewRecord {
            address: b"\0\0",
            properties: b"\0\0",
            persistent: true,
            priority: 0,
            expires_at: None,
            body: Body::Inline(b"body"),
        };
        let mut block = Block::new();
        block.push(&record);
        assert!(!block.may_have_send_ids());
        let identified = block.with_send_id(id);
        block.append_from(&identified, 0..1);
        let mut copied = Block::new();
        copied.append_from(&block, 0..2);
        let mut stamped = Block::new();
        stamped.append_arrived(&block, 0..2, Timestamp(7));
        let unpacked = Block::unpack(&block.pack(0..2)).unwrap();
        let rebuilt = Block::from_parts(block.bytes().to_vec(), Vec::new()).unwrap();
        for block in [block, copied, stamped, unpacked, rebuilt] {
            assert!(block.may_have_send_ids());
            assert_eq!([0, 1].map(|at| SendId::of(block.record(at).sections())), [None, Some(id)]);
        }
    }
}
