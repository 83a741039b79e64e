//! Scenario steps that wait: for events, confirms, silence, a closed socket or a queue state.

use std::time::Duration;

use super::event::{Event, spans};
use super::stage::{Aborted, PAUSE, Stage};
use super::step::{Endpoint, QueueState};
use super::wire::{self, Argument};
use crate::clock::Stopwatch;

/// The channel that `until` polls on; no scenario uses it.
const PROBE: u16 = 999;

/// A socket close that takes this long counts as a deliberate delay.
const LATER: Duration = Duration::from_millis(1500);

impl Stage {
    /// Waits for `count` events and logs them.
    pub(super) fn take(
        &mut self,
        endpoint: &Endpoint,
        count: usize,
        wanted: impl Fn(&Event) -> bool,
    ) {
        for done in 0..count {
            let deadline = self.timeout();
            let Some((at, event)) = self.wait(endpoint, deadline, &wanted) else {
                self.log(&format!("{endpoint}< nothing more: {done} of {count} came"));
                return;
            };
            self.show(&at, &event);
            self.after(&at, &event);
            if at != *endpoint {
                return;
            }
        }
    }

    /// Waits for `count` confirms, or all outstanding ones, and logs their tags as sets.
    pub(super) fn confirms(&mut self, endpoint: &Endpoint, count: Option<usize>) {
        let (mut acks, mut nacks) = (Vec::new(), Vec::new());
        let deadline = self.timeout();
        let mut outstanding = 0;
        let ending = loop {
            let Some(connection) = self.connection(&endpoint.connection) else { break None };
            let channel = connection.channel(endpoint.channel);
            while let Some(Event::Confirm { ack, tags }) = channel.take(Event::is_confirm) {
                if ack { acks.extend(tags) } else { nacks.extend(tags) }
            }
            outstanding = channel.outstanding();
            if count.map_or(outstanding == 0, |count| acks.len() + nacks.len() >= count) {
                break None;
            }
            if let Some(close) = channel.take(|event| event.is("channel.close")) {
                break Some((endpoint.clone(), close));
            }
            if let Some(ending) = connection.take_ending() {
                break Some((Endpoint { channel: 0, ..endpoint.clone() }, ending));
            }
            if !connection.pump(deadline) {
                break None;
            }
        };
        self.log(&format!("{endpoint}< confirms: {}", show_confirms(&acks, &nacks)));
        if outstanding > 0 && count.is_none() {
            self.log(&format!("{endpoint}< not confirmed: {outstanding}"));
        }
        if let Some((at, event)) = ending {
            self.show(&at, &event);
            self.after(&at, &event);
        }
    }

    /// Waits for `time` and logs the events that arrive.
    pub(super) fn nothing(&mut self, endpoint: &Endpoint, time: Duration) {
        let deadline = self.deadline(time);
        while let Some((at, event)) = self.wait(endpoint, deadline, |_| true) {
            self.show(&at, &event);
            self.after(&at, &event);
        }
    }

    /// Logs events until the broker closes the socket.
    pub(super) fn end(&mut self, endpoint: &Endpoint, timed: bool) {
        let watch = Stopwatch::start();
        let deadline = self.timeout();
        while let Some((at, event)) = self.wait(endpoint, deadline, |_| true) {
            if matches!(event, Event::End) {
                let when = match (timed, watch.elapsed() >= LATER) {
                    (false, _) => "",
                    (true, true) => " after some seconds",
                    (true, false) => " at once",
                };
                self.log(&format!("{at}< end of the socket{when}"));
                self.forget(&endpoint.connection);
                return;
            }
            self.show(&at, &event);
        }
        self.log(&format!("{endpoint}< the socket is still open"));
    }

    /// Polls with passive declares on a separate channel until the queue is in `state`.
    pub(super) fn until(
        &mut self,
        endpoint: &Endpoint,
        queue: &[u8],
        state: QueueState,
    ) -> Result<(), Aborted> {
        let probe = Endpoint { connection: endpoint.connection.clone(), channel: PROBE };
        let arguments =
            [("queue", Argument::String(queue.to_vec())), ("passive", Argument::Bit(true))];
        let deadline = self.timeout();
        let name = String::from_utf8_lossy(queue).into_owned();
        loop {
            self.ready(&probe)?.write_call(PROBE, "queue.declare", &arguments);
            let Some((at, event)) = self.wait_for_response(&probe) else {
                self.log(&format!("{endpoint}~ queue {name}: no answer"));
                return Ok(());
            };
            self.after(&at, &event);
            let (now, reached) = self.check(&event, state);
            if reached || deadline.is_over() || at != probe {
                self.log(&format!("{endpoint}~ queue {name}: {now}"));
                return Ok(());
            }
            self.pass(PAUSE);
        }
    }

    /// Describes the response to a passive declare, and returns whether it matches `state`.
    fn check(&self, event: &Event, state: QueueState) -> (String, bool) {
        let Event::Method { method, arguments } = event else {
            return (event.show(self.order), false);
        };
        if method.name != "queue.declare-ok" {
            let gone = wire::number(arguments, "reply-code") == 404;
            let now = if gone { "gone".to_owned() } else { event.show(self.order) };
            return (now, gone && state == QueueState::Gone);
        }
        let ready = wire::number(arguments, "message-count");
        let consumers = wire::number(arguments, "consumer-count");
        match state {
            QueueState::Ready(count) => (format!("ready {ready}"), ready == count),
            QueueState::Consumers(count) => (format!("consumers {consumers}"), consumers == count),
            QueueState::Gone => ("still there".to_owned(), false),
        }
    }

    /// Waits for a quiet period, then logs the events that no step consumed.
    pub(super) fn leftovers(&mut self, quiet: Duration) {
        for label in self.labels() {
            let deadline = self.timeout();
            while !deadline.is_over()
                && let Some(connection) = self.connection(&label)
                && connection.pump(crate::clock::Deadline::after(quiet))
            {}
            let numbers = self.connection(&label).map(|c| c.channel_numbers()).unwrap_or_default();
            for channel in numbers {
                self.leftovers_of(&Endpoint { connection: label.clone(), channel });
            }
        }
    }

    fn leftovers_of(&mut self, endpoint: &Endpoint) {
        let (mut acks, mut nacks) = (Vec::new(), Vec::new());
        while let Some(connection) = self.connection(&endpoint.connection)
            && let Some(event) = connection.channel(endpoint.channel).take(|_| true)
        {
            match event {
                Event::Confirm { ack: true, tags } => acks.extend(tags),
                Event::Confirm { ack: false, tags } => nacks.extend(tags),
                event => self.log(&format!("left: {endpoint}< {}", event.show(self.order))),
            }
        }
        if !acks.is_empty() || !nacks.is_empty() {
            self.log(&format!("left: {endpoint}< confirms: {}", show_confirms(&acks, &nacks)));
        }
    }
}

fn show_confirms(acks: &[u64], nacks: &[u64]) -> String {
    match (acks, nacks) {
        ([], []) => "none".to_owned(),
        (acks, []) => format!("ack {}", spans(acks)),
        ([], nacks) => format!("nack {}", spans(nacks)),
        (acks, nacks) => format!("ack {}; nack {}", spans(acks), spans(nacks)),
    }
}
