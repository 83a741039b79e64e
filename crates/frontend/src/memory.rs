//! The node's memory budget for messages. A large body counts from its announced size until the
//! last reference to it is dropped. All other bytes count in bulk, at the place that holds them.
//!
//! A [`Charge`] counts memory that exists. A [`Reservation`] waits in line for memory that is about
//! to be used, by an upload or by a chunk that is read from disk.
//!
//! *Invariant:* one reservation at a time has the *overdraft*, with which it can finish beyond the
//! limit. Half-received messages therefore cannot wait for each other for good.

mod closes;
mod holders;
mod line;
mod stalled;
#[cfg(test)]
mod tests;
mod waiters;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Waker;

use bytes::Bytes;
use leveret_model::{Block, ConnectionId};
use parking_lot::Mutex;

use self::holders::Account;
use self::line::{Line, Usage};
use self::waiters::{Ticket, Waiter};

pub use self::closes::{CloseCounts, CloseReason};
pub use self::holders::Holder;
pub use self::line::Admission;
pub use self::stalled::StalledPublishes;

/// The size up to which a message needs no room in the budget, and its body carries no charge.
pub const UNCOUNTED_BYTES_MAX: usize = leveret_model::block::UNCOUNTED_BYTES_MAX;

/// The divisor of the limit that gives [`MemoryLimits::vhost_share`].
const VHOST_SHARE: usize = 32;

/// The purpose of charged memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryUse {
    /// The reservations of large messages that are being received from clients.
    Uploads,
    /// The input that has arrived without such a reservation, and is incomplete or unparsed.
    Unreserved,
    /// Large bodies wherever they are, and the frames that wait for a peer connection.
    Messages,
    /// Chunks that are being read from disk, or that a large body keeps in memory.
    Reads,
    /// The blocks in queues besides their large bodies, as of the last memory check.
    Queued,
    /// The same for the deliveries from other nodes that no connection has taken.
    Deliveries,
    /// Output that clients have not read.
    Output,
    /// Small messages that wait for a disk that is behind, or for another node.
    Unstored,
    /// The ops in replication logs.
    Logs,
    /// Input that waits for an answer of the node or of an authentication backend.
    HeldInput,
    /// The messages of clients whose copies are made in steps, besides their large bodies.
    FanOuts,
}

/// Returns the bytes of a block besides the bodies that [`MemoryBudget::track`] counts.
#[must_use]
pub fn untracked_bytes(block: &Block) -> usize {
    let bodies = block.shared_bodies().iter().map(Bytes::len);
    block.byte_len() + bodies.filter(|len| *len <= UNCOUNTED_BYTES_MAX).sum::<usize>()
}

/// The sizes of a [`MemoryBudget`], in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    /// The total from which reservations wait.
    pub total: usize,
    /// How far one reservation may exceed that. A larger message is refused.
    pub overdraft: usize,
    /// The size above which a reservation waits for [`MemoryBudget::give_turn`].
    pub huge: usize,
}

impl MemoryLimits {
    /// The limits of a node whose memory is unknown.
    pub const NONE: Self = Self::new(usize::MAX / 4, usize::MAX / 4);

    /// Returns limits under which no reservation is huge.
    #[must_use]
    pub const fn new(total: usize, overdraft: usize) -> Self {
        Self { total, overdraft, huge: usize::MAX }
    }

    /// Returns the most that a member of a cluster may count. Beside its own reservations, it has
    /// to take what its peers have credit for, which a leader holds in a log and in a queue.
    #[doc(hidden)]
    #[must_use]
    pub fn member_peak(self) -> usize {
        3 * self.total
    }

    /// Returns the bytes that one vhost gets however full the budget is. Replication can fill it on
    /// behalf of no vhost.
    #[doc(hidden)]
    #[must_use]
    pub fn vhost_share(self) -> usize {
        self.total / VHOST_SHARE
    }

