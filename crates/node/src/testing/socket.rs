//! [`Socket`]: a client's TCP connection, with the task that the server runs for it on the node.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use leveret_engine::Timestamp;
use leveret_frontend::contract::Protocol;
use leveret_frontend::memory::MemoryBudget;
use leveret_frontend::testing::MemoryFile;
use leveret_frontend::{ConnectionState, OutputFile as _, Peer};

use crate::client::{ClientSession, OutputState};
use crate::node::Node;
use crate::state::Endpoints;

/// The most bytes that the task reads at once.
const READ_BYTES: usize = 256 * 1024;

/// The fewest reads that a huge message takes on a server, where it has over 2 MiB.
const READS_PER_HUGE_MESSAGE: usize = 8;

/// A connection of any protocol.
pub(crate) struct Socket {
    task: Box<dyn AnyTask>,
    buffers: Buffers,
}

#[derive(Default)]
struct Buffers {
    /// The bytes that the client has written and the node has not read.
    unread: Vec<u8>,
    /// The bytes that the node has written and the client has not taken.
    received: Vec<u8>,
    /// Whether the client has stopped reading, so that the node's output stays in the node.
    is_full: bool,
    /// Whether the client has closed the socket in order.
    is_ended: bool,
}

struct Task<P> {
    session: ClientSession<P>,
    /// The budget to which the reads are scaled. Its limits may be set after the client connects.
    memory: Arc<MemoryBudget>,
    /// The bytes that the task has read and the session has not consumed.
    pending: Vec<u8>,
    /// Whether the session wants more bytes before it consumes those.
    needs_more: bool,
    /// The output that a server would have moved to a file.
    spooled: MemoryFile,
    /// Whether the last run has left unread output in memory.
    has_unread: bool,
    is_woken: Arc<Flag>,
}

/// A [`Task`] without the type of its protocol.
trait AnyTask {
    fn is_due(&self, buffers: &Buffers, now: Timestamp) -> bool;
    fn run(&mut self, buffers: &mut Buffers, now: Timestamp) -> bool;
    fn wake(&self);
    fn wants_read(&self, now: Timestamp) -> bool;
    fn has_pending_input(&self) -> bool;
    fn is_closing(&self) -> bool;
    fn disconnect(&mut self, now: Timestamp);
}

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Socket {
    /// Connects over loopback. `configure` gives the protocol its settings, as its listener does.
    pub(crate) fn open<P: Protocol + 'static>(
        node: &Node,
        now: Timestamp,
        configure: impl FnOnce(&mut P),
    ) -> Self {
        let peer = Peer { address: "test".into(), loopback: true, ..Peer::default() };
        let mut session =
            node.open_session(peer, Endpoints { local: "test".into(), tls: None }, now);
        configure(session.protocol_mut());
        Self::scaled_to(session, Arc::clone(node.memory()))
    }

    /// Runs a session that is open already.
    pub(crate) fn of<P: Protocol + 'static>(session: ClientSession<P>) -> Self {
        Self::scaled_to(session, Arc::default())
    }

    fn scaled_to<P: Protocol + 'static>(
        session: ClientSession<P>,
        memory: Arc<MemoryBudget>,
    ) -> Self {
        let task = Task {
            session,
            memory,
            pending: Vec::new(),
            needs_more: false,
            spooled: MemoryFile::default(),
            has_unread: false,
            is_woken: Arc::new(Flag(AtomicBool::new(true))),
        };
        Self { task: Box::new(task), buffers: Buffers::default() }
    }

    /// Returns the buffer to which the client appends its bytes.
    pub(crate) fn output(&mut self) -> &mut Vec<u8> {
        &mut self.buffers.unread
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) {
        self.buffers.unread.extend_from_slice(bytes);
    }

    /// Takes the bytes that the node has written. They end with a complete frame.
    pub(crate) fn read(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.buffers.received)
    }

    /// Stops or resumes the client's reading.
    pub(crate) fn set_reading(&mut self, is_reading: bool) {
        self.buffers.is_full = !is_reading;
        self.task.wake();
    }

    /// Closes the client's side. The node can still read what it has written.
    pub(crate) fn end(&mut self) {
        self.buffers.is_ended = true;
        self.task.wake();
    }

    pub(crate) fn is_reading(&self) -> bool {
        !self.buffers.is_full
    }

    /// Returns whether the node has not consumed everything that the client has written.
    pub(crate) fn is_blocked(&self) -> bool {
        !self.buffers.unread.is_empty() || self.task.has_pending_input()
    }

    /// Returns whether the node would now read the end of the input, if its client had closed it.
    pub(crate) fn is_at_end(&self, now: Timestamp) -> bool {
        !self.is_blocked() && self.task.wants_read(now)
    }

    /// Returns whether the node has begun to close the connection, which the client may not know.
    pub(crate) fn is_closing(&self) -> bool {
        self.task.is_closing()
    }

    /// Returns whether the server would run the connection's task now.
    pub(crate) fn is_due(&self, now: Timestamp) -> bool {
        self.task.is_due(&self.buffers, now)
    }

    /// Runs the connection's task once. Returns whether the node keeps the socket open.
    pub(crate) fn poll(&mut self, now: Timestamp) -> bool {
        self.task.run(&mut self.buffers, now)
    }

    /// Resets the connection, which discards the bytes that the node has not read.
    pub(crate) fn close(mut self, now: Timestamp) {
        self.task.disconnect(now);
    }
}

