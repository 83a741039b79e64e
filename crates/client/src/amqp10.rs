//! An AMQP 1.0 client without IO: one connection with one session and its links. Hot path.
//!
//! The caller owns the socket and both buffers. It passes what it has read to [`Session::receive`],
//! writes whatever the methods append to `out`, and calls [`Session::tick`] for the idle timeouts.
//! A session holds at most one incomplete message per receiving link, and nothing per delivery.

// spec: 2.4 connections, 2.5 sessions, 2.6 links

mod error;
mod link;
mod login;
mod window;

use std::ops::Range;

use bytes::BytesMut;
use leveret_amqp10::{
    Attach, Begin, Close, Delivery, DeliveryState, Detach, Disposition, End, Flow, Frame,
    FrameKind, Open, Performative, Role, Transfer, put_heartbeat,
};

pub use self::error::{Error, Scope};
use self::link::Link;
pub use self::link::LinkOptions;
use self::login::Login;
pub use self::login::{Credentials, Settings};
use self::window::Windows;
use crate::ReadBuffer;

/// The only session's channel.
const CHANNEL: u16 = 0;

/// The size of the frames that are sent to a peer which would accept larger ones.
const SENT_FRAME_BYTES_MAX: u32 = 256 << 10;

/// The shortest time between two ticks, whatever a peer asks for.
const TICK_INTERVAL_MS_MIN: u32 = 25;

/// The number of heartbeats within the peer's timeout.
const BEATS_PER_TIMEOUT: u32 = 3;

/// A link of a session. Links are numbered from 0 in the order of [`Session::attach`].
pub type LinkIndex = usize;

/// Something that the peer has done.
#[derive(Clone, Debug, PartialEq)]
pub enum Event<'a> {
    /// The peer has accepted a link.
    Attached(LinkIndex),
    /// A whole message has arrived.
    Message {
        /// The receiving link.
        link: LinkIndex,
        /// The delivery's number in the session. Tags increase from 1 and may have gaps.
        tag: u64,
        /// Whether the peer expects no outcome.
        is_settled: bool,
        /// The encoded message, which has not been validated.
        payload: &'a [u8],
    },
    /// Sent messages have an outcome. A peer may repeat it.
    Outcome {
        /// The messages, which are numbered from 1 across all links.
        sequences: Range<u64>,
        /// `Released` also stands for a settlement without an outcome.
        state: DeliveryState<'a>,
    },
}

/// The stages of a connection, in order.
#[derive(Debug)]
enum Phase {
    LoggingIn(Login),
    Opening,
    Open,
    Ending,
    Closing,
    Closed,
}

/// A connection and its session.
#[derive(Debug)]
pub struct Session {
    phase: Phase,
    received_frame_bytes_max: u32,
    sent_frame_bytes_max: u32,
    message_bytes_max: usize,
    idle: Idle,
    windows: Windows,
    links: Vec<Link>,
    n_sent: u64,
    /// The delivery id and the tag of the last delivery that has begun to arrive.
    last_received: Option<(u32, u64)>,
}

impl Session {
    /// Starts the login. Links can be attached once [`Self::is_open`] holds.
    pub fn start(settings: &Settings<'_>, out: &mut BytesMut) -> Self {
        Self::start_with(settings, None, out)
    }

    /// Like [`Self::start`], and names a capability in the properties of `open`, as a client of
    /// AMQP 0-9-1 does in its client properties.
    #[doc(hidden)]
    pub fn start_with(
        settings: &Settings<'_>,
        capability: Option<&str>,
        out: &mut BytesMut,
    ) -> Self {
        Self {
            phase: Phase::LoggingIn(Login::start(settings, capability, out)),
            received_frame_bytes_max: settings.frame_bytes_max,
            sent_frame_bytes_max: 0,
            message_bytes_max: settings.message_bytes_max,
            idle: Idle::new(settings.idle_timeout_ms),
            windows: Windows::default(),
            links: Vec::new(),
            n_sent: 0,
            last_received: None,
        }
    }

