//! The on-disk framing of values. A sealed value is its bytes followed by a CRC-32C of key and
//! bytes. The checksum comes last so that sealing only appends. It covers the key so that a value
//! stored under the wrong key fails verification too.

#[cfg(feature = "rocksdb")]
use crate::keys::CHUNK_KEY;
use crate::{ChunkIndex, ReadError, StoredItem};

const CRC: usize = 4;
const INDEX: usize = 37;
const SPAN: usize = 20;
const PART: usize = SPAN + CRC;

/// The size of the trailer that [`append_chunk_trailer`] adds.
#[cfg(feature = "rocksdb")]
pub(crate) const TRAILER: usize = INDEX + CHUNK_KEY;

/// The persistent address of a byte range in a segment.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct SpanAddress {
    /// The segment number.
    pub(crate) number: u64,
    pub(crate) at: u64,
    pub(crate) bytes: u32,
}

/// The persistent address of chunk data inside a record of the commit log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct PartAddress {
    /// The address of the data.
    pub(crate) span: SpanAddress,
    pub(crate) crc: u32,
    /// The address and checksum of a second range of the record that continues the data.
    pub(crate) second: Option<(SpanAddress, u32)>,
}

/// The persistent address of a chunk's data.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ChunkAddress {
    /// In the database, under the chunk's key.
    Database,
    /// In an entry of a chunk segment.
    Segment(SpanAddress),
    /// In a range of a record.
    Record(PartAddress),
}

/// Appends the checksum to `value`.
pub(crate) fn seal(key: &[u8], value: &mut Vec<u8>) {
    let crc = checksum(key, value);
    value.extend_from_slice(&crc.to_le_bytes());
}

/// Verifies the checksum of a sealed value and returns the length of its content.
pub(crate) fn verify(place: StoredItem, key: &[u8], value: &[u8]) -> Result<usize, ReadError> {
    let Some((inside, crc)) = value.split_last_chunk::<CRC>() else {
        let detail = format!("{} bytes is too short for a checksum", value.len());
        return Err(ReadError::Damaged { place, detail });
    };
    let expected = u32::from_le_bytes(*crc);
    let found = checksum(key, inside);
    if expected != found {
        let detail = format!("checksum {found:08x} instead of {expected:08x}");
        return Err(ReadError::Damaged { place, detail });
    }
    Ok(inside.len())
}

/// Seals a chunk's value: data, index, checksum. The index is also in the index column family,
/// which can be scanned without touching data; this duplicate lets a repair rebuild it.
pub(crate) fn seal_chunk(key: &[u8], index: &ChunkIndex, data: &mut Vec<u8>) {
    data.extend_from_slice(&encode_index(index));
    seal(key, data);
}

/// Verifies a chunk's value and returns the length of its data and its index.
pub(crate) fn verify_chunk(
    place: StoredItem,
    key: &[u8],
    value: &[u8],
) -> Result<(usize, ChunkIndex), ReadError> {
    let inside = verify(place, key, value)?;
    let index = value[..inside].split_last_chunk::<INDEX>();
    let Some((data, index)) = index else {
        let detail = format!("{inside} bytes is too short for an index");
        return Err(ReadError::Damaged { place, detail });
    };
    Ok((data.len(), decode_index(index)))
}

/// Appends index and key to the data of a chunk that goes to a segment, so that a repair can
/// rebuild the index. The segment entry supplies the checksum.
#[cfg(feature = "rocksdb")]
pub(crate) fn append_chunk_trailer(key: &[u8], index: &ChunkIndex, data: &mut Vec<u8>) {
    data.extend_from_slice(&encode_index(index));
    data.extend_from_slice(key);
}

/// Returns the key, index and data length of a chunk read from a segment.
#[cfg(feature = "rocksdb")]
pub(crate) fn parse_chunk_trailer(content: &[u8]) -> Option<(&[u8; CHUNK_KEY], ChunkIndex, usize)> {
    let (rest, key) = content.split_last_chunk::<CHUNK_KEY>()?;
    let (data, index) = rest.split_last_chunk::<INDEX>()?;
    Some((key, decode_index(index), data.len()))
}

/// Encodes and seals an index entry.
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

/// Verifies and decodes an index entry.
pub(crate) fn verify_index(
    place: StoredItem,
    key: &[u8],
    value: &[u8],
) -> Result<(ChunkIndex, ChunkAddress), ReadError> {
    let inside = verify(place, key, value)?;
    let split = value[..inside].split_first_chunk::<INDEX>();
    let opened = split.and_then(|(index, data)| Some((decode_index(index), decode_address(data)?)));
    opened.ok_or_else(|| {
        let detail = format!("invalid index entry length {inside}");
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

/// Reads a little-endian `u64` at offset `at`, which must be in bounds.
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
        let (data, index) = verify_chunk(PLACE, b"key", &value).expect("data is intact");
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
