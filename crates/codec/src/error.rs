//! The error type of all decoders.

use crate::ReplyCode;

/// Malformed input from a peer. Incomplete input in a stream is not an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The octet after a frame's payload is not `0xCE`.
    #[error("frame end octet is {0}, not 206")]
    BadFrameEnd(u8),
    /// A short string is not valid UTF-8.
    #[error("malformed UTF-8 in shortstr")]
    BadShortString,
    /// A table or array has a type tag that RabbitMQ does not support.
    #[error("unknown table field type {0}")]
    BadTableType(u8),
    /// A frame header announces a payload larger than the negotiated limit.
    #[error("frame payload of {size} bytes exceeds {max}")]
    FrameTooLarge {
        /// The announced payload size.
        size: u32,
        /// frame_max minus the eight bytes of framing, as RabbitMQ reports it.
        max: u32,
    },
    /// A short string or table key to be encoded is longer than 255 bytes.
    #[error("string is too long for a shortstr")]
    StringTooLong,
    /// Tables and arrays are nested deeper than [`TABLE_DEPTH_MAX`](crate::TABLE_DEPTH_MAX).
    #[error("table is nested too deeply")]
    TableTooDeep,
    /// Bytes are left after the last field.
    #[error("bytes are left after the last field")]
    TrailingBytes,
    /// The input ends in the middle of a field.
    #[error("bytes end inside a field")]
    Truncated,
    /// The class and method ids are not a known method.
    #[error("unknown method {class}.{method}")]
    UnknownMethod {
        /// The class id.
        class: u16,
        /// The method id within the class.
        method: u16,
    },
}

impl DecodeError {
    /// Returns the reply code for closing the connection, always a hard error.
    ///
    /// On an unknown method RabbitMQ drops the connection without a close frame. Its channels reply
    /// 503 to unimplemented methods and clients accept that, so 503 is used here.
    // rabbitmq: framing errors
    #[must_use]
    pub fn reply_code(self) -> ReplyCode {
        match self {
            Self::UnknownMethod { .. } => ReplyCode::COMMAND_INVALID,
            Self::BadFrameEnd(_)
            | Self::BadShortString
            | Self::BadTableType(_)
            | Self::FrameTooLarge { .. }
            | Self::StringTooLong
            | Self::TableTooDeep
            | Self::TrailingBytes
            | Self::Truncated => ReplyCode::FRAME_ERROR,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_small_and_hard() {
        assert!(size_of::<DecodeError>() <= 12);
        for error in [
            DecodeError::BadFrameEnd(0),
            DecodeError::TableTooDeep,
            DecodeError::UnknownMethod { class: 77, method: 10 },
        ] {
            assert!(error.reply_code().is_hard());
        }
    }
}