    /// Returns whether the peer has begun the session, and neither side has ended it.
    #[must_use]
    pub fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    /// Returns whether the peer has closed the connection or answered [`Self::close`].
    #[must_use]
    pub fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed)
    }

    /// Consumes all whole frames of `input`. Returns whether there was more than heartbeats.
    ///
    /// # Errors
    /// Fails if `handle` does, the peer breaks the protocol, or it ends the connection, the session
    /// or a link. The session can then still be settled and closed, as far as it is open.
    pub fn receive<E: From<Error>>(
        &mut self,
        input: &mut ReadBuffer,
        out: &mut BytesMut,
        mut handle: impl FnMut(Event<'_>) -> Result<(), E>,
    ) -> Result<bool, E> {
        if let Phase::LoggingIn(login) = &mut self.phase {
            if !login.receive(input, out)? {
                return Ok(false);
            }
            self.phase = Phase::Opening;
        }
        let mut has_read = false;
        while !self.is_closed()
            && let Some((frame, n_bytes)) =
                Frame::split(input.unread(), self.received_frame_bytes_max).map_err(Error::from)?
        {
            has_read |= !frame.body.is_empty();
            let handled = match self.on_frame(frame, out) {
                Ok(event) => event.map_or(Ok(()), &mut handle),
                Err(error) => Err(error.into()),
            };
            input.consume(n_bytes);
            handled?;
        }
        self.links.iter_mut().for_each(Link::release_buffer);
        Ok(has_read)
    }

    /// Returns the longest time between two calls of [`Self::tick`], if they are needed.
    #[must_use]
    pub fn tick_interval_ms(&self) -> Option<u32> {
        self.idle.interval_ms()
    }

    /// Sends a heartbeat if one is due. `has_heard` says that bytes have arrived since the last
    /// call, or that the caller has not tried to read any.
    ///
    /// # Errors
    /// Fails if the peer has been silent for twice [`Settings::idle_timeout_ms`].
    pub fn tick(
        &mut self,
        elapsed_ms: u32,
        has_heard: bool,
        out: &mut BytesMut,
    ) -> Result<(), Error> {
        self.idle.tick(elapsed_ms, has_heard, out)
    }

    /// Requests a link. [`Event::Attached`] or an error follows.
    ///
    /// # Errors
    /// Fails if the request exceeds the peer's frame size.
    pub fn attach(
        &mut self,
        options: &LinkOptions<'_>,
        out: &mut BytesMut,
    ) -> Result<LinkIndex, Error> {
        let index = self.links.len();
        let start = out.len();
        options.attach(index as u32, self.message_bytes_max).put(out, CHANNEL);
        if out.len() - start > self.sent_frame_bytes_max as usize {
            out.truncate(start);
            return Err(Error::AttachTooLarge(self.sent_frame_bytes_max));
        }
        self.links.push(Link::new(options));
        Ok(index)
    }

    /// Returns whether the session's window and the link's credit allow [`Self::send_frame`].
    #[inline]
    #[must_use]
    pub fn can_send(&self, link: LinkIndex) -> bool {
        self.has_window() && self.links[link].can_send()
    }

    /// Returns whether the peer accepts transfers on the session. A broker's alarm ends that.
    #[inline]
    #[must_use]
    pub fn has_window(&self) -> bool {
        self.is_open() && self.windows.can_send()
    }

    /// Appends the next frame of a message, which is given in parts. Returns whether it was the
    /// last. Until then, the caller passes the same message and uses no other link.
    ///
    /// # Panics
    /// [`Self::can_send`] does not hold.
    #[inline]
    pub fn send_frame(&mut self, link: LinkIndex, parts: &[&[u8]], out: &mut BytesMut) -> bool {
        let bytes_max = self.sent_frame_bytes_max;
        self.transfer(link, out, |delivery, offset, out| {
            delivery.put_frame(out, parts, offset, bytes_max)
        })
    }

    /// Like [`Self::send_frame`], for a message of `total` bytes of which `put` appends a range.
    #[doc(hidden)]
    pub fn send_frame_with(
        &mut self,
        link: LinkIndex,
        total: usize,
        out: &mut BytesMut,
        put: impl FnOnce(Range<usize>, &mut BytesMut),
    ) -> bool {
        let bytes_max = self.sent_frame_bytes_max;
        self.transfer(link, out, |delivery, offset, out| {
            let end = offset + delivery.put_head(out, total - offset, bytes_max);
            put(offset..end, out);
            (end < total).then_some(end)
        })
    }

    /// Counts a frame. `put` appends it from an offset on, and returns the offset of the next.
    #[inline]
    fn transfer(
        &mut self,
        link: LinkIndex,
        out: &mut BytesMut,
        put: impl FnOnce(Delivery<'_>, usize, &mut BytesMut) -> Option<usize>,
    ) -> bool {
        assert!(self.can_send(link), "the caller waits for credit");
        let handle = link as u32;
        let link = &mut self.links[link];
        let offset = link.sent_bytes.unwrap_or_else(|| {
            link.count_delivery();
            self.n_sent += 1;
            0
        });
        let id = (self.n_sent - 1) as u32;
        let tag = &id.to_be_bytes();
        let settled = link.is_presettled;
        let delivery = Delivery { channel: CHANNEL, handle, id, tag, message_format: 0, settled };
        link.sent_bytes = put(delivery, offset, out);
        self.windows.count_sent(out);
        link.sent_bytes.is_none()
    }

    /// Returns whether the peer has attached a link to a stream of leveret or RabbitMQ.
    #[must_use]
    pub fn is_stream(&self, link: LinkIndex) -> bool {
        self.links.get(link).is_some_and(|link| link.is_stream)
    }

    /// Returns the number of further messages that a link may carry.
    #[must_use]
    pub fn credit(&self, link: LinkIndex) -> u32 {
        self.links[link].credit
    }

    /// Lets the peer send `credit` messages after those that have begun to arrive on an attached
    /// link. Messages that are under way still arrive after the credit is lowered.
    pub fn set_credit(&mut self, link: LinkIndex, credit: u32, out: &mut BytesMut) {
        self.links[link].credit = credit;
        if self.is_open() && self.links[link].is_attached() {
            self.links[link].flow(link as u32, self.windows.flow()).put(out, CHANNEL);
        }
    }

    /// Returns whether a message has partly arrived on a link.
    #[must_use]
    pub fn is_receiving(&self, link: LinkIndex) -> bool {
        self.links[link].arriving().is_some()
    }

    /// Returns the tag of the message that has partly arrived on a link, and its bytes so far.
    #[doc(hidden)]
    #[must_use]
    pub fn partial_message(&self, link: LinkIndex) -> Option<(u64, &[u8])> {
        let link = self.links.get(link)?;
        Some((link.arriving()?, link.arrived()))
    }

    /// Frees those bytes, which the caller has copied. The message's event has only the later ones.
    #[doc(hidden)]
    pub fn release_partial_message(&mut self, link: LinkIndex) {
        self.links[link].release_arrived();
    }

    /// Settles received messages by their tags.
    pub fn settle(&self, tags: Range<u64>, state: DeliveryState<'_>, out: &mut BytesMut) {
        if !self.is_open() || tags.is_empty() {
            return;
        }
        let Some((id, tag)) = self.last_received else { return };
        assert!(tags.end <= tag + 1, "only received messages are settled");
        let [first, last] = [tags.start, tags.end - 1].map(|it| id.wrapping_sub((tag - it) as u32));
        let role = Role::Receiver;
        let last = Some(last);
        let state = Some(state);
        Disposition { role, first, last, settled: true, state, batchable: false }.put(out, CHANNEL);
    }

    /// Detaches the links and ends the session, and closes the connection once the peer has
    /// answered. By then it has processed all earlier frames.
    pub fn close(&mut self, out: &mut BytesMut) {
        if !self.is_open() {
            return;
        }
        for (handle, _) in (0..).zip(&self.links).filter(|(_, link)| !link.is_detached) {
            Detach { handle, closed: true, error: None }.put(out, CHANNEL);
        }
        End::default().put(out, CHANNEL);
        self.phase = Phase::Ending;
    }

    #[inline]
    fn on_frame<'a>(
        &'a mut self,
        frame: Frame<'a>,
        out: &mut BytesMut,
    ) -> Result<Option<Event<'a>>, Error> {
        if frame.body.is_empty() {
            return Ok(None);
        }
        if frame.kind != FrameKind::Amqp {
            return Err(Error::Violation("a SASL frame after the login"));
        }
        match Transfer::decode_plain(frame.body) {
            Some((transfer, payload)) if self.is_open() => {
                self.on_transfer(&transfer, payload, out)
            }
            _ => self.on_performative(frame.body, out),
        }
    }

    #[inline(never)]
    fn on_performative<'a>(
        &'a mut self,
        body: &'a [u8],
        out: &mut BytesMut,
    ) -> Result<Option<Event<'a>>, Error> {
        let (performative, payload) = Performative::decode(body)?;
        match (performative, &self.phase) {
            (Performative::Transfer(it), Phase::Open) => {
                return self.on_transfer(&it, payload, out);
            }
            (Performative::Close(close), _) => self.on_close(&close, out)?,
            (Performative::End(end), _) => self.on_end(&end, out)?,
            (_, Phase::Ending | Phase::Closing) => {}
            (Performative::Open(open), Phase::Opening) => self.on_open(&open),
            (Performative::Begin(begin), Phase::Opening) => self.on_begin(&begin)?,
            (Performative::Attach(attach), Phase::Open) => return self.on_attach(&attach),
            (Performative::Flow(flow), Phase::Open) => self.on_flow(&flow, out)?,
            (Performative::Disposition(it), Phase::Open) => return Ok(self.on_outcome(it, out)),
            (Performative::Detach(detach), Phase::Open) => self.on_detach(&detach, out)?,
            _ => return Err(Error::Violation("a performative is out of order")),
        }
        Ok(None)
    }

    fn on_open(&mut self, open: &Open<'_>) {
        let least = leveret_amqp10::FRAME_BYTES_MIN;
        self.sent_frame_bytes_max = open.max_frame_size.clamp(least, SENT_FRAME_BYTES_MAX);
        self.idle.set_peer_timeout(open.idle_time_out);
    }

    fn on_begin(&mut self, begin: &Begin<'_>) -> Result<(), Error> {
        if self.sent_frame_bytes_max == 0 {
            return Err(Error::Violation("begin precedes open"));
        }
        self.windows.on_begin(begin);
        self.phase = Phase::Open;
        Ok(())
    }

    fn on_attach(&mut self, attach: &Attach<'_>) -> Result<Option<Event<'static>>, Error> {
        let found = self.links.iter().position(|link| link.is_answered_by(attach));
        let index = found.ok_or(Error::Violation("an attach that answers no request"))?;
        self.links[index].on_attach(attach);
        Ok(self.links[index].is_attached().then_some(Event::Attached(index)))
    }

    fn on_flow(&mut self, flow: &Flow<'_>, out: &mut BytesMut) -> Result<(), Error> {
        self.windows.on_flow(flow);
        let Some(handle) = flow.handle else {
            if flow.echo {
                self.windows.flow().put(out, CHANNEL);
            }
            return Ok(());
        };
        let index = self.find(handle)?;
        let is_drained = self.links[index].on_flow(flow);
        if is_drained || flow.echo {
            let state = self.links[index].flow(index as u32, self.windows.flow());
            Flow { drain: is_drained, ..state }.put(out, CHANNEL);
        }
        Ok(())
    }

    #[inline]
    fn on_transfer<'a>(
        &'a mut self,
        transfer: &Transfer<'_>,
        payload: &'a [u8],
        out: &mut BytesMut,
    ) -> Result<Option<Event<'a>>, Error> {
        self.windows.count_received(out);
        let index = self.find(transfer.handle)?;
        let tag = match self.links[index].arriving() {
            Some(tag) => tag,
            None => self.next_tag(transfer)?,
        };
        let whole =
            self.links[index].on_transfer(transfer, tag, payload, self.message_bytes_max)?;
        Ok(whole.map(|(is_settled, payload)| Event::Message {
            link: index,
            tag,
            is_settled,
            payload,
        }))
    }

    /// Widens the id of a new delivery, so that it does not wrap.
    #[inline]
    fn next_tag(&mut self, transfer: &Transfer<'_>) -> Result<u64, Error> {
        let id = transfer.delivery_id.ok_or(Error::Violation("a delivery has no id"))?;
        let (last_id, last_tag) = self.last_received.unwrap_or_else(|| (id.wrapping_sub(1), 0));
        let step = u64::try_from(distance(last_id, id)).ok().filter(|step| *step > 0);
        let tag = last_tag + step.ok_or(Error::Violation("delivery ids do not increase"))?;
        self.last_received = Some((id, tag));
        Ok(tag)
    }

    fn on_outcome<'a>(&self, of: Disposition<'a>, out: &mut BytesMut) -> Option<Event<'a>> {
        use DeliveryState::{Accepted, Modified, Rejected, Released};
        let state = match of.state {
            _ if of.role == Role::Sender => return None,
            Some(state @ (Accepted | Released | Rejected(_) | Modified(_))) => state,
            _ if of.settled => Released,
            _ => return None,
        };
        if !of.settled {
            Disposition { role: Role::Sender, settled: true, state: None, ..of }.put(out, CHANNEL);
        }
        let next = self.n_sent + 1;
        let sequence = |id| next.saturating_add_signed(distance(self.n_sent as u32, id).into());
        let first = sequence(of.first);
        let last = sequence(of.last.unwrap_or(of.first));
        let sequences = first.max(1)..next.min(last + 1);
        (!sequences.is_empty()).then_some(Event::Outcome { sequences, state })
    }

    fn on_detach(&mut self, detach: &Detach<'_>, out: &mut BytesMut) -> Result<(), Error> {
        let index = self.find(detach.handle)?;
        self.links[index].on_detach();
        Detach { handle: index as u32, closed: detach.closed, error: None }.put(out, CHANNEL);
        Err(Error::ended(Scope::Link, detach.error))
    }

    fn on_end(&mut self, end: &End<'_>, out: &mut BytesMut) -> Result<(), Error> {
        let is_answer = matches!(self.phase, Phase::Ending);
        if !is_answer {
            End::default().put(out, CHANNEL);
        }
        Close::default().put(out, CHANNEL);
        self.phase = Phase::Closing;
        if is_answer { Ok(()) } else { Err(Error::ended(Scope::Session, end.error)) }
    }

    fn on_close(&mut self, close: &Close<'_>, out: &mut BytesMut) -> Result<(), Error> {
        if matches!(std::mem::replace(&mut self.phase, Phase::Closed), Phase::Closing) {
            return Ok(());
        }
        Close::default().put(out, CHANNEL);
        Err(Error::ended(Scope::Connection, close.error))
    }

    /// Returns the link that the peer calls `handle`. Brokers usually repeat the client's number.
    #[inline]
    fn find(&self, handle: u32) -> Result<LinkIndex, Error> {
        let has_handle = |link: &Link| link.peer_handle == Some(handle);
        if self.links.get(handle as usize).is_some_and(has_handle) {
            return Ok(handle as usize);
        }
        self.links.iter().position(has_handle).ok_or(Error::Violation("an unknown link handle"))
    }
}

