//! What stands around a value on disk: the bytes, then a crc32c over key and bytes. It is at the
//! end, so that framing appends and never moves what is there. A value that landed under another
//! key fails as surely as one with a flipped bit.

#[cfg(feature = "rocksdb")]
use crate::keys::CHUNK_KEY;
use crate::{ChunkIndex, ReadError, StoredItem};

const CRC: usize = 4;
const INDEX: usize = 37;
const SPAN: usize = 20;
const PART: usize = SPAN + CRC;

/// What [`name_chunk`] adds.
#[cfg(feature = "rocksdb")]
pub(crate) const TRAILER: usize = INDEX + CHUNK_KEY;

/// Where the data of a chunk is that lies in a segment.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct SpanAddress {
    /// Of the segment.
    pub(crate) number: u64,
    pub(crate) at: u64,
    pub(crate) bytes: u32,
}

/// Where the data of a chunk is that a record in the commit log has.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct PartAddress {
    /// The place of the bytes themselves.
    pub(crate) span: SpanAddress,
    pub(crate) crc: u32,
    /// Place and checksum of those that come after them, if they are elsewhere in the record.
    pub(crate) second: Option<(SpanAddress, u32)>,
}

/// Where the data of a chunk is.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ChunkAddress {
    /// In the database, under the name of the chunk.
    Database,
    /// An entry of a segment for chunks.
    Segment(SpanAddress),
    /// A part of a record.
    Record(PartAddress),
}

/// Appends the checksum to `value`.
pub(crate) fn seal(key: &[u8], value: &mut Vec<u8>) {
    let crc = checksum(key, value);
    value.extend_from_slice(&crc.to_le_bytes());
}

/// The length of what is inside, once its checksum is right.
pub(crate) fn verify(place: StoredItem, key: &[u8], value: &[u8]) -> Result<usize, ReadError> {
    let Some((inside, crc)) = value.split_last_chunk::<CRC>() else {
        let detail = format!("{} bytes are too few for a checksum", value.len());
        return Err(ReadError::Damaged { place, detail });
    };
    let (expected, found) = (u32::from_le_bytes(*crc), checksum(key, inside));
    if expected != found {
        let detail = format!("checksum {found:08x} instead of {expected:08x}");
        return Err(ReadError::Damaged { place, detail });
    }
    Ok(inside.len())
}

/// A chunk's value: data, index, checksum. The index is in the index column family as well, where
/// a scan does not touch data; here it lets a repair make that one anew.
pub(crate) fn seal_chunk(key: &[u8], index: &ChunkIndex, data: &mut Vec<u8>) {
    data.extend_from_slice(&encode_index(index));
    seal(key, data);
}

/// The length of a chunk's data and its index, once the checksum is right.
pub(crate) fn verify_chunk(
    place: StoredItem,
    key: &[u8],
    value: &[u8],
) -> Result<(usize, ChunkIndex), ReadError> {
    let inside = verify(place, key, value)?;
    let index = value[..inside].split_last_chunk::<INDEX>();
    let Some((data, index)) = index else {
        let detail = format!("{inside} bytes are too few for an index");
        return Err(ReadError::Damaged { place, detail });
    };
    Ok((data.len(), decode_index(index)))
}

/// A chunk as it is in a segment, which has a checksum of its own: data, index, key. The last two let a repair make the
/// index anew.
#[cfg(feature = "rocksdb")]
pub(crate) fn append_chunk_trailer(key: &[u8], index: &ChunkIndex, data: &mut Vec<u8>) {
    data.extend_from_slice(&encode_index(index));
    data.extend_from_slice(key);
}

/// Key, index and length of the data of a chunk in a segment.
#[cfg(feature = "rocksdb")]
pub(crate) fn parse_chunk_trailer(content: &[u8]) -> Option<(&[u8; CHUNK_KEY], ChunkIndex, usize)> {
    let (rest, key) = content.split_last_chunk::<CHUNK_KEY>()?;
    let (data, index) = rest.split_last_chunk::<INDEX>()?;
    Some((key, decode_index(index), data.len()))
}

/// An index entry's value, sealed.
pub(crate) fn seal_index(key: &[u8], index: &ChunkIndex, data: ChunkAddress) -> Vec<u8> {
    let mut value = Vec::with_capacity(INDEX + PART + CRC);
    value.extend_from_slice(&encode_index(index));
    match data {
        ChunkAddress::Database => {}
        ChunkAddress::Segment(span) => value.extend_from_slice(&encode_span(span)),
        ChunkAddress::Record(part) => {
            for (span, crc) in std::iter::once((part.span, part.crc)).chain(part.second) {
                value.extend_from_slice(&encode_span(span));
                value.extend_from_slice(&crc.to_le_bytes());
            }
        }
    }
    seal(key, &mut value);
    value
}

