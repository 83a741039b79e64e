//! The events of the channel that carries messages, which are the same for all kinds of end.
//!
//! Hot path.

use leveret_codec::amqp::AMQPClass;
use leveret_codec::amqp::basic::AMQPMethod;
use leveret_codec::amqp_types::ShortString;
use leveret_codec::{
    Frame, FrameKind, Method, decode_content_header, decode_deliver, decode_method,
};

use super::violation;
use crate::LinkError;

/// Something that a broker tells a consumer or a publisher.
pub(crate) enum Event<'a> {
    /// The start of a delivery. [`Event::Header`] follows.
    Deliver(Envelope<'a>),
    /// The properties of a message. Its body follows in pieces, unless it is empty.
    Header {
        body_bytes: u64,
        properties: &'a [u8],
    },
    Body(&'a [u8]),
    /// A consumer has started under this tag.
    Subscribed(ShortString),
    /// A consumer has stopped at the link's request.
    Unsubscribed,
    /// The broker has cancelled a consumer.
    Cancelled,
    /// A message to this encoded address has reached no queue. Its content may follow; otherwise
    /// `omitted_bytes` is the size of its body.
    Returned {
        address: &'a [u8],
        omitted_bytes: usize,
    },
    Ack {
        sequence: u64,
        is_multiple: bool,
    },
    Nack {
        sequence: u64,
        is_multiple: bool,
    },
    /// An AMQP 1.0 broker has not taken a message, as when that reaches no queue.
    Released {
        sequence: u64,
    },
    /// A method that no link expects.
    Other,
}

/// The facts of a delivery that are not its content.
pub(crate) struct Envelope<'a> {
    pub(crate) consumer_tag: &'a [u8],
    pub(crate) tag: u64,
    pub(crate) is_redelivered: bool,
    /// The exchange and routing key, each prefixed with a length byte.
    pub(crate) address: &'a [u8],
    /// The extension sections, which a remote 0-9-1 broker does not hand over.
    pub(crate) sections: &'a [u8],
}

impl<'a> Event<'a> {
    /// Decodes a content frame or a method of class basic. Returns `None` for basic.qos-ok.
    #[inline]
    pub(super) fn decode(frame: Frame<'a>) -> Result<Option<Self>, LinkError> {
        Ok(Some(match (frame.kind, frame.payload) {
            (FrameKind::BODY, piece) => Self::Body(piece),
            (FrameKind::HEADER, payload) => {
                let header = decode_content_header(payload).map_err(violation)?;
                Self::Header { body_bytes: header.body_size, properties: header.properties }
            }
            (_, [0, 60, 0, 60, ..]) => {
                let deliver = decode_deliver(frame.payload).map_err(violation)?;
                Self::Deliver(Envelope {
                    consumer_tag: deliver.consumer_tag,
                    tag: deliver.delivery_tag,
                    is_redelivered: deliver.redelivered,
                    address: deliver.address,
                    sections: &[],
                })
            }
            // A return repeats the routing key, which may not be UTF-8 and so cannot be decoded.
            (_, [0, 60, 0, 50, _, _, text_len, rest @ ..]) => {
                let address = rest.get(usize::from(*text_len)..).unwrap_or_default();
                Self::Returned { address, omitted_bytes: 0 }
            }
            (_, payload) => match decode_method(payload).map_err(violation)? {
                Method::Ack { delivery_tag, multiple } => {
                    Self::Ack { sequence: delivery_tag, is_multiple: multiple }
                }
                Method::Nack { delivery_tag, multiple, .. } => {
                    Self::Nack { sequence: delivery_tag, is_multiple: multiple }
                }
                Method::Other(AMQPClass::Basic(method)) => match method {
                    AMQPMethod::QosOk(_) => return Ok(None),
                    AMQPMethod::ConsumeOk(ok) => Self::Subscribed(ok.consumer_tag),
                    AMQPMethod::CancelOk(_) => Self::Unsubscribed,
                    AMQPMethod::Cancel(_) => Self::Cancelled,
                    _ => Self::Other,
                },
                _ => Self::Other,
            },
        }))
    }
}
