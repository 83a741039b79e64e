//! Reads a producer's incoming frames: publisher confirms, blocked and unblocked notifications, and
//! close.

use std::net::Shutdown;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use leveret_codec::amqp::{AMQPClass, connection};
use leveret_codec::{FrameKind, Method, Splitter};

use crate::error::PerfError;
use crate::latency::Latency;
use crate::shared::{GRACE_PERIOD, ProducerState, Run};
use crate::stream::Stream;
use crate::window::Window;
use leveret_client::{ClientError, ReadBuffer, close_error, decode_method_frame, is_timeout};

/// The reading side of a producer's connection.
pub(super) struct Reader<'r> {
    stream: Stream,
    input: ReadBuffer,
    splitter: Splitter,
    run: &'r Run,
    state: &'r ProducerState,
}

impl<'r> Reader<'r> {
    pub(super) fn new(
        stream: Stream,
        input: ReadBuffer,
        frame_max: u32,
        run: &'r Run,
        state: &'r ProducerState,
    ) -> Self {
        Self { stream, input, splitter: Splitter::new(frame_max), run, state }
    }

    /// Reads until `connection.close-ok` arrives, for at most [`GRACE_PERIOD`] after the close was
    /// sent.
    pub(super) fn read_until_closed(&mut self) -> Result<(), PerfError> {
        let mut deadline = None;
        while !self.state.closed.load(Relaxed) {
            let has_data = self.read().inspect_err(|_| {
                // Wakes a writer that is blocked on the socket. The socket may already be closed.
                let _ = self.stream.socket.shutdown(Shutdown::Both);
            })?;
            if !has_data && self.state.close_sent.load(Relaxed) {
                let deadline = *deadline.get_or_insert_with(|| Instant::now() + GRACE_PERIOD);
                if Instant::now() > deadline {
                    return Err(ClientError::Timeout {
                        request: "connection.close",
                        seconds: GRACE_PERIOD.as_secs(),
                    }
                    .into());
                }
            }
        }
        Ok(())
    }

    /// Reads once and processes the frames. Returns `false` on a timeout.
    pub(super) fn read(&mut self) -> Result<bool, PerfError> {
        match self.input.fill(&mut self.stream) {
            Ok(0) => return Err(ClientError::Eof.into()),
            Ok(_) => {}
            Err(error) if is_timeout(&error) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
        self.process_frames()?;
        Ok(true)
    }

    /// Processes all buffered frames, locking the window only once.
    fn process_frames(&mut self) -> Result<(), PerfError> {
        let mut confirms = Confirms {
            now_ns: self.run.clock.now_ns(),
            measure_from_ns: self.run.measure_from_ns.load(Relaxed),
            window: &mut self.state.window.lock(),
            latency: &mut self.state.response_latency.lock(),
            count: 0,
        };
        let mut nacked = 0;
        let state = self.state;
        while let Some(()) =
            self.input.take_frame(self.splitter, |frame| -> Result<(), PerfError> {
                if frame.kind != FrameKind::METHOD {
                    return Ok(());
                }
                match decode_method_frame(&frame)? {
                    Method::Ack { delivery_tag, multiple } => {
                        confirms.confirm(delivery_tag, multiple);
                    }
                    Method::Nack { delivery_tag, multiple, .. } => {
                        nacked += confirms.confirm(delivery_tag, multiple);
                    }
                    Method::Other(class) => handle_connection_method(state, &class)?,
                    _ => {}
                }
                Ok(())
            })?
        {}
        if confirms.count > 0 {
            state.confirmed.fetch_add(confirms.count - nacked, Relaxed);
            state.nacked.fetch_add(nacked, Relaxed);
            state.capacity_freed.notify_one();
        }
        Ok(())
    }
}

struct Confirms<'a> {
    now_ns: u64,
    measure_from_ns: u64,
    window: &'a mut Window,
    latency: &'a mut Latency,
    count: u64,
}

impl Confirms<'_> {
    fn confirm(&mut self, tag: u64, multiple: bool) -> u64 {
        let Self { now_ns, measure_from_ns, window, latency, count } = self;
        let n = window.confirmed(tag, multiple, |due_ns, n| {
            if due_ns >= *measure_from_ns {
                latency.record(due_ns, *now_ns, n);
            }
        });
        *count += n;
        n
    }
}

fn handle_connection_method(state: &ProducerState, class: &AMQPClass) -> Result<(), PerfError> {
    match class {
        AMQPClass::Connection(connection::AMQPMethod::Blocked(_)) => {
            state.blocked.store(true, Relaxed)
        }
        AMQPClass::Connection(connection::AMQPMethod::Unblocked(_)) => {
            state.blocked.store(false, Relaxed)
        }
        AMQPClass::Connection(connection::AMQPMethod::CloseOk(_)) => {
            state.closed.store(true, Relaxed)
        }
        class => return close_error(class).map_or(Ok(()), |error| Err(error.into())),
    }
    Ok(())
}
