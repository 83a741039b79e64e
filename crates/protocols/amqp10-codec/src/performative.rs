//! The nine performatives. `flow`, `transfer` and `disposition` are on the hot path.

// spec: 2.7 performatives

use crate::composite::{Field, choice, composite};
use crate::error::Result;
use crate::frame::put_frame;
use crate::{
    AnyTarget, Buffer, DecodeError, DeliveryState, Error, FrameKind, Map, Source, Symbols, Writer,
};

choice! {
    /// The start of an AMQP frame's body. It is as large as an [`Attach`], so decode per-message
    /// frames with their own types, after [`descriptor_code`](crate::descriptor_code).
    #[expect(clippy::large_enum_variant, reason = "decoding does not allocate")]
    Performative {
        Open(Open),
        Begin(Begin),
        Attach(Attach),
        Flow(Flow),
        Transfer(Transfer),
        Disposition(Disposition),
        Detach(Detach),
        End(End),
        Close(Close),
    }
}

impl<'a> Performative<'a> {
    /// Decodes a frame's body, and also returns the payload that follows a transfer.
    ///
    /// # Errors
    /// The body is malformed or no performative, or another performative has a payload.
    pub fn decode(mut body: &'a [u8]) -> Result<(Self, &'a [u8])> {
        let performative = Self::take(&mut body)?;
        if body.is_empty() || matches!(performative, Self::Transfer(_)) {
            Ok((performative, body))
        } else {
            Err(DecodeError::TrailingBytes)
        }
    }

    /// Appends a frame without a payload.
    pub fn put(&self, out: &mut impl Buffer, channel: u16) {
        put_frame(out, FrameKind::Amqp, channel, &[], |out| self.write(out));
    }
}

composite! {
    /// Negotiates a connection.
    Open<'a> = 0x10 {
        /// The sender's container.
        container_id: &'a str,
        /// The host that the client wants to reach.
        hostname: Option<&'a str>,
        /// The largest frame that the sender accepts, in bytes.
        max_frame_size: u32 = u32::MAX,
        /// The highest channel that the sender accepts.
        channel_max: u16 = u16::MAX,
        /// The longest silence that the sender accepts, in milliseconds.
        idle_time_out: Option<u32>,
        /// The languages of the sender's texts.
        outgoing_locales: Symbols<'a>,
        /// The languages that the sender prefers.
        incoming_locales: Symbols<'a>,
        /// The extensions that the sender supports.
        offered_capabilities: Symbols<'a>,
        /// The extensions that the sender may use.
        desired_capabilities: Symbols<'a>,
        /// Facts about the sender, with symbols as keys.
        properties: Map<'a>,
    }

    /// Begins a session.
    Begin<'a> = 0x11 {
        /// In an answer, the channel of the peer's `begin`.
        remote_channel: Option<u16>,
        /// The id of the sender's first transfer.
        next_outgoing_id: u32,
        /// The number of transfers that the sender can receive.
        incoming_window: u32,
        /// The number of transfers that the sender may send.
        outgoing_window: u32,
        /// The highest handle that the sender accepts.
        handle_max: u32 = u32::MAX,
        /// The extensions that the sender supports.
        offered_capabilities: Symbols<'a>,
        /// The extensions that the sender may use.
        desired_capabilities: Symbols<'a>,
        /// Facts about the session, with symbols as keys.
        properties: Map<'a>,
    }

    /// Attaches a link.
    Attach<'a> = 0x12 {
        /// The link's name.
        name: &'a str,
        /// The number by which the frame's sender refers to the link.
        handle: u32,
        /// The role of the frame's sender.
        role: Role,
        /// When the link's sender settles.
        snd_settle_mode: SenderSettleMode = SenderSettleMode::Mixed,
        /// When the link's receiver settles.
        rcv_settle_mode: ReceiverSettleMode = ReceiverSettleMode::First,
        /// The origin of the messages; `None` in an answer refuses a receiver.
        source: Option<Source<'a>>,
        /// The destination of the messages; `None` in an answer refuses a sender.
        target: Option<AnyTarget<'a>>,
        /// The states of deliveries by tag, when a link is recovered.
        unsettled: Map<'a>,
        /// Whether `unsettled` is only a part.
        incomplete_unsettled: bool,
        /// The delivery count at which the link's sender starts.
        initial_delivery_count: Option<u32>,
        /// The largest message in bytes; `None` and 0 mean no limit.
        max_message_size: Option<u64>,
        /// The extensions that the sender supports.
        offered_capabilities: Symbols<'a>,
        /// The extensions that the sender may use.
        desired_capabilities: Symbols<'a>,
        /// Facts about the link, with symbols as keys.
        properties: Map<'a>,
    }

    /// Updates the session's windows, and a link's credit if it has a handle.
    Flow<'a> = 0x13 {
        /// The transfer id that the sender expects; `None` until it has the peer's `begin`.
        next_incoming_id: Option<u32>,
        /// The number of transfers that the sender can receive.
        incoming_window: u32,
        /// The id of the sender's next transfer.
        next_outgoing_id: u32,
        /// The number of transfers that the sender may send.
        outgoing_window: u32,
        /// The link that the remaining fields describe.
        handle: Option<u32>,
        /// The last known delivery count of the link's sender.
        delivery_count: Option<u32>,
        /// The number of messages that the receiver accepts after that count.
        link_credit: Option<u32>,
        /// The number of messages that wait for credit.
        available: Option<u32>,
        /// Whether the link's sender must use up the credit at once.
        drain: bool,
        /// Whether the peer must answer with its state.
        echo: bool,
        /// Facts about the link, with symbols as keys.
        properties: Map<'a>,
    }

    /// Carries a message or a part of it. [`Delivery`](crate::Delivery) is the faster encoder.
    Transfer<'a> = 0x14 {
        /// The link.
        handle: u32,
        /// The delivery's number in the session; mandatory in its first transfer.
        delivery_id: Option<u32>,
        /// The delivery's name on the link; mandatory in its first transfer.
        delivery_tag: Option<&'a [u8]>,
        /// 0 for an ordinary message.
        message_format: Option<u32>,
        /// Whether the sender has settled; `None` keeps the value of an earlier transfer.
        settled: Option<bool>,
        /// Whether further transfers belong to the delivery.
        more: bool,
        /// Overrides the link's mode.
        rcv_settle_mode: Option<ReceiverSettleMode>,
        /// The delivery's state at the sender.
        state: Option<DeliveryState<'a>>,
        /// Whether the delivery is resumed on a recovered link.
        resume: bool,
        /// Whether the delivery is to be discarded.
        aborted: bool,
        /// Whether the answer may be delayed.
        batchable: bool,
    }

    /// Reports the state of a range of deliveries.
    Disposition<'a> = 0x15 {
        /// The role that the frame's sender has in these deliveries.
        role: Role,
        /// The first delivery id.
        first: u32,
        /// The last delivery id; `None` means `first`.
        last: Option<u32>,
        /// Whether the frame's sender has settled them.
        settled: bool,
        /// Their state.
        state: Option<DeliveryState<'a>>,
        /// Whether the answer may be delayed.
        batchable: bool,
    }

    /// Detaches a link.
    Detach<'a> = 0x16 {
        /// The link.
        handle: u32,
        /// Whether the link is closed, not suspended.
        closed: bool,
        /// The reason.
        error: Option<Error<'a>>,
    }

    /// Ends a session.
    End<'a> = 0x17 {
        /// The reason.
        error: Option<Error<'a>>,
    }

    /// Closes a connection.
    Close<'a> = 0x18 {
        /// The reason.
        error: Option<Error<'a>>,
    }
}

