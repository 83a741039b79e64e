//! Shared pieces of the nom parsers, which handle input off the hot path.
//!
//! Code that runs once per message uses [`Cursor`](crate::cursor::Cursor) instead. Both report the
//! same [`DecodeError`] for the same input.

use nom::bytes::complete::take;
use nom::error::{ErrorKind, FromExternalError, ParseError};
use nom::number::complete::{be_u8, be_u32};
use nom::{IResult, Parser};

use crate::DecodeError;

/// The error type of the parsers. The wrapper keeps nom's traits out of the public API.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Error(DecodeError);

/// The remaining input and the parsed value, or an error.
pub(crate) type ParseResult<'a, T> = IResult<&'a [u8], T, Error>;

impl ParseError<&[u8]> for Error {
    /// Parsers whose errors are reported have no alternatives or tags, so an error from nom itself
    /// means that the input ended.
    fn from_error_kind(_: &[u8], _: ErrorKind) -> Self {
        Self(DecodeError::Truncated)
    }

    fn append(_: &[u8], _: ErrorKind, inner: Self) -> Self {
        inner
    }
}

impl FromExternalError<&[u8], DecodeError> for Error {
    fn from_external_error(_: &[u8], _: ErrorKind, error: DecodeError) -> Self {
        Self(error)
    }
}

impl From<nom::Err<Self>> for Error {
    fn from(error: nom::Err<Self>) -> Self {
        match error {
            nom::Err::Error(error) | nom::Err::Failure(error) => error,
            nom::Err::Incomplete(_) => Self(DecodeError::Truncated),
        }
    }
}

/// Runs `parser` and requires it to consume all of `input`.
pub(crate) fn parse_all<'a, T>(
    input: &'a [u8],
    mut parser: impl Parser<&'a [u8], Output = T, Error = Error>,
) -> Result<T, DecodeError> {
    match parser.parse_complete(input) {
        Ok(([], value)) => Ok(value),
        Ok(_) => Err(DecodeError::TrailingBytes),
        Err(error) => Err(Error::from(error).0),
    }
}

/// Parses bytes with an 8-bit length prefix: a short string in any encoding.
pub(crate) fn short_bytes(input: &[u8]) -> ParseResult<'_, &[u8]> {
    be_u8.flat_map(take).parse(input)
}

/// Parses bytes with a 32-bit length prefix: a long string, a table or an array.
pub(crate) fn long_bytes(input: &[u8]) -> ParseResult<'_, &[u8]> {
    be_u32.flat_map(take).parse(input)
}
