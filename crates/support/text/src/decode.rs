//! Decodes the text of configuration and definitions files, however an editor saved them.

use std::borrow::Cow;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The end-of-file mark of DOS tools.
const SUBSTITUTE: char = '\u{1a}';

/// The characters of Windows-1252 for the bytes 0x80 to 0x9f. Its other bytes are as in Latin-1.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

/// Returns the text of a file with `\n` as its line end and without byte order marks.
///
/// UTF-16 is recognised by its byte order mark or by a first character in ASCII. Otherwise each
/// line is UTF-8 or, if it is invalid as such, Windows-1252. Plain UTF-8 is not copied.
#[must_use]
pub fn decode_text(bytes: &[u8]) -> Cow<'_, str> {
    let text = match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes).into(),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes).into(),
        _ => str::from_utf8(bytes).map_or_else(|_| mixed(bytes).into(), Cow::Borrowed),
    };
    if !text.contains(['\r', BYTE_ORDER_MARK, SUBSTITUTE]) {
        return text;
    }
    let text = text.trim_end_matches(SUBSTITUTE).replace("\r\n", "\n").replace('\r', "\n");
    // Concatenated files have a mark at the start of each part.
    let lines = text.split_inclusive('\n');
    Cow::Owned(lines.map(|line| line.trim_start_matches(BYTE_ORDER_MARK)).collect())
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let units = bytes.as_chunks().0.iter().copied().map(unit);
    char::decode_utf16(units).map(|letter| letter.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
}

fn mixed(bytes: &[u8]) -> String {
    let letter = |byte: &u8| {
        let special = byte.checked_sub(0x80).and_then(|at| WINDOWS_1252.chars().nth(at.into()));
        special.unwrap_or_else(|| char::from(*byte))
    };
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let mut text = String::with_capacity(bytes.len());
    for line in bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
        match str::from_utf8(line) {
            Ok(line) => text.push_str(line),
            Err(_) => text.extend(line.iter().map(letter)),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a = é€\n\nb = 1";

    #[test]
    fn every_encoding_and_line_end_gives_the_same_text() {
        for end in ["\n", "\r\n", "\r"] {
            for mark in ["", "\u{feff}"] {
                let saved = format!("{mark}{}", TEXT.replace('\n', end));
                let little = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
                let big = saved.encode_utf16().flat_map(u16::to_be_bytes).collect();
                for bytes in [saved.into_bytes(), little, big] {
                    assert_eq!(decode_text(&bytes), TEXT, "{bytes:?}");
                }
            }
        }
        assert_eq!(decode_text(b"a = \xe9\x80\r\n\r\nb = 1\x1a"), TEXT);
        assert!(matches!(decode_text(TEXT.as_bytes()), Cow::Borrowed(_)));
    }

    #[test]
    fn latin_1_comment_leaves_other_lines_intact() {
        assert_eq!(decode_text(b"# \xfc\x9f\npass = \xc3\xa9"), "# üŸ\npass = é");
        assert_eq!(decode_text("a\n\u{feff}b".as_bytes()), "a\nb");
    }
}
