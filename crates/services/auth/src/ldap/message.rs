//! The LDAP messages that the backend sends and receives (RFC 4511).
//!
//! ldap3 builds the requests. Its own client is not used, because it panics on a response that is
//! malformed or not UTF-8.

use bytes::BytesMut;
use ldap3::Scope;
use ldap3::asn1::{
    ASNTag as _, Boolean, Enumerated, Integer, OctetString, Sequence, Tag, TagClass, write,
};
use nom::bytes::complete::take;
use nom::combinator::{all_consuming, map_opt, verify};
use nom::multi::many0;
use nom::number::complete::u8 as byte;
use nom::{IResult, Parser};
use std::fmt;

/// BER tags.
const INTEGER: u8 = 0x02;
const OCTET_STRING: u8 = 0x04;
const ENUMERATED: u8 = 0x0a;
pub(super) const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
pub(super) const BIND_RESPONSE: u8 = 0x61;
const SEARCH_ENTRY: u8 = 0x64;
pub(super) const SEARCH_DONE: u8 = 0x65;
const SEARCH_REFERENCE: u8 = 0x73;
pub(super) const EXTENDED_RESPONSE: u8 = 0x78;
const INTERMEDIATE_RESPONSE: u8 = 0x79;

const START_TLS_OID: &str = "1.3.6.1.4.1.1466.20037";

/// A request.
#[derive(Clone, Copy)]
pub(super) enum Request<'a> {
    Bind { name: &'a str, password: &'a str },
    Search(Search<'a>),
    StartTls,
}

/// The parameters of a search.
#[derive(Clone, Copy)]
pub(super) struct Search<'a> {
    pub(super) base: &'a str,
    pub(super) scope: Scope,
    pub(super) filter: &'a str,
    /// The attribute whose values to return, if any.
    pub(super) attribute: Option<&'a str>,
}

/// A response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Response {
    Entry(Entry),
    /// A reference to another server, or an intermediate response.
    Other,
    /// The end of an operation, with the tag that names the operation.
    Done(u8, Status),
}

/// An entry that a search found.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) dn: String,
    /// The values of all returned attributes, except those that are not UTF-8.
    pub(super) values: Vec<String>,
}

/// The result code of an operation, with the server's diagnostic message.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Status {
    pub(super) code: u32,
    pub(super) message: String,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "result code {} {:?}", self.code, self.message)
    }
}

impl Request<'_> {
    pub(super) fn encode(self, id: u32) -> Result<BytesMut, String> {
        let text = |class, id, text: &str| {
            Tag::OctetString(OctetString { id, class, inner: text.as_bytes().to_vec() })
        };
        let string = |value| text(TagClass::Universal, OCTET_STRING.into(), value);
        let integer = |inner| Tag::Integer(Integer { inner, ..Integer::default() });
        let choice = |inner| Tag::Enumerated(Enumerated { inner, ..Enumerated::default() });
        let sequence = |inner| Tag::Sequence(Sequence { inner, ..Sequence::default() });
        let (operation, inner) = match self {
            Self::Bind { name, password } => {
                (0, vec![integer(3), string(name), text(TagClass::Context, 0, password)])
            }
            Self::Search(Search { base, scope, filter, attribute }) => {
                let filter = ldap3::parse_filter(filter).map_err(|()| "invalid search filter")?;
                let types_only = Tag::Boolean(Boolean { inner: false, ..Boolean::default() });
                // RFC 4511, 4.5.1.8: "1.1" requests no attributes.
                let attributes = sequence(vec![string(attribute.unwrap_or("1.1"))]);
                // Aliases are not dereferenced, and the server's own size and time limits apply.
                let aliases = choice(0);
                let size = integer(0);
                let time = integer(0);
                let base = string(base);
                let scope = choice(scope as i64);
                (3, vec![base, scope, aliases, size, time, types_only, filter, attributes])
            }
            Self::StartTls => (23, vec![text(TagClass::Context, 0, START_TLS_OID)]),
        };
        let body = Tag::Sequence(Sequence { id: operation, class: TagClass::Application, inner });
        let message = sequence(vec![integer(id.into()), body]);
        let mut bytes = BytesMut::new();
        write::encode_into(&mut bytes, message.into_structure()).map_err(|it| it.to_string())?;
        Ok(bytes)
    }
}

