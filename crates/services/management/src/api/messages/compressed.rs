//! Reads gzip and deflate bodies for searches and previews, up to a size limit.

use flate2::read::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use leveret_api::Decompressed;
use leveret_model::view::{Properties, ValueView};
use std::borrow::Cow;
use std::io::Read;

/// The most bytes that a search decompresses of one body.
const SEARCHED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The most bytes that a preview decompresses of one body.
const PREVIEW_BYTES_MAX: usize = 64 * 1024;

/// The start of every gzip file.
const GZIP_MAGIC: &[u8] = b"\x1f\x8b\x08";

/// The names of the compressions that are read.
const READ: [&str; 4] = ["gzip", "x-gzip", "deflate", "zlib"];

/// The names of the compressions that are not.
const UNREAD: [&str; 14] = [
    "br", "brotli", "x-brotli", "bzip2", "x-bz2", "compress", "lz4", "lzma", "x-lzma", "snappy",
    "xz", "zip", "zstd", "x-zstd",
];

/// A body as a search reads it.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::api) struct Content<'a> {
    /// The decompressed or decoded body, or its start; otherwise the stored bytes.
    pub(in crate::api) bytes: Cow<'a, [u8]>,
    /// Whether this is the whole body in its uncompressed form.
    pub(in crate::api) is_complete: bool,
}

impl<'a> Content<'a> {
    pub(in crate::api) fn of(properties: &[u8], body: &'a [u8]) -> Self {
        if let Some(body) = super::amqp10::decoded_body(properties, body) {
            return Self { bytes: body.text.into_bytes().into(), is_complete: !body.truncated };
        }
        Self::up_to(SEARCHED_BYTES_MAX, properties, body)
    }

    fn up_to(bytes_max: usize, properties: &[u8], body: &'a [u8]) -> Self {
        let properties = Properties::new(properties);
        let is_read = declares(properties, &READ);
        let decompressed = if body.starts_with(GZIP_MAGIC) {
            Self::read(MultiGzDecoder::new(body), bytes_max)
        } else if is_read {
            // Clients disagree on whether `deflate` has zlib's header, and Kombu calls zlib gzip.
            let raw = || Self::read(DeflateDecoder::new(body), bytes_max);
            Self::read(ZlibDecoder::new(body), bytes_max).or_else(raw)
        } else {
            None
        };
        decompressed.unwrap_or_else(|| {
            let is_compressed =
                is_read || body.starts_with(GZIP_MAGIC) || declares(properties, &UNREAD);
            Self { bytes: body.into(), is_complete: !is_compressed || body.is_empty() }
        })
    }

    /// Returns `None` if the stream is invalid from its start.
    fn read(decoder: impl Read, bytes_max: usize) -> Option<Self> {
        let mut bytes = Vec::new();
        let is_valid = decoder.take(bytes_max as u64 + 1).read_to_end(&mut bytes).is_ok();
        let is_complete = is_valid && bytes.len() <= bytes_max;
        bytes.truncate(bytes_max);
        (is_complete || !bytes.is_empty()).then(|| Self { bytes: bytes.into(), is_complete })
    }
}

/// Returns the start of a compressed body, if that is text. `body` may itself be only a start.
pub(in crate::api) fn preview(
    properties: &[u8],
    body: &[u8],
    bytes_max: usize,
) -> Option<Decompressed> {
    let content = Content::up_to(bytes_max.min(PREVIEW_BYTES_MAX), properties, body);
    let Cow::Owned(bytes) = content.bytes else { return None };
    let text = match str::from_utf8(&bytes) {
        Ok(text) => text,
        // The limit may cut a character.
        Err(error) if error.error_len().is_none() && !content.is_complete => {
            str::from_utf8(&bytes[..error.valid_up_to()]).ok()?
        }
        Err(_) => return None,
    };
    Some(Decompressed { text: text.to_owned(), truncated: !content.is_complete })
}

/// Whether a message names one of these compressions. Spring AMQP appends the character set to
/// `content_encoding`, and Kombu puts a media type into the header `compression`.
fn declares(properties: Properties<'_>, names: &[&str]) -> bool {
    let header = properties.headers().and_then(|all| all.get("compression"));
    let texts = [properties.content_encoding(), header.and_then(ValueView::as_bytes)];
    let mut words =
        texts.into_iter().flatten().flat_map(|text| text.split(|it| b":,/".contains(it)));
    words.any(|word| {
        names.iter().any(|name| word.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::read::{DeflateEncoder, GzEncoder, ZlibEncoder};
    use leveret_model::view::PropertiesWriter;

    const TEXT: &[u8] = r#"{"city": "Köln", "order": 4711}"#.as_bytes();

    fn all_of(mut encoder: impl Read) -> Vec<u8> {
        let mut bytes = Vec::new();
        encoder.read_to_end(&mut bytes).unwrap();
        bytes
    }

    fn gzip(text: &[u8]) -> Vec<u8> {
        all_of(GzEncoder::new(text, Compression::fast()))
    }

    fn encoded(encoding: &str) -> Vec<u8> {
        let content_encoding = Some(encoding.as_bytes());
        PropertiesWriter { content_encoding, ..PropertiesWriter::default() }.to_bytes().unwrap()
    }

    #[test]
    fn gzip_zlib_and_raw_deflate_are_read() {
        let zlib = all_of(ZlibEncoder::new(TEXT, Compression::fast()));
        for (encoding, body) in [
            ("gzip", gzip(TEXT)),
            ("", gzip(TEXT)),
            ("gzip", [gzip(&TEXT[..5]), gzip(&TEXT[5..])].concat()),
            ("Deflate:UTF-8", zlib.clone()),
            ("gzip", zlib),
            ("deflate", all_of(DeflateEncoder::new(TEXT, Compression::fast()))),
            ("utf-8", TEXT.to_vec()),
        ] {
            let expected = Content { bytes: TEXT.into(), is_complete: true };
            assert_eq!(Content::of(&encoded(encoding), &body), expected, "{encoding}");
        }
    }

    #[test]
    fn bomb_damage_and_other_compressions_are_incomplete() {
        let bomb = gzip(&[0; 1 << 16]).repeat(10_000);
        let content = Content::of(&encoded("gzip"), &bomb);
        assert_eq!((content.bytes.len(), content.is_complete), (SEARCHED_BYTES_MAX, false));
        let cut = &gzip(TEXT)[..20];
        for (encoding, body) in [("gzip", cut), ("gzip", b"\xff\xff"), ("zstd", TEXT)] {
            assert!(!Content::of(&encoded(encoding), body).is_complete, "{body:?}");
        }
    }

    #[test]
    fn preview_is_the_start_of_compressed_text() {
        let shown = |body: &[u8], bytes_max| {
            preview(&encoded(""), body, bytes_max).map(|it| (it.text.len(), it.truncated))
        };
        assert_eq!(shown(&gzip(TEXT), usize::MAX), Some((TEXT.len(), false)));
        assert_eq!(shown(&gzip(TEXT), 12), Some((11, true)));
        assert_eq!(shown(&gzip(&[b'x'; 70_000]), usize::MAX), Some((PREVIEW_BYTES_MAX, true)));
        assert_eq!([shown(TEXT, 100), shown(&gzip(b"\xff\xff"), 100)], [None, None]);
    }
}