    /// Returns the size of the largest message that needs no turn.
    #[must_use]
    pub fn largest_without_turn(self) -> usize {
        self.overdraft.min(self.huge)
    }
}

/// The incomplete messages that a protocol has taken from its input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IncompleteInput {
    /// The bytes that it holds.
    pub buffered: usize,
    /// The further bytes that the client has announced.
    pub missing: usize,
    /// The size of the largest of them, as far as it is known.
    pub largest: usize,
}

impl IncompleteInput {
    /// Describes one message of `size` bytes, of which `buffered` have arrived.
    #[must_use]
    pub fn one(buffered: usize, size: usize) -> Self {
        Self { buffered, missing: size.saturating_sub(buffered), largest: size.max(buffered) }
    }

    /// Returns whether so much has arrived that an alarm lets the client finish. A blocked upload
    /// would hold memory that only its completion frees.
    #[must_use]
    pub fn is_under_way(self) -> bool {
        self.buffered > UNCOUNTED_BYTES_MAX
    }
}

/// One budget for all connections, queues and peers of a node.
#[derive(Debug)]
pub struct MemoryBudget {
    total: AtomicUsize,
    by_use: [AtomicUsize; 11],
    /// See [`Self::set_pinned_log_bytes`].
    pinned_log_bytes: AtomicUsize,
    limit: AtomicUsize,
    overdraft: AtomicUsize,
    huge: AtomicUsize,
    /// Whether the line has a waiter. Written under its lock.
    must_wake: AtomicBool,
    /// Likewise, without those that wait for a turn.
    lacks_room: AtomicBool,
    /// No other lock is taken under this one.
    line: Mutex<Line>,
    closes: CloseCounts,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self {
            total: AtomicUsize::new(0),
            by_use: Default::default(),
            pinned_log_bytes: AtomicUsize::new(0),
            limit: AtomicUsize::new(MemoryLimits::NONE.total),
            overdraft: AtomicUsize::new(MemoryLimits::NONE.overdraft),
            huge: AtomicUsize::new(MemoryLimits::NONE.huge),
            lacks_room: AtomicBool::new(false),
            must_wake: AtomicBool::new(false),
            line: Mutex::default(),
            closes: CloseCounts::default(),
        }
    }
}

impl MemoryBudget {
    /// Returns the limits.
    #[must_use]
    pub fn limits(&self) -> MemoryLimits {
        MemoryLimits {
            total: self.limit.load(Ordering::Relaxed),
            overdraft: self.overdraft.load(Ordering::Relaxed),
            huge: self.huge.load(Ordering::Relaxed),
        }
    }

    /// Changes the limits.
    pub fn set_limits(&self, limits: MemoryLimits) {
        self.limit.store(limits.total, Ordering::SeqCst);
        self.overdraft.store(limits.overdraft, Ordering::SeqCst);
        self.huge.store(limits.huge, Ordering::SeqCst);
        self.wake_admissible();
    }

