//! The sessions and links of AMQP 1.0 connections. Only a connection knows them, so it is asked.

use std::sync::Arc;

/// A session at one moment. Windows and ids count transfer frames.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionView {
    /// The channel on which the client began it.
    pub channel: u16,
    /// The highest link handle.
    pub handle_max: u32,
    /// The id of the client's next transfer.
    pub next_incoming_id: u32,
    /// The transfers that the client may send.
    pub incoming_window: u32,
    /// The id of the broker's next transfer.
    pub next_outgoing_id: u32,
    /// The transfers that the broker may send.
    pub remote_incoming_window: u32,
    /// The outgoing window that the client has announced, less its transfers since.
    pub remote_outgoing_window: u32,
    /// The deliveries that the client has not settled.
    pub n_unsettled: u64,
    /// The links on which the client sends, ordered by handle.
    pub incoming: Vec<IncomingLinkView>,
    /// The links on which the client receives, ordered by handle.
    pub outgoing: Vec<OutgoingLinkView>,
}

/// What links of both directions have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkState {
    /// The client's handle.
    pub handle: u32,
    /// The link's name.
    pub name: String,
    /// The address of the broker's end; `None` if each message names its own.
    pub address: Option<String>,
    /// The largest message in bytes; `None` is unlimited.
    pub message_bytes_max: Option<u64>,
    /// The link's delivery count.
    pub delivery_count: u32,
    /// The messages that the sender may send.
    pub credit: u32,
}

/// A link on which the client sends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IncomingLinkView {
    /// Its state.
    pub link: LinkState,
    /// `unsettled`, `settled` or `mixed`.
    pub settle_mode: &'static str,
    /// The messages that wait for their outcome.
    pub n_unconfirmed: u64,
}

/// A link on which the client receives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OutgoingLinkView {
    /// Its state.
    pub link: LinkState,
    /// The queue; `None` for replies.
    pub queue: Option<Arc<str>>,
    /// Whether deliveries are settled when they are sent.
    pub is_presettled: bool,
    /// The encoded map of the filters in effect, or nothing.
    pub filters: Vec<u8>,
    /// Whether deliveries have timed out, and the client has settled none since.
    pub is_timed_out: bool,
}
