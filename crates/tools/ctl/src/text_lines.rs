//! Reads text line by line, in the encodings and with the line ends of [`decode_text`], for input
//! that may be too long to hold in memory or may never end.

use leveret_text::decode_text;
use std::collections::VecDeque;
use std::io::{self, BufRead, ErrorKind};

/// The lines of a text, without line ends and byte order marks. Invalid UTF-16 is an error.
pub(crate) struct TextLines<R> {
    reader: R,
    /// Unknown before the first read.
    encoding: Option<Encoding>,
    /// The rest of the last read, which has several lines if they end with CR alone.
    pending: VecDeque<String>,
}

#[derive(Clone, Copy)]
enum Encoding {
    Bytes,
    Utf16(fn([u8; 2]) -> u16),
}

impl<R: BufRead> TextLines<R> {
    pub(crate) fn new(reader: R) -> Self {
        Self { reader, encoding: None, pending: VecDeque::new() }
    }

    /// Reads up to the next line feed into `pending`.
    fn fill(&mut self) -> io::Result<()> {
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => match self.reader.fill_buf()? {
                [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => Encoding::Utf16(u16::from_le_bytes),
                [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => Encoding::Utf16(u16::from_be_bytes),
                _ => Encoding::Bytes,
            },
        };
        self.encoding = Some(encoding);
        let mut bytes = Vec::new();
        match encoding {
            Encoding::Bytes => _ = self.reader.read_until(b'\n', &mut bytes)?,
            Encoding::Utf16(unit) => bytes = self.read_utf16(unit)?.into_bytes(),
        }
        self.pending.extend(decode_text(&bytes).lines().map(str::to_owned));
        Ok(())
    }

    fn read_utf16(&mut self, unit: fn([u8; 2]) -> u16) -> io::Result<String> {
        let invalid = || io::Error::new(ErrorKind::InvalidData, "the text is not valid UTF-16");
        let mut units = Vec::new();
        let mut pair = [0; 2];
        while units.last() != Some(&u16::from(b'\n')) && !self.reader.fill_buf()?.is_empty() {
            self.reader.read_exact(&mut pair).map_err(|error| match error.kind() {
                ErrorKind::UnexpectedEof => invalid(),
                _ => error,
            })?;
            units.push(unit(pair));
        }
        String::from_utf16(&units).map_err(|_| invalid())
    }
}

impl<R: BufRead> Iterator for TextLines<R> {
    type Item = io::Result<String>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.pending.is_empty()
            && let Err(error) = self.fill()
        {
            return Some(Err(error));
        }
        self.pending.pop_front().map(Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(bytes: &[u8]) -> io::Result<Vec<String>> {
        TextLines::new(bytes).collect()
    }

    #[test]
    fn every_encoding_and_line_end_gives_the_same_lines() {
        // In UTF-16, one byte of 上 is that of a line feed.
        let expected = ["a上é", "", "🐇"];
        for end in ["\n", "\r\n", "\r"] {
            for (mark, last) in [("", ""), ("\u{feff}", ""), ("", end), ("\u{feff}", end)] {
                let saved = format!("{mark}{}{last}", expected.join(end));
                let little = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
                let big = saved.encode_utf16().flat_map(u16::to_be_bytes).collect();
                for bytes in [saved.into_bytes(), little, big] {
                    assert_eq!(lines(&bytes).unwrap(), expected, "{bytes:?}");
                }
            }
        }
        assert_eq!(lines(b"\xe9\n\xef\xbb\xbfb\r\n\x1a").unwrap(), ["é", "b"]);
    }

    #[test]
    fn damaged_utf16_is_an_error() {
        for bytes in [&b"\xff\xfea\0b"[..], b"\xff\xfe\x00\xd8a\0"] {
            assert_eq!(lines(bytes).unwrap_err().kind(), ErrorKind::InvalidData);
        }
    }
}
