//! [`LinkSession`]: the node's side of a link's local connection. It has no task of its own; the
//! link runs it whenever it polls that connection.

use crate::clock::Clock;
use crate::net::connection_log::SpanFields;
use crate::net::deadline::Deadline;
use leveret_frontend::LocalClient;
use leveret_frontend::memory::{Holder, MemoryBudget, MemoryUse, Reservation};
use leveret_links::{LinkError, LocalSession};
use leveret_node::{ClientSession, OutputState};
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::{Span, error};

/// How long the requests that a dropped link has left are still processed, if the node takes them.
const HANG_UP_DELAY: Duration = Duration::from_millis(500);

/// The reason for dropping a connection with stale deliveries.
const STALE_TEXT: &str = "this node was out of its cluster, and the unread deliveries of the link \
                          may have gone to other consumers";

/// A link's handle of its connection. Dropping it disconnects.
pub(super) struct LinkSession(Option<Driver>);

struct Driver {
    session: ClientSession<LocalClient>,
    clock: Arc<Clock>,
    timer: Deadline,
    memory: Arc<MemoryBudget>,
    /// The link's vhost, for which its reservations count.
    vhost: Box<str>,
    span: Span,
    span_fields: SpanFields,
    /// Held until the node has released the connection's messages.
    connected: Option<watch::Receiver<()>>,
    /// The last state of the output, which is final once the connection has ended.
    output: OutputState,
}

impl LinkSession {
    /// Wraps a new session. `connected` is dropped when it disconnects.
    pub(super) fn new(
        mut session: ClientSession<LocalClient>,
        vhost: Box<str>,
        memory: Arc<MemoryBudget>,
        clock: Arc<Clock>,
        span: Span,
        connected: watch::Receiver<()>,
    ) -> Self {
        session.protocol_mut().limit_message_size(memory.limits().overdraft);
        let connected = Some(connected);
        let output = OutputState::Writable;
        Self(Some(Driver {
            session,
            clock,
            timer: Deadline::default(),
            memory,
            vhost,
            span,
            span_fields: SpanFields::default(),
            connected,
            output,
        }))
    }

    fn driver(&mut self) -> &mut Driver {
        let Some(driver) = &mut self.0 else { unreachable!("only the destructor takes it") };
        driver
    }
}

impl LocalSession for LinkSession {
    fn client(&mut self) -> &mut LocalClient {
        self.driver().session.protocol_mut()
    }

    fn poll_turn(&mut self, cx: &mut Context<'_>) -> bool {
        self.driver().poll_turn(cx)
    }

    fn announce_publish(&mut self) -> bool {
        let driver = self.driver();
        driver.session.protocol_mut().announce_publish();
        let now = driver.clock.now();
        driver.session.wants_read(now) && !driver.session.waits_at_gate(now)
    }

    fn reservation(&mut self) -> Reservation {
        let driver = self.driver();
        let mut reservation = driver.memory.reservation(MemoryUse::Uploads, None);
        reservation.assign(Holder::Vhost(&driver.vhost));
        reservation
    }

    fn pause_deliveries(&mut self, is_paused: bool) {
        self.driver().session.pause_deliveries(is_paused);
    }

    fn deliver_for_disk(&mut self) -> bool {
        let driver = self.driver();
        driver.connected.is_some() && driver.session.deliver_for_disk(driver.clock.now())
    }

    fn take_output(&mut self) -> Result<bool, LinkError> {
        let driver = self.driver();
        driver.check_output();
        match driver.output {
            OutputState::Writable => {
                let out = driver.session.output();
                out.advance(out.len());
                Ok(true)
            }
            OutputState::Held => Ok(false),
            OutputState::Stale => Err(LinkError::new(STALE_TEXT)),
        }
    }
}

impl Drop for LinkSession {
    /// Acks may be waiting behind a call, and would otherwise cause duplicates.
    fn drop(&mut self) {
        let unfinished = self.0.take().filter(|it| !it.is_finished() && !std::thread::panicking());
        let (Some(mut driver), Ok(runtime)) = (unfinished, Handle::try_current()) else { return };
        let finish = poll_fn(move |cx| {
            if driver.poll_turn(cx) {
                cx.waker().wake_by_ref();
            }
            if driver.is_finished() { Poll::Ready(()) } else { Poll::Pending }
        });
        runtime.spawn(async { tokio::time::timeout(HANG_UP_DELAY, finish).await });
    }
}

impl Driver {
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> bool {
        if self.connected.is_none() {
            return false;
        }
        let _entered = self.span.clone().entered();
        let now = self.clock.now();
        let sent = self.session.output().total();
        let can_receive = |session: &ClientSession<LocalClient>| {
            session.protocol().has_work() && session.wants_read(now)
        };
        let receives = can_receive(&self.session);
        if receives {
            self.session.receive(&[], now);
        }
        self.session.run(now, cx.waker());
        self.span_fields.update(&self.span, self.session.protocol());
        self.check_output();
        if self.connected.is_none() || self.session.is_closed() {
            self.disconnect();
            return true;
        }
        let deadline = self.session.next_deadline();
        receives
            || self.session.output().total() > sent
            || can_receive(&self.session)
            || self.session.has_work()
            || deadline.is_some_and(|at| self.timer.poll(at, &self.clock, cx))
    }

    /// Ends a connection whose unread deliveries may have gone to other consumers.
    fn check_output(&mut self) {
        if self.connected.is_some() {
            self.output = self.session.output_state(|| self.clock.now());
            if self.output == OutputState::Stale {
                self.disconnect();
            }
        }
    }

    fn is_finished(&self) -> bool {
        self.connected.is_none() || self.session.protocol().is_flushed()
    }

    /// Requeues the unacknowledged messages and deletes the exclusive queues, once.
    fn disconnect(&mut self) {
        let Some(_connected) = self.connected.take() else { return };
        let _entered = self.span.enter();
        let now = self.clock.now();
        if catch_unwind(AssertUnwindSafe(|| self.session.disconnect(now))).is_err() {
            error!("panic while releasing the resources of a connection");
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.disconnect();
    }
}