macro_rules! frames {
    ($($name:ident),*) => {$(
        impl $name<'_> {
            /// Appends a frame. The caller checks its size against the peer's limit.
            #[inline]
            pub fn put(&self, out: &mut impl Buffer, channel: u16) {
                put_frame(out, FrameKind::Amqp, channel, &[], |out| self.write(out));
            }
        }
    )*};
}

frames!(Open, Begin, Attach, Flow, Disposition, Detach, End, Close);

impl Transfer<'_> {
    /// Appends one frame with all of `payload`.
    pub fn put(&self, out: &mut impl Buffer, channel: u16, payload: &[u8]) {
        put_frame(out, FrameKind::Amqp, channel, payload, |out| self.write(out));
    }
}

/// An end of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// It sends messages.
    #[default]
    Sender,
    /// It receives messages.
    Receiver,
}

/// When a link's sender settles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SenderSettleMode {
    /// After the receiver's outcome.
    Unsettled = 0,
    /// Before it sends.
    Settled = 1,
    /// Either, per message.
    Mixed = 2,
}

/// When a link's receiver settles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceiverSettleMode {
    /// With its outcome.
    First = 0,
    /// After the sender has settled.
    Second = 1,
}

impl Field<'_> for Role {
    #[inline]
    fn take(input: &mut &[u8]) -> Result<Self> {
        Ok(if bool::take(input)? { Self::Receiver } else { Self::Sender })
    }

    #[inline]
    fn write<B: Buffer>(&self, out: &mut Writer<'_, B>) {
        out.bool(*self == Self::Receiver);
    }
}

impl Field<'_> for SenderSettleMode {
    fn take(input: &mut &[u8]) -> Result<Self> {
        let modes = [Self::Unsettled, Self::Settled, Self::Mixed];
        modes.get(usize::from(u8::take(input)?)).copied().ok_or(DecodeError::UnexpectedType)
    }

    fn write<B: Buffer>(&self, out: &mut Writer<'_, B>) {
        out.ubyte(*self as u8);
    }
}

impl Field<'_> for ReceiverSettleMode {
    fn take(input: &mut &[u8]) -> Result<Self> {
        let modes = [Self::First, Self::Second];
        modes.get(usize::from(u8::take(input)?)).copied().ok_or(DecodeError::UnexpectedType)
    }

    fn write<B: Buffer>(&self, out: &mut Writer<'_, B>) {
        out.ubyte(*self as u8);
    }
}
