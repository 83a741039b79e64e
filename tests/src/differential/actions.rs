//! Executes scenario actions: sends frames and logs the responses.

use leveret_codec::FrameKind;

use super::catalogue::{self, Method};
use super::connection::Connection;
use super::event::Event;
use super::stage::{Aborted, Stage};
use super::step::{Action, Endpoint, Login};
use super::wire::{self, Argument, Arguments};

impl Stage {
    /// Executes one action.
    pub(super) fn perform(&mut self, endpoint: &Endpoint, action: &Action) -> Result<(), Aborted> {
        match action {
            Action::Connect => self.connect(&endpoint.connection),
            Action::Greet => {
                self.connect(&endpoint.connection)?;
                match self.greet(&endpoint.connection) {
                    Ok(()) => Ok(()),
                    Err(outcome) => {
                        Err(Aborted(format!("{endpoint} got no connection.start: {outcome}")))
                    }
                }
            }
            Action::Login(login) => {
                self.connect(&endpoint.connection)?;
                let outcome = self.log_in(&endpoint.connection, login)?;
                self.log(&format!("{endpoint}< {outcome}"));
                Ok(())
            }
            Action::Drop => {
                self.forget(&endpoint.connection);
                Ok(())
            }
            Action::Manual => {
                self.ready(endpoint)?.automatic = false;
                Ok(())
            }
            Action::Send { method, arguments, content } => {
                self.send(endpoint, method, arguments, content.as_ref()).map(drop)
            }
            Action::Call { method, arguments } => {
                match self.send(endpoint, method, arguments, None)? {
                    Sent::Yes => self.show_response(endpoint),
                    Sent::AlreadyClosed => {}
                }
                Ok(())
            }
            Action::GetAll { queue } => self.get_all(endpoint, queue),
            Action::Until { queue, state } => self.until(endpoint, queue, *state),
            Action::Take(count) => {
                self.take(endpoint, *count, |event| !event.is_confirm());
                Ok(())
            }
            Action::TakeInOrder(count) => {
                self.take(endpoint, *count, |_| true);
                Ok(())
            }
            Action::Confirms(count) => {
                self.confirms(endpoint, *count);
                Ok(())
            }
            Action::Nothing(time) => {
                self.nothing(endpoint, *time);
                Ok(())
            }
            Action::End { timed } => {
                self.end(endpoint, *timed);
                Ok(())
            }
            Action::Header { .. } | Action::Body(_) | Action::Frame { .. } | Action::Octets(_) => {
                self.send_raw(endpoint, action)
            }
        }
    }

    /// Returns the connection, logging in and opening the channel first unless it is in manual
    /// mode.
    pub(super) fn ready(&mut self, endpoint: &Endpoint) -> Result<&mut Connection, Aborted> {
        if self.connection(&endpoint.connection).is_none() {
            self.connect(&endpoint.connection)?;
            let outcome = self.log_in(&endpoint.connection, &Login::default())?;
            if outcome != LOGGED_IN {
                return Err(Aborted(format!("{endpoint} cannot log in: {outcome}")));
            }
        }
        if endpoint.channel > 0 {
            self.open_channel(endpoint)?;
        }
        self.connection(&endpoint.connection)
            .ok_or_else(|| Aborted(format!("the connection of {endpoint} is gone")))
    }

    fn open_channel(&mut self, endpoint: &Endpoint) -> Result<(), Aborted> {
        let Some(connection) = self.connection(&endpoint.connection) else { return Ok(()) };
        if connection.is_manual() || connection.channel(endpoint.channel).open {
            return Ok(());
        }
        connection.write_call(endpoint.channel, "channel.open", &[]);
        match self.wait_for_response(endpoint) {
            Some((_, event)) if event.is("channel.open-ok") => Ok(()),
            Some((at, event)) => {
                self.show(&at, &event);
                self.after(&at, &event);
                Ok(())
            }
            None => Err(Aborted(format!("{endpoint} was not opened"))),
        }
    }

