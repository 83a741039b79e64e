//! Encodes and decodes AMQP 0-9-1 frames, methods, content headers, field tables and reply codes.
//!
//! The crate does no IO and keeps no state between frames. Input is untrusted: every decoder
//! returns a value or a [`DecodeError`], in time proportional to the input size. Per-message
//! decoders read slices directly; the parsers off the hot path use nom.
//!
//! ```text
//! frame    | kind u8 | channel u16 | size u32 | payload (size bytes) | 0xCE |
//! method   | class u16 | method u16 | arguments |
//! header   | class u16 | weight u16 | body size u64 | property flags u16 | property values |
//! body     | bytes |
//! ```
//!
//! Start reading at [`Splitter`], then [`decode_method`], [`decode_content_header`] and
//! [`Properties`].

#![forbid(unsafe_code)]

mod cursor;
mod encode;
mod error;
mod frame;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzzing;
mod header;
mod method;
mod parser;
mod properties;
mod protocol_header;
mod reply_code;
mod splitter;
mod string;
mod table;

pub use amq_protocol::protocol as amqp;
pub use amq_protocol::types as amqp_types;

#[doc(hidden)]
pub use encode::put_description;
pub use encode::{
    DeliveryFrames, body_frame_head, put_ack, put_body, put_content_header, put_deliver,
    put_delivery, put_get_ok, put_heartbeat, put_method, put_nack, put_publish, put_return,
};
pub use error::DecodeError;
pub use frame::{FRAME_END, FRAME_OVERHEAD, Frame, FrameKind};
pub use header::{BASIC_CLASS, ContentHeader, decode_content_header};
pub use method::{
    Deliver, Method, Publish, binding_arguments, declare_arguments, decode_deliver, decode_method,
    method_id, qos_prefetch_size,
};
pub use properties::rewrite::{Change, PropertyChanges, rewrite};
pub use properties::writer::PropertiesWriter;
pub use properties::{Properties, Summary};
#[doc(hidden)]
pub use properties::{RECEIVED_ANNOTATION, RECEIVED_HEADER};
pub use protocol_header::{ProtocolHeader, REFUSAL};
pub use reply_code::ReplyCode;
pub use splitter::{FRAME_PAYLOAD_CAP, FrameHead, Splitter};
pub use string::{SHORT_STRING_MAX, key_bytes, short_string};
pub use table::value::{Table, Value};
pub use table::view::{ArrayView, Field, TableView, ValueView};
pub use table::writer::{ArrayWriter, TableWriter};
pub use table::{TABLE_DEPTH_MAX, ValueKind};
