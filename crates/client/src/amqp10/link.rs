//! One link: its credit, and the message that is partly sent or received. Hot path.

// spec: 2.6.7 flow control, 2.6.14 transferring large messages

use leveret_amqp10::{
    AnyTarget, Attach, DeliveryState, Flow, Map, Role, SenderSettleMode, Source, Target, Transfer,
};

use super::{Error, distance, left_of};

/// The durability of a terminus. With it, a broker that creates the node makes that durable.
const UNSETTLED_STATE: u32 = 2;

/// The capacity that the buffer for a message of many frames keeps between messages.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// The settings of a link.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkOptions<'a> {
    /// The name, which must be unique in the session.
    pub name: &'a str,
    /// The client's role.
    pub role: Role,
    /// The address of the peer's node.
    pub address: &'a str,
    /// Whether messages have no outcomes.
    pub is_presettled: bool,
    /// The filters of a receiving link.
    pub filter: Map<'a>,
    /// The link's properties.
    pub properties: Map<'a>,
}

impl<'a> LinkOptions<'a> {
    pub(super) fn attach(&self, handle: u32, message_bytes_max: usize) -> Attach<'a> {
        let mut source = Source::default();
        let mut target = Target::default();
        let is_sender = self.role == Role::Sender;
        if is_sender {
            (target.address, target.durable) = (Some(self.address), UNSETTLED_STATE);
        } else {
            (source.address, source.durable) = (Some(self.address), UNSETTLED_STATE);
            (source.filter, source.default_outcome) = (self.filter, Some(DeliveryState::Released));
        }
        Attach {
            name: self.name,
            handle,
            role: self.role,
            snd_settle_mode: if self.is_presettled {
                SenderSettleMode::Settled
            } else {
                SenderSettleMode::Unsettled
            },
            source: Some(source),
            target: Some(AnyTarget::Node(target)),
            initial_delivery_count: is_sender.then_some(0),
            max_message_size: (!is_sender).then_some(message_bytes_max as u64),
            properties: self.properties,
            ..Attach::default()
        }
    }
}

#[derive(Debug)]
pub(super) struct Link {
    name: Box<str>,
    role: Role,
    pub(super) is_presettled: bool,
    pub(super) peer_handle: Option<u32>,
    /// Whether the peer has answered with a terminus. Otherwise its detach follows.
    is_accepted: bool,
    pub(super) is_detached: bool,
    pub(super) is_stream: bool,
    delivery_count: u32,
    pub(super) credit: u32,
    /// The bytes sent of an incomplete message.
    pub(super) sent_bytes: Option<usize>,
    /// The tag of an incomplete message, and whether it is settled.
    arriving: Option<(u64, bool)>,
    received: Vec<u8>,
    /// The size of the part of that message before `received`.
    released_bytes: usize,
}

impl Link {
    pub(super) fn new(options: &LinkOptions<'_>) -> Self {
        Self {
            name: options.name.into(),
            role: options.role,
            is_presettled: options.is_presettled,
            peer_handle: None,
            is_accepted: false,
            is_detached: false,
            is_stream: false,
            delivery_count: 0,
            credit: 0,
            sent_bytes: None,
            arriving: None,
            received: Vec::new(),
            released_bytes: 0,
        }
    }

    pub(super) fn is_answered_by(&self, attach: &Attach<'_>) -> bool {
        let is_waiting = self.peer_handle.is_none() && !self.is_detached;
        is_waiting && *self.name == *attach.name && self.role != attach.role
    }

    pub(super) fn on_attach(&mut self, attach: &Attach<'_>) {
        self.peer_handle = Some(attach.handle);
        if self.role == Role::Sender {
            self.is_accepted = attach.target.is_some();
        } else {
            self.is_accepted = attach.source.is_some();
            // rabbitmq: only a stream offers filters; other brokers also copy from their topics
            self.is_stream = attach.source.is_some_and(|it| it.distribution_mode == Some("copy"))
                && attach.offered_capabilities.contains("AMQP_FILTEX_PROP_V1_0");
            self.delivery_count = attach.initial_delivery_count.unwrap_or(0);
        }
    }

