//! The error type of all decoders.

use crate::{DEPTH_MAX, EMPTY_ELEMENTS_MAX, condition};

pub(crate) type Result<T, E = DecodeError> = std::result::Result<T, E>;

/// Malformed input from a peer. An incomplete frame in a stream is not an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ends inside a value.
    #[error("the input ends inside a value")]
    Truncated,
    /// A value or a collection has bytes after its last element.
    #[error("bytes are left after the last value")]
    TrailingBytes,
    /// The specification has no such format code.
    #[error("unknown format code {0:#04x}")]
    UnknownCode(u8),
    /// A string or symbol is not UTF-8.
    #[error("a string or symbol is not valid UTF-8")]
    InvalidUtf8,
    /// A char is not a Unicode scalar value.
    #[error("a char is not a Unicode scalar value")]
    InvalidChar,
    /// A boolean's octet is neither 0 nor 1.
    #[error("a boolean is neither 0 nor 1")]
    InvalidBoolean,
    /// A map has a key without a value.
    #[error("a map has a key without a value")]
    OddMap,
    /// Values are nested deeper than [`DEPTH_MAX`].
    #[error("values are nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    /// Arrays have more than [`EMPTY_ELEMENTS_MAX`] elements that take no bytes.
    #[error("arrays have more than {EMPTY_ELEMENTS_MAX} elements of zero width")]
    TooManyEmptyElements,
    /// A value has another type than its place requires.
    #[error("a value has an unexpected type")]
    UnexpectedType,
    /// A descriptor is unknown, or not allowed in its place.
    #[error("a descriptor is unknown or out of place")]
    UnexpectedDescriptor,
    /// A mandatory field is null or absent. The second reference keeps the error small.
    #[error("the mandatory field {0} is missing")]
    MissingField(&'static &'static str),
    /// A field has the wrong type, or is out of range.
    #[error("the field {0} has an invalid type or value")]
    InvalidField(&'static &'static str),
    /// A frame header announces more than the negotiated size.
    #[error("a frame of {size} bytes exceeds the maximum of {max}")]
    FrameTooLarge {
        /// The announced size.
        size: u32,
        /// The limit.
        max: u32,
    },
    /// A frame's size or data offset is impossible.
    #[error("a frame header has an invalid size or data offset")]
    BadFrameHeader,
    /// A frame is of neither the AMQP nor the SASL type.
    #[error("unknown frame type {0}")]
    UnknownFrameType(u8),
    /// A message repeats a section, or has its sections out of order.
    #[error("the message's sections are repeated or out of order")]
    SectionOrder,
    /// A message has no body section.
    #[error("the message has no body")]
    MissingBody,
    /// A body has sections of different kinds, or several values.
    #[error("the message's body mixes kinds of sections or has several values")]
    MixedBody,
}

impl DecodeError {
    /// Returns the error condition to report to the peer.
    #[must_use]
    pub fn condition(self) -> &'static str {
        match self {
            Self::FrameTooLarge { .. } | Self::BadFrameHeader | Self::UnknownFrameType(_) => {
                condition::FRAMING_ERROR
            }
            Self::MissingField(_) | Self::InvalidField(_) => condition::INVALID_FIELD,
            _ => condition::DECODE_ERROR,
        }
    }
}