impl<P: Protocol> Task<P> {
    fn can_read(&self, buffers: &Buffers) -> bool {
        !buffers.unread.is_empty() && self.session.read_limit() > 0
    }

    fn has_pending_frames(&self) -> bool {
        !self.pending.is_empty() && !self.needs_more
    }

    fn can_receive(&self, buffers: &Buffers, now: Timestamp) -> bool {
        self.session.wants_read(now) && (self.has_pending_frames() || self.can_read(buffers))
    }

    /// Like the server, it reads only when the session needs more than the pending bytes.
    fn receive(&mut self, buffers: &mut Buffers, now: Timestamp) {
        if self.has_pending_frames() {
            self.receive_pending(now);
            if !self.needs_more || !self.can_read(buffers) {
                return;
            }
        }
        let read_bytes = READ_BYTES.min(self.memory.limits().huge / READS_PER_HUGE_MESSAGE);
        let n_bytes = buffers.unread.len().min(self.session.read_limit()).min(read_bytes);
        self.pending.extend(buffers.unread.drain(..n_bytes));
        self.receive_pending(now);
    }

    fn receive_pending(&mut self, now: Timestamp) {
        let n_used = self.session.receive(&self.pending, now);
        self.pending.drain(..n_used);
        self.needs_more = n_used == 0 && self.session.wants_read(now);
    }

    /// Counts unread output, and moves it out of a node that is short of memory.
    fn spool(&mut self, now: Timestamp) {
        self.session.note_unwritten(now);
        let is_unread =
            self.session.output().holds_memory() || self.session.has_proxied_deliveries();
        let mut has_more = is_unread && self.memory.is_short();
        self.has_unread = is_unread && !has_more;
        while has_more {
            let output = self.session.output();
            self.spooled.append(output).unwrap();
            output.withheld_mut().store(|| Box::new(MemoryFile::default())).unwrap();
            has_more = self.session.deliver_for_disk(now);
        }
    }

    fn write(&mut self, received: &mut Vec<u8>) {
        let output = self.session.output();
        if output.released_len() > 0 {
            received.extend(self.spooled.read(output, usize::MAX).unwrap());
            output.advance(output.released_len());
            self.is_woken.wake_by_ref();
        }
        while !output.is_empty() {
            let mut slices = [IoSlice::new(&[])];
            output.chunks(&mut slices);
            let len = slices[0].len();
            received.extend_from_slice(&slices[0]);
            output.advance(len);
            // The session counts its output when it runs.
            self.is_woken.wake_by_ref();
        }
    }
}

impl<P: Protocol> AnyTask for Task<P> {
    fn is_due(&self, buffers: &Buffers, now: Timestamp) -> bool {
        self.is_woken.0.load(Ordering::Relaxed)
            || self.session.has_work()
            || self.session.next_deadline().is_some_and(|at| at <= now)
            || self.can_receive(buffers, now)
            || self.has_unread && self.memory.is_short()
    }

    fn run(&mut self, buffers: &mut Buffers, now: Timestamp) -> bool {
        self.is_woken.0.store(false, Ordering::Relaxed);
        self.has_unread = false;
        if buffers.is_ended {
            self.session.note_client_left(now);
        }
        if self.can_receive(buffers, now) {
            self.receive(buffers, now);
        }
        self.session.run(now, &Waker::from(Arc::clone(&self.is_woken)));
        if !self.pending.is_empty() && self.session.take_close_notice() {
            self.needs_more = false;
        }
        self.session.note_idle(buffers.unread.is_empty() && self.pending.is_empty(), now);
        match self.session.output_state(|| now) {
            OutputState::Writable if buffers.is_full => self.spool(now),
            OutputState::Writable => {
                self.write(&mut buffers.received);
                if self.session.output().holds_memory() {
                    self.spool(now);
                }
            }
            OutputState::Held => return true,
            OutputState::Stale => return false,
        }
        !self.session.is_closed()
    }

    fn wake(&self) {
        self.is_woken.wake_by_ref();
    }

    fn wants_read(&self, now: Timestamp) -> bool {
        self.session.wants_read(now)
    }

    fn is_closing(&self) -> bool {
        self.session.protocol().state() == ConnectionState::Closing
    }

    fn has_pending_input(&self) -> bool {
        !self.pending.is_empty()
    }

    fn disconnect(&mut self, now: Timestamp) {
        self.session.disconnect(now);
    }
}