    pub(super) fn on_detach(&mut self) {
        (self.peer_handle, self.is_accepted, self.is_detached) = (None, false, true);
    }

    #[inline]
    pub(super) fn is_attached(&self) -> bool {
        self.is_accepted
    }

    #[inline]
    pub(super) fn can_send(&self) -> bool {
        self.is_accepted && (self.credit > 0 || self.sent_bytes.is_some())
    }

    #[inline]
    pub(super) fn count_delivery(&mut self) {
        self.delivery_count = self.delivery_count.wrapping_add(1);
        self.credit = self.credit.saturating_sub(1);
    }

    /// Applies the peer's flow. Returns whether it has drained a sender, which must then answer.
    pub(super) fn on_flow(&mut self, flow: &Flow<'_>) -> bool {
        if self.role == Role::Receiver {
            // A sender advances its count without transfers when it gives up credit.
            let count = flow.delivery_count.filter(|it| distance(self.delivery_count, *it) > 0);
            if let Some(count) = count {
                self.credit = left_of(self.credit, self.delivery_count, count);
                self.delivery_count = count;
            }
            return false;
        }
        if let Some(credit) = flow.link_credit {
            self.credit = left_of(credit, flow.delivery_count.unwrap_or(0), self.delivery_count);
        }
        if flow.drain {
            self.delivery_count = self.delivery_count.wrapping_add(self.credit);
            self.credit = 0;
        }
        flow.drain
    }

    /// Adds the link's state to that of the session.
    pub(super) fn flow(&self, handle: u32, session: Flow<'static>) -> Flow<'static> {
        Flow {
            handle: Some(handle),
            delivery_count: Some(self.delivery_count),
            link_credit: Some(self.credit),
            ..session
        }
    }

    /// Returns the tag of the message that has partly arrived.
    #[inline]
    pub(super) fn arriving(&self) -> Option<u64> {
        self.arriving.map(|(tag, _)| tag)
    }

    /// Returns the bytes that have arrived of that message.
    pub(super) fn arrived(&self) -> &[u8] {
        &self.received
    }

    /// Frees those bytes. They still count towards the size of the message.
    pub(super) fn release_arrived(&mut self) {
        self.released_bytes += std::mem::take(&mut self.received).len();
    }

    /// Adds a frame to the message `tag`. After the last, returns whether that is settled, and all
    /// its bytes.
    #[inline]
    pub(super) fn on_transfer<'a>(
        &'a mut self,
        transfer: &Transfer<'_>,
        tag: u64,
        payload: &'a [u8],
        bytes_max: usize,
    ) -> Result<Option<(bool, &'a [u8])>, Error> {
        if self.role == Role::Sender {
            return Err(Error::Violation("a transfer on a sending link"));
        }
        let earlier = self.arriving.take();
        if earlier.is_none() {
            self.count_delivery();
            self.received.clear();
            self.released_bytes = 0;
        }
        if transfer.aborted {
            return Ok(None);
        }
        if let Some(format @ 1..) = transfer.message_format {
            return Err(Error::UnknownFormat(format));
        }
        if self.released_bytes + self.received.len() + payload.len() > bytes_max {
            return Err(Error::MessageTooLarge(bytes_max));
        }
        let is_settled = transfer.settled == Some(true) || earlier.is_some_and(|(_, it)| it);
        if earlier.is_none() && !transfer.more {
            return Ok(Some((is_settled, payload)));
        }
        self.received.extend_from_slice(payload);
        self.arriving = transfer.more.then_some((tag, is_settled));
        Ok((!transfer.more).then_some((is_settled, &self.received)))
    }

    /// Frees the buffer that a large message has grown.
    pub(super) fn release_buffer(&mut self) {
        if self.arriving.is_none() && self.received.capacity() > KEPT_BYTES_MAX {
            self.received = Vec::new();
        }
    }
}
