//! The state of a session that its links share: both windows, and the unsettled deliveries. This
//! is on the hot path.
// spec: 2.5.6 session flow control

use std::ops::Range;

use leveret_amqp10::condition::WINDOW_VIOLATION;
use leveret_amqp10::{Begin, DeliveryState, Disposition, Flow, Role};
use leveret_frontend::{ChannelStats, Output, Run, RunValue, TagRuns};
use leveret_model::view::sessions::SessionView;

use crate::fault::{Fault, Handled};
use crate::limits::{INCOMING_WINDOW, UNSETTLED_MAX};

/// The broker does not limit its own transfers. Some clients read a window as a signed number.
const OUTGOING_WINDOW: u32 = i32::MAX as u32;

#[derive(Debug)]
pub(crate) struct Channel {
    pub(crate) number: u16,
    pub(crate) stats: ChannelStats,
    /// The link that has sent a part of a message. No other sends before it, because not every
    /// client can take interleaved deliveries.
    pub(crate) unfinished: Option<u32>,
    next_incoming_id: u32,
    /// The rest of the last open window. It stays valid after the window is closed, for the
    /// transfers that are on their way.
    incoming_window: u32,
    is_closed: bool,
    /// `next_incoming_id` at the last call of [`Self::update_window`].
    last_incoming_id: u32,
    next_outgoing_id: u32,
    remote_incoming_window: u32,
    remote_outgoing_window: u32,
    next_delivery_id: u64,
    /// By delivery id, without its wrap-around.
    unsettled: TagRuns<Sent>,
}

/// A delivery whose queue waits for its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sent {
    pub(crate) handle: u32,
    /// The tag in the link's subscriber.
    pub(crate) tag: u64,
}

impl RunValue for Sent {
    #[inline]
    fn advanced(self, n: u32) -> Self {
        Self { tag: self.tag + u64::from(n), ..self }
    }

    #[inline]
    fn continued_by(self, n: u32, next: Self) -> bool {
        self.advanced(n) == next
    }
}

impl Channel {
    pub(crate) fn new(number: u16, begin: &Begin<'_>, is_closed: bool) -> Self {
        Self {
            number,
            stats: ChannelStats::default(),
            unfinished: None,
            next_incoming_id: begin.next_outgoing_id,
            incoming_window: INCOMING_WINDOW,
            is_closed,
            last_incoming_id: begin.next_outgoing_id,
            next_outgoing_id: 0,
            remote_incoming_window: begin.incoming_window,
            remote_outgoing_window: begin.outgoing_window,
            next_delivery_id: 0,
            unsettled: TagRuns::default(),
        }
    }

    pub(crate) fn put_begin(&self, handle_max: u32, out: &mut Output) {
        let Flow { next_outgoing_id, incoming_window, outgoing_window, .. } = self.flow();
        let remote_channel = Some(self.number);
        let begin =
            Begin { next_outgoing_id, incoming_window, outgoing_window, ..Begin::default() };
        Begin { remote_channel, handle_max, ..begin }.put(out.buf(), self.number);
    }

