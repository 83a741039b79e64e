//! The AMQP 1.0 wire format for both directions, and the conversion of its messages to and from
//! stored records. This crate is internal: its items are not a stable API.
//!
//! It does no IO and keeps no state between frames. Input is untrusted: a decoder validates all
//! that it returns, borrows from its input and does not allocate. Encoders append to a [`Buffer`],
//! which is a `Vec<u8>` or a `BytesMut`.
//!
//! | Job | Start at |
//! |---|---|
//! | read a value | [`Value`] and its `as_` methods, [`Map::get`]; `Display` gives JSON |
//! | write a value | [`Writer`]; [`MapBuf`] builds a map for a field |
//! | read a frame | [`ProtocolHeader`], [`Frame::split`], [`Performative::decode`], [`Sasl::decode`] |
//! | the same, per message | match [`descriptor_code`] with [`Transfer::CODE`]; [`Transfer::decode`] |
//! | shortcuts for common forms | [`Transfer::decode_plain`], [`Outline`], [`Inbound::convert_plain`], [`Outbound::repeat`] |
//! | write a frame | `put` of each performative and SASL frame; [`put_heartbeat`] |
//! | send a message | [`Delivery`], which splits a payload into transfers |
//! | report an error | [`Error`], [`condition`], [`DecodeError::condition`] |
//! | read a message | [`Message::decode`], [`split_batch`]; [`repair_message`] for a lax sender |
//! | write a message | [`Head::encode`], then [`put_data`] or [`put_value`] |
//! | message to record | [`Inbound::convert`] |
//! | record to message | [`Outbound::convert`]; [`Outbound::head`] for filters |
//! | maps and field tables | [`to_table`], [`to_field_value`], [`write_table`], [`write_field_value`] |
//!
//! Performatives, termini and sections are structs with the specification's field names. `Default`
//! gives the specification's defaults, and an absent map or list of symbols is an empty one.
//!
//! ```
//! use leveret_amqp10::*;
//!
//! let mut wire = Vec::new();
//! let properties = MapBuf::new(|map| map.entry("product", "leveret"));
//! Open { container_id: "c", properties: properties.view(), ..Open::default() }.put(&mut wire, 0);
//! let (frame, _n_bytes) = Frame::split(&wire, FRAME_BYTES_MIN)?.ok_or("incomplete")?;
//! let (Performative::Open(open), _payload) = Performative::decode(frame.body)? else { panic!() };
//! assert_eq!(open.properties.get("product").and_then(Value::as_text), Some("leveret"));
//!
//! let mut sent = Vec::new();
//! let properties = Properties { subject: Some("s"), ..Properties::default() };
//! Head { properties, ..Head::default() }.encode(&mut sent);
//! put_data(&mut sent, b"body");
//!
//! // Both converters own buffers: keep one of each per connection.
//! let (mut inbound, mut outbound) = (Inbound::default(), Outbound::default());
//! let record = inbound.convert(&Message::decode(&sent)?, &InboundOptions::default())?;
//! let Converted { properties, body, section, .. } = record;
//! let stored = Stored { properties, body, section, routing_key: b"q", ..Stored::default() };
//! let payload = outbound.convert(&stored, &Additions::default());
//! assert!(payload.parts().concat().ends_with(&sent));
//!
//! let delivery = Delivery { tag: &[0; 4], ..Delivery::default() };
//! assert_eq!(delivery.put_frames(&mut wire, &payload.parts(), FRAME_BYTES_MIN), 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![doc(hidden)]
#![forbid(unsafe_code)]

mod composite;
pub mod condition;
mod convert;
mod delivery;
mod error;
mod frame;
mod message;
mod outcome;
mod performative;
mod repair;
mod sasl;
mod shortcut;
mod terminus;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod transaction;
mod types;

pub use composite::{Symbols, descriptor_code};
pub use convert::inbound::{
    Converted, Inbound, InboundError, InboundOptions, PROPERTIES_BYTES_MAX,
};
pub use convert::outbound::{Additions, Cut, Interleaved, Outbound, Payload, Stored};
pub use convert::section::{SECTION_BYTES_MAX, SECTION_KIND, SECTION_VERSION};
pub use convert::values::{Style, to_field_value, to_table, write_field_value, write_table};
pub use convert::{EMPTY_GROUP_ID, ENCODED_TYPE, mqtt};
pub use delivery::{DELIVERY_TAG_BYTES_MAX, Delivery};
pub use error::DecodeError;
pub use frame::{
    FRAME_BYTES_MIN, FRAME_HEADER_BYTES, Frame, FrameKind, ProtocolHeader, put_heartbeat,
};
pub use message::{
    BATCH_FORMAT, Body, BodyKind, Head, Header, Message, Properties, put_data, put_data_head,
    put_value, split_batch,
};
pub use outcome::{DeliveryState, Error, Modified, Received};
pub use performative::{
    Attach, Begin, Close, Detach, Disposition, End, Flow, Open, Performative, ReceiverSettleMode,
    Role, SenderSettleMode, Transfer,
};
pub use repair::repair_message;
pub use sasl::{Sasl, SaslChallenge, SaslInit, SaslMechanisms, SaslOutcome, SaslResponse};
pub use shortcut::Outline;
pub use terminus::{AnyTarget, Coordinator, Source, Target};
pub use transaction::{Declared, Outcome, TransactionCommand, TransactionalState};
pub use types::compound::{Array, Described, Items, List, Map, MapBuf};
pub use types::decode::{DEPTH_MAX, EMPTY_ELEMENTS_MAX};
pub use types::value::Value;
pub use types::writer::{Buffer, Writer};