    /// Returns the charged and reserved bytes.
    #[must_use]
    pub fn used(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// Returns the charged and reserved bytes of one use.
    #[inline]
    #[must_use]
    pub fn used_for(&self, purpose: MemoryUse) -> usize {
        self.by_use[purpose as usize].load(Ordering::Relaxed)
    }

    /// Returns the bytes of unreserved input, and of small messages in queues and on their way to
    /// clients. They take room, but have bounds of their own and ask for none, so nothing may wait
    /// for them for good.
    #[must_use]
    pub fn bulk(&self) -> usize {
        let uses =
            [MemoryUse::Unreserved, MemoryUse::Queued, MemoryUse::Deliveries, MemoryUse::Output];
        uses.map(|purpose| self.used_for(purpose)).iter().sum()
    }

    /// Records the size of the logs of unavailable queues, which neither grow nor shrink.
    #[doc(hidden)]
    pub fn set_pinned_log_bytes(&self, bytes: usize) {
        self.pinned_log_bytes.store(bytes, Ordering::SeqCst);
        self.wake_admissible();
    }

    /// Returns that size, or that of all logs if they have become smaller.
    #[doc(hidden)]
    #[must_use]
    pub fn pinned_log_bytes(&self) -> usize {
        self.pinned_log_bytes.load(Ordering::SeqCst).min(self.used_for(MemoryUse::Logs))
    }

    /// Records the publishes that wait for unavailable queues, so that other connections pass them.
    #[doc(hidden)]
    pub fn set_stalled_publishes(&self, stalled: StalledPublishes) {
        self.change_line(|line| line.set_stalled(stalled, self.limits().huge));
    }

    /// Returns how much of [`MemoryUse::Unstored`] those publishes took when they were recorded.
    #[doc(hidden)]
    #[must_use]
    pub fn stalled_unstored_bytes(&self) -> usize {
        self.line.lock().stalled.unstored_bytes
    }

    /// Returns whether one use takes more than the `n`th part of the limit.
    #[inline]
    #[must_use]
    pub fn exceeds_share(&self, purpose: MemoryUse, n: usize) -> bool {
        self.used_for(purpose) > self.limit.load(Ordering::Relaxed) / n
    }

    /// Returns whether unread output takes so much of the limit that connections must keep less.
    #[inline]
    #[must_use]
    pub fn has_much_unread_output(&self) -> bool {
        self.exceeds_share(MemoryUse::Output, 4)
    }

    /// Returns whether a reservation waits for room, or a new one would.
    #[inline]
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        self.lacks_room.load(Ordering::Relaxed)
            || self.total.load(Ordering::Relaxed) > self.limit.load(Ordering::Relaxed)
    }