/// Returns `to - from` in serial number arithmetic.
#[inline]
fn distance(from: u32, to: u32) -> i32 {
    to.wrapping_sub(from).cast_signed()
}

/// Returns how much of `allowance`, which the peer has counted from `base`, is left at `count`.
#[inline]
fn left_of(allowance: u32, base: u32, count: u32) -> u32 {
    allowance.saturating_sub(distance(base, count).max(0).cast_unsigned())
}

/// The idle timeouts of both peers.
// spec: 2.4.5 idle timeout of a connection
#[derive(Debug)]
struct Idle {
    /// The announced timeout. The real one is twice as long, as the specification advises.
    timeout_ms: Option<u32>,
    beat_interval_ms: Option<u32>,
    silent_ms: u32,
    since_beat_ms: u32,
}

impl Idle {
    fn new(timeout_ms: Option<u32>) -> Self {
        Self { timeout_ms, beat_interval_ms: None, silent_ms: 0, since_beat_ms: 0 }
    }

    fn set_peer_timeout(&mut self, timeout_ms: Option<u32>) {
        self.beat_interval_ms = timeout_ms.filter(|ms| *ms > 0).map(|ms| ms / BEATS_PER_TIMEOUT);
    }

    fn interval_ms(&self) -> Option<u32> {
        let shortest = self.timeout_ms.into_iter().chain(self.beat_interval_ms).min()?;
        Some((shortest / 2).max(TICK_INTERVAL_MS_MIN))
    }

    fn tick(&mut self, elapsed_ms: u32, has_heard: bool, out: &mut BytesMut) -> Result<(), Error> {
        self.silent_ms = if has_heard { 0 } else { self.silent_ms.saturating_add(elapsed_ms) };
        if self.timeout_ms.is_some_and(|ms| self.silent_ms >= ms.saturating_mul(2)) {
            return Err(Error::Silent(self.silent_ms));
        }
        self.since_beat_ms = self.since_beat_ms.saturating_add(elapsed_ms);
        if self.beat_interval_ms.is_some_and(|ms| self.since_beat_ms >= ms) && out.is_empty() {
            self.since_beat_ms = 0;
            put_heartbeat(out);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