impl Response {
    /// Decodes the content of a message's outer sequence, and returns the message id too.
    pub(super) fn decode(content: &[u8]) -> Result<(u32, Self), &'static str> {
        const MALFORMED: &str = "the server sent a malformed response";
        let (_controls, (id, (tag, body))) =
            (number(INTEGER), element).parse(content).map_err(|_| MALFORMED)?;
        let response = match tag {
            SEARCH_ENTRY => {
                let (_, (dn, values)) = entry(body).map_err(|_| MALFORMED)?;
                // Decoded with losses, a DN could equal that of another entry.
                let dn =
                    str::from_utf8(dn).map_err(|_| "the server sent a DN that is not UTF-8")?;
                let values = values.into_iter().filter_map(|value| str::from_utf8(value).ok());
                Self::Entry(Entry { dn: dn.to_owned(), values: values.map(Into::into).collect() })
            }
            SEARCH_REFERENCE | INTERMEDIATE_RESPONSE => Self::Other,
            _ => {
                let mut result = (number(ENUMERATED), tagged(OCTET_STRING), tagged(OCTET_STRING));
                let (_, (code, _matched, message)) = result.parse(body).map_err(|_| MALFORMED)?;
                Self::Done(tag, Status { code, message: String::from_utf8_lossy(message).into() })
            }
        };
        Ok((id, response))
    }
}

type Error<'a> = nom::error::Error<&'a [u8]>;

/// The DN and the values of an entry.
type RawEntry<'a> = (&'a [u8], Vec<&'a [u8]>);

fn entry(input: &[u8]) -> IResult<&[u8], RawEntry<'_>> {
    let values = tagged(SET).and_then(all_consuming(many0(tagged(OCTET_STRING))));
    let attribute = tagged(SEQUENCE).and_then((tagged(OCTET_STRING), values)).map(|it| it.1);
    let attributes = tagged(SEQUENCE).and_then(all_consuming(many0(attribute)));
    (tagged(OCTET_STRING), attributes.map(|all| all.concat())).parse(input)
}

fn number<'a>(tag: u8) -> impl Parser<&'a [u8], Output = u32, Error = Error<'a>> {
    map_opt(tagged(tag), big_endian)
}

fn tagged<'a>(tag: u8) -> impl Parser<&'a [u8], Output = &'a [u8], Error = Error<'a>> {
    verify(element, move |found: &(u8, &[u8])| found.0 == tag).map(|(_, content)| content)
}

/// Parses a tag, a length and the content.
fn element(input: &[u8]) -> IResult<&[u8], (u8, &[u8])> {
    let (input, (tag, first)) = (byte, byte).parse(input)?;
    let (input, len) = match first.checked_sub(0x80) {
        None => (input, first.into()),
        Some(n_bytes) => map_opt(take(n_bytes), big_endian).parse(input)?,
    };
    take(len).map(|content| (tag, content)).parse(input)
}

/// Returns `None` if `bytes` is empty, as for BER's indefinite length, or the number is too large.
pub(super) fn big_endian(bytes: &[u8]) -> Option<u32> {
    let (first, rest) = bytes.split_first()?;
    rest.iter().try_fold(u32::from(*first), |n, byte| Some(n.checked_mul(256)? + u32::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: &[u8] =
        b"\x02\x01\x07\x64\x84\0\0\0\x14\x04\x03c=d\x30\x0d\x30\x0b\x04\x01a\x31\x06\x04\x01\xf6\x04\x01v";

    #[test]
    fn text_that_is_not_utf_8_is_never_taken_for_other_text() {
        let entry = Entry { dn: "c=d".to_owned(), values: vec!["v".to_owned()] };
        assert_eq!(Response::decode(ENTRY), Ok((7, Response::Entry(entry))));
        let latin_dn = Response::decode(b"\x02\x01\x07\x64\x05\x04\x01\xf6\x30\x00");
        assert_eq!(latin_dn, Err("the server sent a DN that is not UTF-8"));
        let refusal = Response::decode(b"\x02\x01\x01\x61\x09\x0a\x01\x31\x04\x01\xf6\x04\x01\xf6");
        let status = Status { code: 49, message: "\u{fffd}".to_owned() };
        assert_eq!(refusal, Ok((1, Response::Done(BIND_RESPONSE, status))));
    }

    #[test]
    fn truncated_or_damaged_response_does_not_panic() {
        for at in 0..ENTRY.len() {
            assert!(Response::decode(&ENTRY[..at]).is_err());
            for value in 0..=u8::MAX {
                let mut damaged = ENTRY.to_vec();
                damaged[at] = value;
                let _ = Response::decode(&damaged);
            }
        }
    }

    #[test]
    fn result_code_that_is_empty_or_overflows_is_not_a_success() {
        assert!(Response::decode(b"\x02\x01\x01\x61\x06\x0a\x00\x04\x00\x04\x00").is_err());
        assert!(Response::decode(b"\x02\x01\x01\x61\x0b\x0a\x05\x01\0\0\0\0\x04\0\x04\0").is_err());
    }
}
