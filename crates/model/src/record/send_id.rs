//! The identity that a sender gives a message, by which a queue recognises a repeat.
//!
//! ```text
//! section: sender | term | serial | key | finished_below, each a little-endian u64
//! ```

use super::sections::{SectionKind, Sections};

const VERSION: u8 = 1;
const CONTENT_BYTES: usize = 40;

/// The content of [`SectionKind::SEND_ID`], from feature level 3 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendId {
    /// A random number that names the sender.
    pub sender: u64,
    /// Rises when another process or connection takes the sender's place. A queue then refuses the
    /// messages of earlier terms.
    pub term: u64,
    /// Numbers the messages of a term, from 1.
    pub serial: u64,
    /// Equal for two messages of a sender only if one repeats the other.
    pub key: u64,
    /// Unless it is 0, the sender repeats no message of an earlier term or with a lower serial.
    pub finished_below: u64,
}

impl SendId {
    /// Appends the section, which must precede the carried ones.
    pub fn write_section(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[SectionKind::SEND_ID.0, VERSION, CONTENT_BYTES as u8, 0]);
        for field in [self.sender, self.term, self.serial, self.key, self.finished_below] {
            out.extend_from_slice(&field.to_le_bytes());
        }
    }

    /// Returns the id among the sections of a message.
    #[inline]
    #[must_use]
    pub fn of(sections: Sections<'_>) -> Option<Self> {
        let section = sections.get(SectionKind::SEND_ID).filter(|it| it.version == VERSION)?;
        let (fields, _) = section.content.as_chunks::<8>();
        let fields: [[u8; 8]; 5] = fields.try_into().ok()?;
        let [sender, term, serial, key, finished_below] = fields.map(u64::from_le_bytes);
        Some(Self { sender, term, serial, key, finished_below })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Block, Body, NewRecord};

    #[test]
    fn id_stays_with_a_copied_or_stored_record_and_is_not_carried() {
        let id = SendId { sender: 1, term: 2, serial: 3, key: u64::MAX, finished_below: 5 };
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
        block.push_with(&record, sections);
        let mut copied = Block::new();
        copied.append_from(&block, 0..2);
        let mut stamped = Block::new();
        stamped.append_arrived(&block, 0..2, crate::Timestamp(7));
        let unpacked = Block::unpack(&block.pack(0..2)).unwrap();
        let rebuilt = Block::from_parts(block.bytes().to_vec(), Vec::new()).unwrap();
        for block in [block, copied, stamped, unpacked, rebuilt] {
            assert!(block.may_have_send_ids());
            assert_eq!([0, 1].map(|at| SendId::of(block.record(at).sections())), [None, Some(id)]);
        }
    }
}
