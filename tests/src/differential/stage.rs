//! The state of a running scenario: its vhost, users, connections and transcript. This file sets
//! up, waits and tears down; `actions` executes the steps.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::connection::Connection;
use super::event::Event;
use super::mask::Mask;
use super::step::Endpoint;
use super::text::Order;
use crate::clock::{Deadline, pause};
use crate::management::Management;

/// A scenario's timeouts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// The timeout for expected events. It is long because a busy machine is slow.
    pub(super) timeout: Duration,
    /// The time to wait for unexpected events before the scenario ends.
    pub(super) quiet: Duration,
}

/// The timeout for management API requests. RabbitMQ is slow to delete a vhost.
const HTTP_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for a whole scenario.
const LIMIT: Duration = Duration::from_secs(180);

/// The polling interval.
pub(super) const PAUSE: Duration = Duration::from_millis(15);

/// A running scenario.
#[derive(Debug)]
pub(super) struct Stage {
    amqp: SocketAddr,
    management: Management,
    pub(super) mask: Mask,
    pub(super) order: Order,
    connections: BTreeMap<String, Connection>,
    transcript: Vec<String>,
    end: Deadline,
    timeout: Duration,
}

/// The reason why a scenario cannot continue.
#[derive(Debug)]
pub(super) struct Aborted(pub(super) String);

impl Stage {
    /// Creates the scenario's vhost and gives guest full permissions in it.
    pub(super) fn set_up(
        amqp: SocketAddr,
        management: SocketAddr,
        run: String,
        order: Order,
        timeout: Duration,
    ) -> Result<Self, Aborted> {
        let mut stage = Self {
            amqp,
            management: Management(management),
            mask: Mask::new(run),
            order,
            connections: BTreeMap::new(),
            transcript: Vec::new(),
            end: Deadline::after(LIMIT),
            timeout,
        };
        let everything = r#"{"configure":".*","write":".*","read":".*"}"#;
        stage.request("PUT", "/api/vhosts/<vhost>", "{}")?;
        stage.request("PUT", "/api/permissions/<vhost>/guest", everything)?;
        Ok(stage)
    }

    /// Deletes the vhosts and users that the scenario created.
    pub(super) fn tear_down(&mut self) {
        self.connections.clear();
        let made: Vec<_> =
            self.mask.made().map(|(real, alias)| (real.to_owned(), alias.to_owned())).collect();
        for (real, alias) in made {
            let kind = if alias.starts_with("<vhost") { "vhosts" } else { "users" };
            // A failed delete is harmless, because each run has its own names.
            let path = format!("/api/{kind}/{real}");
            let _ = self.management.status("DELETE", &path, "", HTTP_TIMEOUT);
        }
    }

    /// Returns the transcript so far.
    pub(super) fn transcript(&self) -> String {
        let mut text = self.transcript.join("\n");
        text.push('\n');
        text
    }

    /// Appends a line to the transcript.
    pub(super) fn log(&mut self, line: &str) {
        let line = self.mask.hide(line);
        self.transcript.push(line);
    }

    /// Appends an event to the transcript.
    pub(super) fn show(&mut self, endpoint: &Endpoint, event: &Event) {
        let line = format!("{endpoint}< {}", event.show(self.order));
        self.log(&line);
    }

    /// Sends a management API request and returns the status.
    pub(super) fn request(&mut self, verb: &str, path: &str, body: &str) -> Result<u16, Aborted> {
        let (path, body) = (self.mask.reveal(path), self.mask.reveal(body));
        match self.management.status(verb, &path, &body, HTTP_TIMEOUT) {
            Ok(status) if status < 500 => Ok(status),
            Ok(status) => Err(Aborted(format!("{verb} {path} answered {status}"))),
            Err(error) => Err(Aborted(format!("{verb} {path}: {error}"))),
        }
    }

    /// Returns the deadline for an expected event.
    pub(super) fn timeout(&self) -> Deadline {
        self.deadline(self.timeout)
    }

    /// Returns the deadline `limit` from now, capped by the scenario's timeout.
    pub(super) fn deadline(&self, limit: Duration) -> Deadline {
        if self.end.left() < limit { self.end } else { Deadline::after(limit) }
    }

    /// Returns whether the scenario has timed out.
    pub(super) fn is_over(&self) -> bool {
        self.end.is_over()
    }

    /// Sleeps, at most until the scenario times out.
    pub(super) fn pass(&self, time: Duration) {
        pause(time.min(self.end.left()));
    }

    /// Opens a socket under `label`.
    pub(super) fn connect(&mut self, label: &str) -> Result<(), Aborted> {
        match Connection::open(self.amqp) {
            Ok(connection) => {
                self.connections.insert(label.to_owned(), connection);
                Ok(())
            }
            Err(error) => Err(Aborted(format!("{label} cannot connect: {error}"))),
        }
    }

    /// Returns the connection with `label`, if it is open.
    pub(super) fn connection(&mut self, label: &str) -> Option<&mut Connection> {
        self.connections.get_mut(label)
    }

    /// Closes the socket and frees its label.
    pub(super) fn forget(&mut self, label: &str) {
        self.connections.remove(label);
    }

    /// Returns the labels of the open connections.
    pub(super) fn labels(&self) -> Vec<String> {
        self.connections.keys().cloned().collect()
    }

    /// Returns the channel's first event that matches `wanted`, or the event that ends the
    /// connection. Returns `None` at the deadline.
    pub(super) fn wait(
        &mut self,
        endpoint: &Endpoint,
        deadline: Deadline,
        wanted: impl Fn(&Event) -> bool,
    ) -> Option<(Endpoint, Event)> {
        let whole = Endpoint { connection: endpoint.connection.clone(), channel: 0 };
        loop {
            let connection = self.connections.get_mut(&endpoint.connection)?;
            if let Some(event) = connection.channel(endpoint.channel).take(&wanted) {
                return Some((endpoint.clone(), event));
            }
            if let Some(event) = connection.take_ending() {
                return Some((whole, event));
            }
            if connection.is_ended() || !connection.pump(deadline) {
                return None;
            }
        }
    }
}
