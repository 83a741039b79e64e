//! Writes a link's messages as transfer frames, and holds those that have to wait.
//!
//! This is on the hot path. A message that has credit and fits the session window is written at
//! once, without an allocation.
//!
//! *Invariant:* a delivery has an id, and has used credit, exactly if its first frame is written.

use std::collections::VecDeque;
use std::io;

use leveret_amqp10::{Cut, Delivery, Interleaved, Stored};
use leveret_amqp10_records::stored_form;
use leveret_frontend::{Output, Withheld, reuse};
use leveret_model::{BODY_BY_REFERENCE, Body, Record};

use super::Identity;
use crate::channel::{Channel, Sent};
use crate::dialect::TagBuffer;
use crate::dialect::service_bus::locks::LockToken;
use crate::shared::Terms;

#[derive(Debug)]
pub(super) struct Sender {
    pub(super) handle: u32,
    /// The token to which each delivery adds its tag, if the link has locks.
    pub(super) base_token: LockToken,
    pub(super) is_settled: bool,
    /// The client's maximum message size.
    pub(super) bytes_max: Option<u64>,
    pub(super) delivery_count: u32,
    pub(super) credit: u32,
    /// The size of the message that has exceeded `bytes_max`. Nothing is sent after it.
    pub(super) oversize: Option<usize>,
    /// Why a held message cannot be read back from its file.
    pub(super) read_error: Option<io::Error>,
    /// The subscriber's tag of the last pre-settled message that is completely written.
    pub(super) last_settled: Option<u64>,
    /// Whether [`Self::send`] holds even the messages that it could send.
    pub(super) holds_all: bool,
    /// The messages that have no frame on the wire.
    held: VecDeque<Held>,
    /// The message that has some.
    unfinished: Option<Box<(Held, Progress)>>,
    held_bytes: usize,
}

/// The parts of a session and its connection that sending needs.
pub(crate) struct Wire<'a> {
    pub(crate) channel: &'a mut Channel,
    pub(crate) terms: &'a Terms,
    pub(crate) out: &'a mut Output,
}

/// An encoded message.
#[derive(Clone, Copy)]
pub(super) struct Parts<'a> {
    /// The subscriber's tag, if the queue waits for a settlement.
    tag: Option<u64>,
    prefix: &'a [u8],
    body: Body<'a>,
    /// See [`Interleaved::cuts`].
    cuts: &'a [Cut],
    suffix: &'a [u8],
}

/// An encoded message that waits for credit or for the session window.
#[derive(Debug)]
pub(crate) struct Held {
    tag: Option<u64>,
    len: usize,
    /// Its unsent bytes are the first of these once the messages before it are sent.
    bytes: Withheld,
    /// Whether the next message may share `bytes`, because no dropped one is at their end.
    takes_next: bool,
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    delivery_id: u32,
    delivery_count: u32,
    offset: usize,
}

/// Returns the parts of a record, with the properties that its consumer sees.
#[inline]
pub(crate) fn stored<'a>(record: &Record<'a>, properties: &'a [u8]) -> Stored<'a> {
    Stored {
        exchange: record.exchange(),
        routing_key: record.routing_key(),
        ..stored_form(properties, record.body().bytes(), record.sections())
    }
}

impl<'a> Parts<'a> {
    /// Refers to the record's body if the payload has all of it.
    #[inline]
    pub(super) fn of_record(
        tag: Option<u64>,
        payload: Interleaved<'a>,
        record: &Record<'a>,
    ) -> Self {
        let Interleaved { prefix, body, cuts, suffix } = payload;
        let body = if body.len() == record.body_len() { record.body() } else { Body::Inline(body) };
        Self { tag, prefix, body, cuts, suffix }
    }

    pub(super) fn of_bytes(message: &'a [u8]) -> Self {
        Self { tag: None, prefix: message, body: Body::Inline(&[]), cuts: &[], suffix: &[] }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.prefix.len() + self.body.len() + self.suffix.len()
    }

    /// Appends `len` bytes from `offset` on.
    #[inline]
    fn put(&self, offset: usize, len: usize, out: &mut Output) {
        if let (Body::Inline(body), [], []) = (self.body, self.cuts, self.suffix)
            && len == self.len()
        {
            let buffer = out.buf();
            buffer.extend_from_slice(self.prefix);
            return buffer.extend_from_slice(body);
        }
        let within = |start: usize, n: usize| {
            offset.saturating_sub(start).min(n)..(offset + len).saturating_sub(start).min(n)
        };
        let n_passed = self.cuts.partition_point(|cut| cut.prefix + cut.body <= offset);
        let mut from = self.cuts[..n_passed].last().copied().unwrap_or_default();
        let last = Cut { prefix: self.prefix.len(), body: self.body.len() };
        for to in self.cuts[n_passed..].iter().copied().chain([last]) {
            let head = &self.prefix[from.prefix..to.prefix];
            out.buf().extend_from_slice(&head[within(from.prefix + from.body, head.len())]);
            let part = within(to.prefix + from.body, to.body - from.body);
            let part = from.body + part.start..from.body + part.end;
            match self.body {
                Body::Shared(body) if part.len() >= BODY_BY_REFERENCE => out.push_part(body, part),
                body => out.buf().extend_from_slice(&body.bytes()[part]),
            }
            if to.prefix + to.body >= offset + len {
                break;
            }
            from = to;
        }
        if !self.suffix.is_empty() {
            let start = self.prefix.len() + self.body.len();
            out.buf().extend_from_slice(&self.suffix[within(start, self.suffix.len())]);
        }
    }
}