/// The index entry in a sealed value.
pub(crate) fn verify_index(
    place: StoredItem,
    key: &[u8],
    value: &[u8],
) -> Result<(ChunkIndex, ChunkAddress), ReadError> {
    let inside = verify(place, key, value)?;
    let split = value[..inside].split_first_chunk::<INDEX>();
    let opened = split.and_then(|(index, data)| Some((decode_index(index), decode_address(data)?)));
    opened.ok_or_else(|| {
        let detail = format!("no index entry has {inside} bytes");
        ReadError::Damaged { place, detail }
    })
}

fn decode_address(bytes: &[u8]) -> Option<ChunkAddress> {
    let Some((span, after)) = bytes.split_first_chunk::<SPAN>() else {
        return bytes.is_empty().then_some(ChunkAddress::Database);
    };
    let span = decode_span(span);
    let Some((crc, after)) = after.split_first_chunk::<CRC>() else {
        return after.is_empty().then_some(ChunkAddress::Segment(span));
    };
    let crc = u32::from_le_bytes(*crc);
    let second = match after.split_first_chunk::<SPAN>() {
        Some((span, crc)) => Some((decode_span(span), u32::from_le_bytes(crc.try_into().ok()?))),
        None if after.is_empty() => None,
        None => return None,
    };
    Some(ChunkAddress::Record(PartAddress { span, crc, second }))
}

fn checksum(key: &[u8], value: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key), value)
}

fn encode_index(index: &ChunkIndex) -> [u8; INDEX] {
    let mut bytes = [0; INDEX];
    bytes[..4].copy_from_slice(&index.n.to_le_bytes());
    bytes[4..12].copy_from_slice(&index.end_seq.to_le_bytes());
    bytes[12..20].copy_from_slice(&index.bytes.to_le_bytes());
    bytes[20..28].copy_from_slice(&index.min_expiry.to_le_bytes());
    bytes[28..36].copy_from_slice(&index.first_at.to_le_bytes());
    bytes[36] = index.flags;
    bytes
}

fn decode_index(bytes: &[u8; INDEX]) -> ChunkIndex {
    ChunkIndex {
        n: u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]),
        end_seq: word(bytes, 4),
        bytes: word(bytes, 12),
        min_expiry: word(bytes, 20),
        first_at: word(bytes, 28),
        flags: bytes[36],
    }
}

fn encode_span(SpanAddress { number, at, bytes }: SpanAddress) -> [u8; SPAN] {
    let mut span = [0; SPAN];
    span[..8].copy_from_slice(&number.to_le_bytes());
    span[8..16].copy_from_slice(&at.to_le_bytes());
    span[16..].copy_from_slice(&bytes.to_le_bytes());
    span
}

fn decode_span(bytes: &[u8; SPAN]) -> SpanAddress {
    let len = u32::from_le_bytes([bytes[16], bytes[17], bytes[18], bytes[19]]);
    SpanAddress { number: word(bytes, 0), at: word(bytes, 8), bytes: len }
}

/// The number in the eight bytes from `at` on, which are there.
pub(crate) fn word(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Gcn, Slot};

    const PLACE: StoredItem = StoredItem::Checkpoint(Slot(1));

    #[test]
    fn detects_every_flipped_bit() {
        let mut value = b"a checkpoint".to_vec();
        seal(b"key", &mut value);
        assert_eq!(verify(PLACE, b"key", &value), Ok(12));
        for bit in 0..value.len() * 8 {
            let mut flipped = value.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(verify(PLACE, b"key", &flipped).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn value_under_another_key_is_corrupt() {
        let mut value = b"a record".to_vec();
        seal(&1u64.to_be_bytes(), &mut value);
        assert!(verify(StoredItem::Record(Gcn(2)), &2u64.to_be_bytes(), &value).is_err());
    }

    #[test]
    fn truncated_value_is_corrupt_at_every_length() {
        let mut value = vec![7; 100];
        seal_chunk(b"key", &ChunkIndex { n: 3, ..ChunkIndex::default() }, &mut value);
        let (data, index) = verify_chunk(PLACE, b"key", &value).expect("whole");
        assert_eq!((data, index.n), (100, 3));
        for len in 0..value.len() {
            assert!(verify_chunk(PLACE, b"key", &value[..len]).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn index_round_trips() {
        let index = ChunkIndex {
            n: 0x0102_0304,
            end_seq: u64::MAX - 1,
            bytes: 5,
            min_expiry: u64::MAX,
            first_at: 6,
            flags: 0xa5,
        };
        let span = SpanAddress { number: u64::MAX - 2, at: 7, bytes: 0x0a0b_0c0d };
        let part = |second| ChunkAddress::Record(PartAddress { span, crc: 0x1122_3344, second });
        let parts = [part(None), part(Some((SpanAddress { at: 9, ..span }, 0x5566_7788)))];
        for data in [ChunkAddress::Database, ChunkAddress::Segment(span)].into_iter().chain(parts) {
            let value = seal_index(b"k", &index, data);
            assert_eq!(verify_index(PLACE, b"k", &value), Ok((index, data)));
        }
    }
}