    /// Returns whether idle queues and unread deliveries must move to disk. Neither uploads nor the
    /// next huge message may wait for their memory.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.is_exhausted() || self.has_huge()
    }

    /// Returns whether a reservation waits for room.
    #[must_use]
    pub fn has_waiters(&self) -> bool {
        self.lacks_room.load(Ordering::Relaxed)
    }

    /// Returns whether a huge reservation waits for [`Self::give_turn`].
    #[must_use]
    pub fn wants_turn(&self) -> bool {
        self.line.lock().next_huge(self.usage()).is_some()
    }

    /// Lets one huge reservation take its place in line.
    pub fn give_turn(&self) {
        self.change_line(|line| line.give_turn(self.usage()));
    }

    /// Returns whether the message of the last turn, or a later huge one, is still in memory and
    /// has not stalled.
    #[must_use]
    pub fn has_huge(&self) -> bool {
        self.line.lock().has_huge()
    }

    /// Returns the connections that wait, first in line first.
    #[must_use]
    pub fn waiting_connections(&self) -> Vec<ConnectionId> {
        self.line.lock().waiters().filter_map(|waiter| waiter.connection).collect()
    }

    /// Returns the number of reservations that wait, including that of a read from disk.
    #[must_use]
    pub fn n_waiting(&self) -> usize {
        self.line.lock().waiters().count()
    }

    /// Returns the counts of the connections that were closed for their use of memory.
    #[must_use]
    pub fn closes(&self) -> &CloseCounts {
        &self.closes
    }

    /// Counts memory that is in use already, whether there is room or not.
    #[must_use]
    pub fn charge(self: &Arc<Self>, purpose: MemoryUse, bytes: usize) -> Charge {
        let mut charge = Charge { budget: Arc::clone(self), purpose, account: None, bytes: 0 };
        charge.resize(bytes);
        charge
    }

    /// Like [`Self::charge`], for a client of `vhost`.
    #[must_use]
    pub fn charge_in(self: &Arc<Self>, vhost: &str, purpose: MemoryUse, bytes: usize) -> Charge {
        let mut charge = self.charge(purpose, bytes);
        charge.assign(self.line.lock().accounts.of_vhost(vhost));
        charge
    }

    /// Returns the same bytes. If they are large, they count until their last slice is dropped.
    #[must_use]
    pub fn track(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        self.track_as(MemoryUse::Messages, bytes)
    }

    /// Like [`Self::track`], for any use.
    #[must_use]
    pub fn track_as(self: &Arc<Self>, purpose: MemoryUse, bytes: Bytes) -> Bytes {
        if bytes.len() <= UNCOUNTED_BYTES_MAX {
            return bytes;
        }
        keep_charge(self.charge(purpose, bytes.len()), bytes)
    }

    /// Like [`Self::track`], for a large body that a client of `vhost` has published.
    #[must_use]
    pub fn track_in(self: &Arc<Self>, vhost: &str, bytes: Bytes) -> Bytes {
        let charge = self.charge_in(vhost, MemoryUse::Messages, bytes.len());
        // Another holder may be the largest now.
        self.wake_admissible();
        keep_charge(charge, bytes)
    }

    /// Prolongs the turn until the result is dropped, if `bytes` are huge.
    #[must_use]
    pub fn hold_turn(&self, bytes: usize) -> Option<Arc<()>> {
        (bytes > self.limits().huge).then(|| Arc::clone(&self.line.lock().huge_bodies))
    }

    /// Returns an empty reservation, whose place in line is behind all existing ones.
    #[must_use]
    pub fn reservation(
        self: &Arc<Self>,
        purpose: MemoryUse,
        connection: Option<ConnectionId>,
    ) -> Reservation {
        let ticket = self.line.lock().next_ticket();
        let charge = self.charge(purpose, 0);
        Reservation { charge, ticket, connection, is_waiting: false }
    }

    fn usage(&self) -> Usage {
        Usage {
            total: self.total.load(Ordering::SeqCst),
            uploads: self.used_for(MemoryUse::Uploads),
            reads: self.used_for(MemoryUse::Reads),
            bulk: self.bulk(),
            pinned: self.pinned_log_bytes(),
            limits: self.limits(),
        }
    }

    /// Changes the line, and wakes the waiter whose turn has come.
    fn change_line<R>(&self, change: impl FnOnce(&mut Line) -> R) -> R {
        let mut line = self.line.lock();
        let result = change(&mut line);
        // A release that misses this flag is seen in the usage that is read after it.
        self.must_wake.store(line.waiters().next().is_some(), Ordering::SeqCst);
        let usage = self.usage();
        self.lacks_room.store(line.in_line(usage).next().is_some(), Ordering::Relaxed);
        let waker = line.find_due(usage);
        drop(line);
        if let Some(waker) = waker {
            waker.wake();
        }
        result
    }

    fn wake_admissible(&self) {
        if self.must_wake.load(Ordering::SeqCst) {
            self.change_line(|_| ());
        }
    }
}

/// Bytes that count against a [`MemoryBudget`] until this is dropped.
#[derive(Debug)]
pub struct Charge {
    budget: Arc<MemoryBudget>,
    purpose: MemoryUse,
    account: Option<Account>,
    bytes: usize,
}

impl Charge {
    /// Returns the counted bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns all bytes of its holder.
    #[must_use]
    pub fn holder_bytes(&self) -> usize {
        self.account.as_ref().map_or(0, Account::bytes)
    }

    /// Returns a further charge with the same use and holder. It takes no lock.
    #[must_use]
    pub fn another(&self, bytes: usize) -> Self {
        let mut charge = self.budget.charge(self.purpose, bytes);
        if let Some(account) = &self.account {
            charge.assign(account.clone());
        }
        charge
    }