impl Held {
    /// Holds a message from `offset` on, in `bytes`.
    fn new(message: &Parts<'_>, offset: usize, bytes: Withheld) -> Self {
        let len = message.len();
        bytes.append(|out| message.put(offset, len - offset, out));
        Self { tag: message.tag, len, bytes, takes_next: true }
    }

    pub(super) fn of_bytes(message: &[u8], out: &mut Output) -> Self {
        Self::new(&Parts::of_bytes(message), 0, out.withheld_mut().add())
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }
}

impl Sender {
    pub(super) fn new(link: &Identity, is_settled: bool, bytes_max: Option<u64>) -> Self {
        Self {
            handle: link.handle,
            base_token: LockToken::default(),
            is_settled,
            bytes_max: bytes_max.filter(|bytes| *bytes > 0),
            delivery_count: 0,
            credit: 0,
            oversize: None,
            read_error: None,
            last_settled: None,
            holds_all: false,
            held: VecDeque::new(),
            unfinished: None,
            held_bytes: 0,
        }
    }

    /// Returns whether every message is completely written.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.held.is_empty() && self.unfinished.is_none()
    }

    /// Returns whether a message waits for nothing but the session window, or room in the output.
    pub(super) fn waits_for_window(&self) -> bool {
        self.unfinished.is_some() || (!self.held.is_empty() && self.credit > 0)
    }

    /// Returns the credit that no held message will use.
    pub(super) fn free_credit(&self) -> u64 {
        u64::from(self.credit).saturating_sub(self.held.len() as u64)
    }

    /// Returns the number of messages that have no frame on the wire.
    pub(super) fn n_held(&self) -> usize {
        self.held.len()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Sends a message as far as possible, and holds the rest.
    #[inline]
    pub(super) fn send(&mut self, message: Parts<'_>, wire: &mut Wire<'_>) {
        let len = message.len();
        if self.holds_all || !self.is_idle() || !self.can_begin(len, wire.channel) {
            let last = self.held.back().filter(|last| last.takes_next);
            let bytes =
                last.map_or_else(|| wire.out.withheld_mut().add(), |last| last.bytes.clone());
            return self.hold(Held::new(&message, 0, bytes));
        }
        let mut progress = self.begin(message.tag, wire.channel);
        let frame_max = wire.terms.frame_max;
        let put_frame = |delivery: &Delivery<'_>, offset, out: &mut Output| {
            let n = delivery.put_head(out.buf(), len - offset, frame_max);
            message.put(offset, n, out);
            Some(n)
        };
        if !self.put_frames(message.tag, len, &mut progress, wire, put_frame) {
            let rest = Held::new(&message, progress.offset, wire.out.withheld_mut().add());
            self.held_bytes += len;
            self.unfinished = Some(Box::new((rest, progress)));
        }
    }

    /// Adds a message for [`Self::resume`].
    pub(super) fn hold(&mut self, message: Held) {
        self.held_bytes += message.len;
        self.held.push_back(message);
    }

    /// Sends the held messages as far as possible. Skips those whose tag `is_taken_back`.
    pub(super) fn resume(&mut self, is_taken_back: impl Fn(u64) -> bool, wire: &mut Wire<'_>) {
        loop {
            if let Some(mut unfinished) = self.unfinished.take() {
                let (message, progress) = &mut *unfinished;
                if !self.put_held_frames(message, progress, wire) {
                    self.unfinished = Some(unfinished);
                    return;
                }
                self.held_bytes -= message.len;
            }
            let Some(next) = self.held.pop_front() else {
                reuse::release_if_empty(&mut self.held);
                return;
            };
            if next.tag.is_some_and(&is_taken_back) {
                self.held_bytes -= next.len;
                next.bytes.skip(next.len);
            } else if self.can_begin(next.len, wire.channel) && next.bytes.fits(wire.out) {
                let progress = self.begin(next.tag, wire.channel);
                self.unfinished = Some(Box::new((next, progress)));
            } else {
                return self.held.push_front(next);
            }
        }
    }

    /// Drops the held messages beyond the first `n_kept`, and returns their tags.
    pub(super) fn shed(&mut self, n_kept: usize) -> impl Iterator<Item = u64> {
        let from = n_kept.min(self.held.len());
        self.held_bytes -= self.held.range(from..).map(Held::len).sum::<usize>();
        if let Some(last) = from.checked_sub(1) {
            self.held[last].takes_next = false;
        }
        self.held.drain(from..).filter_map(|it| it.tag)
    }

    #[inline]
    fn can_begin(&mut self, n_bytes: usize, channel: &Channel) -> bool {
        if self.credit > 0 && self.bytes_max.is_some_and(|max| n_bytes as u64 > max) {
            self.oversize = Some(n_bytes);
        }
        self.credit > 0 && self.oversize.is_none() && channel.window_for(self.handle) > 0
    }

    #[inline]
    fn begin(&mut self, tag: Option<u64>, channel: &mut Channel) -> Progress {
        let awaited =
            if self.is_settled { None } else { tag.map(|tag| Sent { handle: self.handle, tag }) };
        let delivery_count = self.delivery_count;
        (self.credit, self.delivery_count) = (self.credit - 1, delivery_count.wrapping_add(1));
        Progress { delivery_id: channel.begin_delivery(awaited), delivery_count, offset: 0 }
    }

    fn put_held_frames(
        &mut self,
        message: &Held,
        progress: &mut Progress,
        wire: &mut Wire<'_>,
    ) -> bool {
        let frame_max = wire.terms.frame_max;
        let mut read_error = None;
        let put_frame = |delivery: &Delivery<'_>, offset, out: &mut Output| {
            if !message.bytes.fits(out) {
                return None;
            }
            let rest: usize = message.len - offset;
            let put_head = |out: &mut Output| delivery.put_head(out.buf(), rest, frame_max);
            let moved = message.bytes.move_frame(rest.min(frame_max as usize), out, put_head);
            moved.map_err(|error| read_error = Some(error)).ok()
        };
        let is_complete = self.put_frames(message.tag, message.len, progress, wire, put_frame);
        self.read_error = read_error;
        is_complete
    }

    /// Writes the frames that the window allows, and returns whether the last is among them.
    /// `put_frame` writes one from an offset on and returns its payload size, unless it must wait.
    #[inline]
    fn put_frames(
        &mut self,
        subscriber_tag: Option<u64>,
        len: usize,
        progress: &mut Progress,
        Wire { channel, terms, out }: &mut Wire<'_>,
        mut put_frame: impl FnMut(&Delivery<'_>, usize, &mut Output) -> Option<usize>,
    ) -> bool {
        let mut tag = TagBuffer::default();
        let token = self.base_token.plus(subscriber_tag.unwrap_or(0));
        let delivery = Delivery {
            channel: channel.number,
            handle: self.handle,
            id: progress.delivery_id,
            tag: terms.dialect.delivery_tag(progress.delivery_count, token, &mut tag),
            message_format: 0,
            settled: self.is_settled,
        };
        while progress.offset < len {
            let has_window = channel.window_for(self.handle) > 0;
            let put = if has_window { put_frame(&delivery, progress.offset, out) } else { None };
            let Some(n) = put else {
                channel.unfinished = Some(self.handle);
                return false;
            };
            progress.offset += n;
            channel.note_frame_sent();
        }
        channel.unfinished = None;
        if self.is_settled {
            self.last_settled = subscriber_tag;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::cell::OnceCell;
    use std::io::IoSlice;

    use leveret_amqp10::{
        Additions, Converted, Inbound, InboundOptions, Message, Outbound, put_data,
    };

    use super::*;
    use crate::publish::convert_message;

    #[test]
    fn data_sections_are_joined_once_and_sent_from_that_buffer() {
        let mut sent: Vec<u8> = Vec::new();
        for (byte, len) in [(1, BODY_BY_REFERENCE), (2, 0), (3, 7), (4, BODY_BY_REFERENCE)] {
            put_data(&mut sent, &vec![byte; len]);
        }
        sent.extend_from_slice(b"\0\x53\x78\x40");
        let message = Message::decode(&sent).unwrap();
        let mut inbound = Inbound::default();
        let joined = OnceCell::new();
        let Converted { properties, body, section, .. } =
            convert_message(&message, &InboundOptions::default(), &mut inbound, &joined).unwrap();
        let owner = joined.get().unwrap();
        let stored = Stored { properties, body, section, ..Stored::default() };
        let mut outbound = Outbound::default();
        let Interleaved { prefix, body, cuts, suffix } =
            outbound.interleave(&stored, &Additions::default());
        assert_eq!(body.as_ptr_range(), owner.as_ptr_range());

        let parts = Parts { tag: None, prefix, body: Body::Shared(owner), cuts, suffix };
        for step in [1, 5, 512, parts.len()] {
            let mut out = Output::new();
            for offset in (0..parts.len()).step_by(step) {
                parts.put(offset, step.min(parts.len() - offset), &mut out);
            }
            let mut slices = [IoSlice::new(&[]); 8];
            let n_slices = out.chunks(&mut slices);
            let slices = &slices[..n_slices];
            let bytes = Vec::from_iter(slices.iter().flat_map(|it| it.iter().copied()));
            assert_eq!(bytes.len(), parts.len());
            assert!(bytes.ends_with(&sent));
            let is_shared = slices.iter().any(|it| it.as_ptr() == owner.as_ptr());
            assert_eq!(is_shared, step == parts.len());
        }
    }
}
