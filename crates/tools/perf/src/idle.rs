//! Idle connections that only send heartbeats, to measure a broker's cost per connection. One
//! thread serves them all.

use std::io::{self, Read, Write};
use std::sync::mpsc::SyncSender;
use std::thread;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use leveret_codec::{FrameKind, Method, Splitter, put_heartbeat, put_method};

use super::error::PerfError;
use super::shared::{Event, Run};
use super::stream::Stream;
use leveret_client::{ClientError, close_error, connection_close, decode_method_frame, is_timeout};

/// The requested heartbeat interval in seconds; RabbitMQ's default.
const HEARTBEAT: u16 = 60;
/// Number of threads that open connections in parallel; a handshake mostly waits.
const CONNECT_THREADS: usize = 8;
/// Interval between polls of each connection.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// Time allowed for the broker to respond to all `connection.close` methods.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

struct IdleConnection {
    stream: Stream,
    heartbeat: Duration,
    last_sent: Instant,
}

/// Opens the connections and holds them until the run ends.
pub(super) fn run(run: &Run, events: &SyncSender<Event>) -> Result<(), PerfError> {
    let mut connections = open_all(run)?;
    let _ = events.send(Event::Ready);
    while !run.consuming_stopped() {
        let sweep = Instant::now() + SWEEP_INTERVAL;
        for connection in &mut connections {
            connection.poll()?;
        }
        while Instant::now() < sweep && !run.consuming_stopped() {
            thread::sleep(SWEEP_INTERVAL / 10);
        }
    }
    close_all(connections);
    Ok(())
}

/// Sends `connection.close` on every connection and waits up to [`CLOSE_TIMEOUT`] for the
/// responses.
fn close_all(mut connections: Vec<IdleConnection>) {
    let mut close = BytesMut::new();
    put_method(&mut close, 0, &connection_close());
    connections.retain_mut(|connection| connection.stream.write_all(&close).is_ok());
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    while !connections.is_empty() && Instant::now() < deadline {
        // Any data counts as the response. Mistaking a heartbeat for it only makes that one close
        // unclean.
        connections.retain_mut(|connection| {
            matches!(connection.stream.read(&mut [0; 512]), Err(error) if is_timeout(&error))
        });
        thread::sleep(CLOSE_TIMEOUT / 100);
    }
}

fn open_all(run: &Run) -> Result<Vec<IdleConnection>, PerfError> {
    let n = run.plan.idle_connections as usize;
    thread::scope(|scope| {
        let openers: Vec<_> = (0..CONNECT_THREADS.min(n))
            .map(|opener| {
                scope.spawn(move || {
                    (opener..n)
                        .step_by(CONNECT_THREADS)
                        .map(|i| open(run, i))
                        .collect::<Result<Vec<_>, _>>()
                })
            })
            .collect();
        let mut all = Vec::with_capacity(n);
        for opener in openers {
            all.append(&mut opener.join().map_err(|_| PerfError::Thread)??);
        }
        Ok(all)
    })
}

fn open(run: &Run, i: usize) -> Result<IdleConnection, PerfError> {
    let name = format!("leveret perf idle {i}");
    let client = run.plan.endpoint.connect(&name, HEARTBEAT, 1024)?;
    let heartbeat = Duration::from_secs(client.heartbeat.into());
    let (stream, _) = client.into_parts();
    stream.socket.set_nonblocking(true)?;
    Ok(IdleConnection { stream, heartbeat, last_sent: Instant::now() })
}

impl IdleConnection {
    /// Reads pending data, and sends a heartbeat once half the interval has elapsed.
    // spec: 4.2.7 heartbeats
    fn poll(&mut self) -> Result<(), PerfError> {
        let mut bytes = [0; 512];
        match self.stream.read(&mut bytes) {
            Ok(0) => return Err(ClientError::Eof.into()),
            Ok(n) => check_for_close(&bytes[..n])?,
            Err(error) if is_timeout(&error) => {}
            Err(error) => return Err(error.into()),
        }
        if !self.heartbeat.is_zero() && self.last_sent.elapsed() >= self.heartbeat / 2 {
            let mut heartbeat = BytesMut::new();
            put_heartbeat(&mut heartbeat);
            match self.stream.write_all(&heartbeat) {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error.into()),
                _ => self.last_sent = Instant::now(),
            }
        }
        Ok(())
    }
}

/// Fails if `bytes` contains a close method. An idle connection otherwise receives only heartbeats.
fn check_for_close(bytes: &[u8]) -> Result<(), PerfError> {
    let mut rest = bytes;
    while let Some((frame, len)) = Splitter::new(0).split(rest)? {
        if frame.kind == FrameKind::METHOD
            && let Method::Other(class) = decode_method_frame(&frame)?
            && let Some(error) = close_error(&class)
        {
            return Err(error.into());
        }
        rest = &rest[len..];
    }
    Ok(())
}