    /// Returns a flow with the session's fields.
    pub(crate) fn flow(&self) -> Flow<'static> {
        Flow {
            next_incoming_id: Some(self.next_incoming_id),
            incoming_window: if self.is_closed { 0 } else { self.incoming_window },
            next_outgoing_id: self.next_outgoing_id,
            outgoing_window: OUTGOING_WINDOW,
            ..Flow::default()
        }
    }

    pub(crate) fn on_flow(&mut self, flow: &Flow<'_>) {
        let in_flight = self.next_outgoing_id.wrapping_sub(flow.next_incoming_id.unwrap_or(0));
        let in_flight = u32::try_from(in_flight.cast_signed()).unwrap_or(0);
        self.remote_incoming_window = flow.incoming_window.saturating_sub(in_flight);
        self.remote_outgoing_window = flow.outgoing_window;
    }

    #[inline]
    pub(crate) fn on_transfers(&mut self, n: u32) -> Handled {
        let exceeded = || Fault::session(WINDOW_VIOLATION, "the incoming window is exceeded");
        self.incoming_window = self.incoming_window.checked_sub(n).ok_or_else(exceeded)?;
        self.next_incoming_id = self.next_incoming_id.wrapping_add(n);
        self.remote_outgoing_window = self.remote_outgoing_window.saturating_sub(n);
        Ok(())
    }

    /// Returns the number of transfers that the client may still send.
    pub(crate) fn incoming_window(&self) -> u32 {
        self.incoming_window
    }

    /// Closes, opens or restores the incoming window, and tells the client of a change.
    pub(crate) fn update_window(&mut self, is_closed: bool, out: &mut Output) {
        let is_low = !is_closed && self.incoming_window <= INCOMING_WINDOW / 2;
        if is_low {
            self.incoming_window = INCOMING_WINDOW;
        }
        // A transfer that crosses the closing flow leaves its client with a negative window, which
        // Qpid Proton takes for a wide one. A further flow corrects that.
        let is_overrun = is_closed && self.last_incoming_id != self.next_incoming_id;
        self.last_incoming_id = self.next_incoming_id;
        if std::mem::replace(&mut self.is_closed, is_closed) != is_closed || is_low || is_overrun {
            self.flow().put(out.buf(), self.number);
        }
    }

    /// Returns the number of frames that a link may send now.
    #[inline]
    pub(crate) fn window_for(&self, handle: u32) -> u32 {
        if self.unfinished.is_some_and(|it| it != handle) { 0 } else { self.remote_incoming_window }
    }

    /// Returns the most messages that the session can take from queues.
    pub(crate) fn room(&self) -> u64 {
        UNSETTLED_MAX.saturating_sub(self.unsettled.len()).min(self.remote_incoming_window.into())
    }

    #[inline]
    pub(crate) fn note_frame_sent(&mut self) {
        assert!(self.remote_incoming_window > 0, "a transfer exceeds the client's window");
        self.remote_incoming_window -= 1;
        self.next_outgoing_id = self.next_outgoing_id.wrapping_add(1);
    }

    /// Returns the id of a new delivery, and records it if its outcome is awaited.
    #[inline]
    pub(crate) fn begin_delivery(&mut self, awaited: Option<Sent>) -> u32 {
        let id = self.next_delivery_id;
        self.next_delivery_id += 1;
        if let Some(value) = awaited {
            self.unsettled.push(Run { first: id, n: 1, value });
        }
        id as u32
    }

    /// Moves the unsettled deliveries with the ids `first..=last` to `runs`.
    pub(crate) fn take_unsettled(&mut self, first: u32, last: u32, runs: &mut Vec<Run<Sent>>) {
        let next = self.next_delivery_id;
        let start = i128::from(next) + i128::from(first.wrapping_sub(next as u32).cast_signed());
        let end = start + i128::from(last.wrapping_sub(first).cast_signed()) + 1;
        let [start, end] = [start, end].map(|id| id.clamp(0, next.into()) as u64);
        if start < end {
            self.unsettled.take_range(start, (end - start) as u32, |run| runs.push(run));
        }
    }

    /// Puts back a delivery that [`Self::take_unsettled`] has returned.
    pub(crate) fn restore(&mut self, id: u64, value: Sent) {
        self.unsettled.restore(Run { first: id, n: 1, value });
    }

    /// Tells the client that the broker has taken back these deliveries of a link.
    pub(crate) fn put_released(&self, handle: u32, tags: &[Range<u64>], out: &mut Output) {
        for run in self.unsettled.iter().filter(|run| run.value.handle == handle) {
            let own = run.value.tag..run.value.tag + u64::from(run.n);
            let later = &tags[tags.partition_point(|range| range.end <= own.start)..];
            for range in later.iter().take_while(|range| range.start < own.end) {
                let id = |tag: u64| (run.first + tag - own.start) as u32;
                let first = id(range.start.max(own.start));
                let last = id(range.end.min(own.end) - 1);
                let last = Some(last);
                let state = Some(DeliveryState::Released);
                Disposition { role: Role::Sender, first, last, state, ..Disposition::default() }
                    .put(out.buf(), self.number);
            }
        }
    }

    /// Forgets the deliveries of a link that has ended.
    pub(crate) fn forget(&mut self, handle: u32) {
        self.unfinished.take_if(|it| *it == handle);
        let own =
            Vec::from_iter(self.unsettled.iter().filter(|it| it.value.handle == handle).copied());
        own.iter().for_each(|run| self.unsettled.take_range(run.first, run.n, |_| ()));
    }

    pub(crate) fn n_unsettled(&self) -> u64 {
        self.unsettled.len()
    }

    /// Forgets the deliveries for which `is_held` is false.
    pub(crate) fn retain(&mut self, is_held: impl Fn(Sent) -> bool) {
        for run in Vec::from_iter(self.unsettled.iter().copied()) {
            for at in (0..run.n).filter(|at| !is_held(run.value.advanced(*at))) {
                self.unsettled.take_range(run.first + u64::from(at), 1, |_| ());
            }
        }
    }

    /// Forgets all deliveries at once, before the session's links end.
    pub(crate) fn forget_all(&mut self) {
        self.unsettled = TagRuns::default();
    }

    /// Returns a snapshot without the links.
    pub(crate) fn info(&self, handle_max: u32) -> SessionView {
        SessionView {
            channel: self.number,
            handle_max,
            next_incoming_id: self.next_incoming_id,
            incoming_window: self.flow().incoming_window,
            next_outgoing_id: self.next_outgoing_id,
            remote_incoming_window: self.remote_incoming_window,
            remote_outgoing_window: self.remote_outgoing_window,
            n_unsettled: self.unsettled.len(),
            incoming: Vec::new(),
            outgoing: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn channel() -> Channel {
        Channel::new(0, &Begin { incoming_window: u32::MAX, ..Begin::default() }, false)
    }

    #[test]
    fn unsettled_deliveries_at_the_limit_leave_no_room() {
        let (mut channel, mut runs) = (channel(), Vec::new());
        for tag in 0..UNSETTLED_MAX {
            channel.begin_delivery(Some(Sent { handle: 0, tag }));
        }
        assert_eq!(channel.room(), 0);
        channel.take_unsettled(5, 7, &mut runs);
        assert_eq!((channel.room(), runs[0].value.tag), (3, 5));
    }

    #[test]
    fn ids_wrap_around_and_unknown_ones_are_ignored() {
        let (mut channel, mut runs) = (channel(), Vec::new());
        channel.next_delivery_id = u64::from(u32::MAX) - 1;
        let ids = [1, 2, 3, 4].map(|tag| channel.begin_delivery(Some(Sent { handle: 0, tag })));
        assert_eq!(ids, [u32::MAX - 1, u32::MAX, 0, 1]);
        channel.take_unsettled(1, 0, &mut runs);
        channel.take_unsettled(7, 9, &mut runs);
        channel.take_unsettled(u32::MAX, 500, &mut runs);
        assert_eq!((runs.len(), runs[0].value.tag, runs[0].n), (1, 2, 3));
    }

    #[test]
    fn transfer_beyond_the_window_is_a_violation() {
        let mut channel = channel();
        (0..INCOMING_WINDOW).for_each(|_| channel.on_transfers(1).unwrap());
        assert_eq!(channel.on_transfers(1).unwrap_err().condition, WINDOW_VIOLATION);
    }
}