    fn send(
        &mut self,
        endpoint: &Endpoint,
        method: &'static Method,
        arguments: &Arguments,
        content: Option<&(Arguments, Vec<u8>)>,
    ) -> Result<Sent, Aborted> {
        // Do not open a channel automatically if this step opens it.
        let opens = method.name == "channel.open";
        let channel = if opens { 0 } else { endpoint.channel };
        let connection =
            self.ready(&Endpoint { connection: endpoint.connection.clone(), channel })?;
        if let Some(close) = connection.take_pending_close(endpoint.channel) {
            // The broker would discard this method, so the pending close is its response.
            self.show(endpoint, &close);
            self.after(endpoint, &close);
            return Ok(Sent::AlreadyClosed);
        }
        connection.write_call(endpoint.channel, method.name, arguments);
        if let Some((properties, body)) = content {
            connection.write(&content_frames(
                endpoint.channel,
                connection.frame_max,
                properties,
                body,
            ));
        }
        if method.name == "connection.tune-ok" {
            connection.frame_max = wire::number(arguments, "frame-max") as u32;
        }
        Ok(Sent::Yes)
    }

    fn send_raw(&mut self, endpoint: &Endpoint, action: &Action) -> Result<(), Aborted> {
        let channel = endpoint.channel;
        let connection = self.ready(endpoint)?;
        let bytes = match action {
            Action::Header { class, weight, size, properties } => {
                let payload = wire::encode_header(*class, *weight, *size, properties);
                wire::encode_frame(FrameKind::HEADER.0, channel, &payload, None, None)
            }
            Action::Body(body) => wire::encode_frame(FrameKind::BODY.0, channel, body, None, None),
            Action::Frame { kind, size, end, payload } => {
                wire::encode_frame(*kind, channel, payload, *size, *end)
            }
            Action::Octets(octets) => octets.clone(),
            other => return Err(Aborted(format!("{other:?} sends nothing"))),
        };
        connection.write(&bytes);
        Ok(())
    }

    /// Waits for a method's response and logs it.
    fn show_response(&mut self, endpoint: &Endpoint) {
        match self.wait_for_response(endpoint) {
            Some((at, event)) => {
                self.show(&at, &event);
                self.after(&at, &event);
            }
            None => self.log(&format!("{endpoint}< no answer")),
        }
    }

    /// Waits for the next event that is not asynchronous.
    pub(super) fn wait_for_response(&mut self, endpoint: &Endpoint) -> Option<(Endpoint, Event)> {
        let deadline = self.timeout();
        self.wait(endpoint, deadline, |event| !event.is_asynchronous())
    }

    /// Updates the connection state after an event was logged.
    pub(super) fn after(&mut self, endpoint: &Endpoint, event: &Event) {
        let Some(connection) = self.connection(&endpoint.connection) else { return };
        if event.is("channel.close") || event.is("channel.close-ok") {
            connection.channel(endpoint.channel).open = false;
        }
        let closed = event.is("connection.close") || event.is("connection.close-ok");
        if matches!(event, Event::End) || closed && connection.automatic {
            self.forget(&endpoint.connection);
        }
    }

    /// Calls `basic.get` with no-ack until the queue is empty.
    fn get_all(&mut self, endpoint: &Endpoint, queue: &[u8]) -> Result<(), Aborted> {
        let arguments =
            [("queue", Argument::String(queue.to_vec())), ("no-ack", Argument::Bit(true))];
        loop {
            self.ready(endpoint)?.write_call(endpoint.channel, "basic.get", &arguments);
            let Some((at, event)) = self.wait_for_response(endpoint) else {
                self.log(&format!("{endpoint}< no answer"));
                return Ok(());
            };
            self.show(&at, &event);
            self.after(&at, &event);
            if !matches!(&event, Event::Content(_)) {
                return Ok(());
            }
        }
    }
}

/// The transcript text of a successful login.
pub(super) const LOGGED_IN: &str = "logged in";

/// Whether a method was sent.
enum Sent {
    Yes,
    /// An earlier close was logged as the response.
    AlreadyClosed,
}

/// Encodes a content header and maximum-size body frames.
fn content_frames(channel: u16, frame_max: u32, properties: &Arguments, body: &[u8]) -> Vec<u8> {
    let header = wire::encode_header(60, 0, body.len() as u64, properties);
    let mut out = wire::encode_frame(FrameKind::HEADER.0, channel, &header, None, None);
    let room = (frame_max as usize).saturating_sub(leveret_codec::FRAME_OVERHEAD).max(1);
    for piece in body.chunks(room) {
        out.extend(wire::encode_frame(FrameKind::BODY.0, channel, piece, None, None));
    }
    out
}

impl Connection {
    /// Writes a method, looked up by name.
    pub(super) fn write_call(
        &mut self,
        channel: u16,
        name: &str,
        arguments: &[(&'static str, Argument)],
    ) {
        if let Some(method) = catalogue::by_name(name) {
            self.write_method(channel, name, &wire::encode_method(method, arguments));
        }
    }
}
