//! Decompresses LZ4 blocks. Unlike a library, it returns the part before an error, and finds the
//! end of a block whose length is unknown.

use super::cursor::Cursor;

/// RocksDB's number for this compression.
pub(super) const LZ4: u8 = 4;

const MATCH_BYTES_MIN: u64 = 4;

/// Decompresses as much as possible of a block that follows its uncompressed size, and leaves
/// `input` after the last byte that it used.
pub(super) fn decompress(input: &mut Cursor<'_>) -> Vec<u8> {
    let mut output = Vec::new();
    // The caller's checksum decides whether the output is complete.
    let _ = decompress_into(input, &mut output);
    output
}

fn decompress_into(input: &mut Cursor<'_>, output: &mut Vec<u8>) -> Option<()> {
    let size = input.varint()?;
    loop {
        let token = input.byte()?;
        let n_literals = length(input, token >> 4)?;
        output.extend_from_slice(input.bytes(n_literals.min(input.0.len() as u64))?);
        if output.len() as u64 >= size {
            return Some(());
        }
        let distance = usize::from(u16::from_le_bytes(input.array()?));
        if distance == 0 {
            return None;
        }
        let from = output.len().checked_sub(distance)?;
        let n_matched = length(input, token & 0xf)? + MATCH_BYTES_MIN;
        // The match may overlap its own output.
        for at in from..from + usize::try_from(n_matched).ok()? {
            output.push(output[at]);
        }
    }
}

fn length(input: &mut Cursor<'_>, nibble: u8) -> Option<u64> {
    let mut length = u64::from(nibble);
    let mut continues = nibble == 0xf;
    while continues {
        let byte = input.byte()?;
        length += u64::from(byte);
        continues = byte == u8::MAX;
    }
    Some(length)
}
