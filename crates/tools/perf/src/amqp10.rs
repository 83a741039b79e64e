//! The producers and consumers of `--protocol amqp10`, and the blocking connection that both use.

pub(super) mod consumer;
pub(super) mod producer;

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use bytes::{Buf as _, BytesMut};
use leveret_amqp10::Role;
use leveret_client::amqp10::{Credentials, Error, Event, LinkOptions, Session, Settings};
use leveret_client::{ClientError, POLL_INTERVAL, RESPONSE_TIMEOUT, ReadBuffer, is_timeout};

use super::error::PerfError;
use super::options::RunPlan;
use super::shared::GRACE_PERIOD;
use super::stream::Stream;

/// The largest frame that is accepted, which is the usual one of AMQP 0-9-1.
const FRAME_BYTES_MAX: u32 = 128 << 10;

/// The largest message that is accepted: the maximum `--size`, and room for the other sections.
const MESSAGE_BYTES_MAX: usize = 513 << 20;

struct Connection {
    stream: Stream,
    input: ReadBuffer,
    out: BytesMut,
    session: Session,
    ticked_at: Instant,
}

impl Connection {
    /// Logs in and begins a session.
    fn open(plan: &RunPlan, name: &str, buffer: usize) -> Result<Self, PerfError> {
        let uri = &plan.endpoint.uri;
        let mut out = BytesMut::new();
        let settings = Settings {
            credentials: Credentials::Plain(&uri.user, &uri.password),
            hostname: &format!("vhost:{}", uri.vhost),
            container_id: &format!("{name} of process {}", std::process::id()),
            connection_name: name,
            idle_timeout_ms: None,
            frame_bytes_max: FRAME_BYTES_MAX,
            message_bytes_max: MESSAGE_BYTES_MAX,
        };
        let stream = plan.endpoint.dial(buffer)?;
        let session = Session::start(&settings, &mut out);
        stream.socket.set_write_timeout(Some(POLL_INTERVAL))?;
        let input = ReadBuffer::new(buffer);
        let mut connection = Self { stream, input, out, session, ticked_at: Instant::now() };
        connection.wait("the AMQP 1.0 login", RESPONSE_TIMEOUT, |session, _| session.is_open())?;
        Ok(connection)
    }

    /// Attaches one link per address.
    fn attach(&mut self, addresses: &[String], options: LinkOptions<'_>) -> Result<(), PerfError> {
        for (i, address) in addresses.iter().enumerate() {
            let kind = if options.role == Role::Sender { "sender" } else { "receiver" };
            let options = LinkOptions { name: &format!("{kind}-{i}"), address, ..options };
            self.session.attach(&options, &mut self.out).map_err(failed)?;
        }
        self.wait("attach", RESPONSE_TIMEOUT, |_, n_attached| n_attached == addresses.len())
    }

    /// Closes the connection. The answer proves that the broker has read all earlier frames.
    fn close(&mut self, limit: Duration) -> Result<(), PerfError> {
        self.session.close(&mut self.out);
        self.wait("close", limit, |session, _| session.is_closed())
    }

    /// Exchanges frames until `is_done`, which also gets the number of links attached meanwhile.
    fn wait(
        &mut self,
        request: &'static str,
        limit: Duration,
        is_done: impl Fn(&Session, usize) -> bool,
    ) -> Result<(), PerfError> {
        let deadline = Instant::now() + limit;
        let mut n_attached = 0;
        while !is_done(&self.session, n_attached) {
            if Instant::now() > deadline {
                return Err(ClientError::Timeout { request, seconds: limit.as_secs() }.into());
            }
            self.flush(|| false)?;
            self.fill()?;
            self.receive(|event| n_attached += usize::from(matches!(event, Event::Attached(_))))?;
        }
        Ok(())
    }

    /// Writes the buffered frames. Gives up [`GRACE_PERIOD`] after `is_patient` has ceased to hold.
    fn flush(&mut self, is_patient: impl Fn() -> bool) -> Result<(), PerfError> {
        let mut deadline = None;
        loop {
            let error = match self.write_all() {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            if !is_timeout(&error) {
                return Err(error.into());
            }
            let now = Instant::now();
            if !is_patient() && now > *deadline.get_or_insert(now + GRACE_PERIOD) {
                let seconds = GRACE_PERIOD.as_secs();
                return Err(ClientError::Timeout { request: "a write", seconds }.into());
            }
        }
    }

    fn write_all(&mut self) -> io::Result<()> {
        while !self.out.is_empty() {
            let n_bytes = self.stream.write(&self.out)?;
            self.out.advance(n_bytes);
        }
        self.stream.flush()
    }

    /// Reads once, and buffers a heartbeat if one is due. Returns false on a timeout.
    fn fill(&mut self) -> Result<bool, PerfError> {
        let has_read = match self.input.fill(&mut self.stream) {
            Ok(0) => return Err(ClientError::Eof.into()),
            Ok(_) => true,
            Err(error) if is_timeout(&error) => false,
            Err(error) => return Err(error.into()),
        };
        let elapsed = self.ticked_at.elapsed();
        if elapsed >= POLL_INTERVAL {
            self.ticked_at += elapsed;
            self.session.tick(elapsed.as_millis() as u32, true, &mut self.out).map_err(failed)?;
        }
        Ok(has_read)
    }

    /// Passes the events of the frames that have been read to `handle`.
    fn receive(&mut self, mut handle: impl FnMut(Event<'_>)) -> Result<(), PerfError> {
        let received = self.session.receive(&mut self.input, &mut self.out, |event| {
            handle(event);
            Ok(())
        });
        received.map(drop).map_err(failed)
    }
}

fn failed(error: Error) -> PerfError {
    io::Error::other(error).into()
}

/// Returns the address of a queue, or of an exchange with a routing key.
// rabbitmq: AMQP 1.0 address v2
fn address(exchange: &str, key: &str) -> String {
    let mut address = String::from(if exchange.is_empty() { "/queues" } else { "/exchanges" });
    for name in [exchange, key].into_iter().filter(|name| !name.is_empty()) {
        address.push('/');
        for byte in name.bytes() {
            if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
                address.push(byte.into());
            } else {
                // Writing to a String cannot fail.
                let _ = write!(address, "%{byte:02X}");
            }
        }
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_percent_encoded() {
        assert_eq!(address("", "a/é"), "/queues/a%2F%C3%A9");
        assert_eq!(address("amq.direct", "k 1"), "/exchanges/amq.direct/k%201");
        assert_eq!(address("x", ""), "/exchanges/x");
    }
}