    /// Changes the counted bytes, whether there is room or not.
    pub fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if let Some(account) = &self.account {
            account.resize(before, bytes);
        }
        let total = &self.budget.total;
        let own = &self.budget.by_use[self.purpose as usize];
        if bytes > before {
            own.fetch_add(bytes - before, Ordering::Relaxed);
            total.fetch_add(bytes - before, Ordering::SeqCst);
        } else if bytes < before {
            own.fetch_sub(before - bytes, Ordering::Relaxed);
            total.fetch_sub(before - bytes, Ordering::SeqCst);
            self.budget.wake_admissible();
        }
    }

    fn assign(&mut self, account: Account) {
        account.resize(0, self.bytes);
        if let Some(previous) = self.account.replace(account) {
            previous.resize(self.bytes, 0);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// A [`Charge`] that grows only when the budget has room and its turn has come.
#[derive(Debug)]
pub struct Reservation {
    charge: Charge,
    ticket: Ticket,
    connection: Option<ConnectionId>,
    is_waiting: bool,
}

impl Reservation {
    /// Returns the reserved bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.charge.bytes
    }

    /// Returns all bytes of its holder.
    #[must_use]
    pub fn holder_bytes(&self) -> usize {
        self.charge.holder_bytes()
    }

    /// Asks for `bytes` in all. While it has to wait, `waker` is woken when to ask again.
    pub fn grow_to(&mut self, bytes: usize, waker: &Waker) -> Admission {
        if bytes <= self.bytes() {
            if self.is_waiting {
                self.shrink_to(self.bytes());
            }
            return Admission::Granted;
        }
        let budget = Arc::clone(&self.charge.budget);
        let more = bytes - self.bytes();
        let waiter = Waiter {
            held: self.bytes(),
            more,
            connection: self.connection,
            account: self.charge.account.clone(),
            is_read: self.charge.purpose == MemoryUse::Reads,
            waker: waker.clone(),
        };
        budget.change_line(|line| {
            let admission = line.request(self.ticket, waiter, budget.usage());
            self.is_waiting = admission == Admission::Waiting;
            if admission == Admission::Granted {
                self.charge.resize(bytes);
            }
            admission
        })
    }

    /// Counts its bytes for `holder` from now on.
    pub fn assign(&mut self, holder: Holder<'_>) {
        let budget = Arc::clone(&self.charge.budget);
        budget.change_line(|line| {
            let account = match holder {
                Holder::Vhost(name) => line.accounts.of_vhost(name),
                Holder::SlowUploads => line.accounts.of_slow_upload(self.charge.account.as_ref()),
            };
            self.charge.assign(account);
        });
    }

    /// Returns whether its last request waits in line.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Returns whether it has the overdraft or a turn, for which others wait.
    #[must_use]
    pub fn has_precedence(&self) -> bool {
        self.charge.budget.line.lock().has_precedence(self.ticket)
    }

    /// Counts at least `bytes`, which are in use already.
    pub fn cover(&mut self, bytes: usize) {
        self.charge.resize(bytes.max(self.bytes()));
    }

    /// Counts only `bytes`, and stops waiting. It keeps its place for the next request.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.charge.resize(bytes);
        self.is_waiting = false;
        let budget = &self.charge.budget;
        budget.change_line(|line| line.withdraw(self.ticket, bytes, budget.usage()));
    }

    /// Like [`Self::shrink_to`], and takes the last place in line.
    pub fn restart(&mut self, bytes: usize) {
        self.charge.resize(bytes);
        self.is_waiting = false;
        let budget = &self.charge.budget;
        self.ticket = budget.change_line(|line| line.replace(self.ticket, bytes, budget.usage()));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.charge.resize(0);
        self.charge.budget.change_line(|line| line.remove(self.ticket));
    }
}

/// Returns the same bytes, which keep `charge` and any turn until their last slice is dropped.
fn keep_charge(charge: Charge, bytes: Bytes) -> Bytes {
    let turn = charge.budget.hold_turn(bytes.len());
    with_guard(bytes, (charge, turn))
}

/// Returns the same bytes, which keep `guard` until their last slice is dropped.
#[must_use]
pub fn with_guard(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Guarded { bytes, _guard: guard })
}

struct Guarded<G> {
    bytes: Bytes,
    _guard: G,
}

impl<G> AsRef<[u8]> for Guarded<G> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
