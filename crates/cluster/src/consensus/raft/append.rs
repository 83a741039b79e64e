//! Sends `AppendEntries` to one follower over a connection of any speed.
//!
//! openraft abandons a request after one heartbeat interval and then repeats it. On a slow or
//! distant connection no request would ever complete, and the copies would fill the connection. A
//! request therefore runs in a task of its own, and a repetition waits for that task instead of
//! sending anything again.

use openraft::EntryPayload;
use openraft::error::Unreachable;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::task::JoinHandle;

use super::types::{Config, RaftEntry, RaftLogId, Vote};

/// The size from which a request is bulk traffic, which heartbeats must not wait behind.
pub(super) const BULK_BYTES: usize = 16 << 10;

/// The outcome of one request.
pub(super) type AppendResult = Result<AppendEntriesResponse<u64>, Unreachable>;

/// A follower's log is shorter than it has acknowledged.
#[derive(Debug, thiserror::Error)]
#[error("node {0} has lost Raft entries that it had acknowledged")]
struct LogRolledBack(u64);

/// The requests in flight to one follower.
pub(super) struct Appender {
    to: u64,
    /// The highest index that the follower has acknowledged. It detects a log rollback before
    /// openraft does, because openraft treats one as its own bug and shuts down.
    matched: Option<u64>,
    is_rollback_logged: bool,
    entries: Option<InFlight>,
    /// Separate from `entries`, because openraft sends heartbeats between two repetitions.
    heartbeat: Option<InFlight>,
}

struct InFlight {
    vote: Vote,
    prev: Option<RaftLogId>,
    /// The last entry of the request, or `prev` if it has none.
    last: Option<RaftLogId>,
    task: JoinHandle<AppendResult>,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Appender {
    pub(super) fn new(to: u64) -> Self {
        Self { to, matched: None, is_rollback_logged: false, entries: None, heartbeat: None }
    }

    /// Sends `request` with `send`, unless an earlier call has sent a prefix of it. Dropping the
    /// future does not cancel the request.
    pub(super) async fn append<F: Future<Output = AppendResult> + Send + 'static>(
        &mut self,
        mut request: AppendEntriesRequest<Config>,
        send: impl Fn(AppendEntriesRequest<Config>) -> F,
    ) -> AppendResult {
        let vote = request.vote;
        let prev = request.prev_log_id;
        let wanted = last_of(&request);
        let slot = if request.entries.is_empty() { &mut self.heartbeat } else { &mut self.entries };
        slot.take_if(|sent| sent.vote != vote || sent.prev != prev || sent.last > wanted);
        if slot.is_some() {
            // Keep the follower from starting an election meanwhile.
            tokio::spawn(send(keepalive(vote, request.leader_commit)));
        }
        let in_flight = slot.get_or_insert_with(|| {
            let bytes: usize = request.entries.iter().map(payload_bytes).sum();
            if bytes >= BULK_BYTES && index(prev) > self.matched {
                // The logs may not match at `prev`, so ask before sending that much.
                request.entries.clear();
            }
            InFlight { vote, prev, last: last_of(&request), task: tokio::spawn(send(request)) }
        });
        let result = (&mut in_flight.task).await;
        let last = in_flight.last;
        *slot = None;
        match result.map_err(|error| Unreachable::new(&error))?? {
            AppendEntriesResponse::Success => {
                self.matched = self.matched.max(index(last));
                Ok(match last == wanted {
                    true => AppendEntriesResponse::Success,
                    false => AppendEntriesResponse::PartialSuccess(last),
                })
            }
            AppendEntriesResponse::Conflict if prev.is_some() && index(prev) <= self.matched => {
                Err(self.rolled_back())
            }
            response => Ok(response),
        }
    }

    fn rolled_back(&mut self) -> Unreachable {
        if !std::mem::replace(&mut self.is_rollback_logged, true) {
            tracing::error!(
                node = self.to,
                "peer has lost Raft entries that it had acknowledged, probably because its data directory is an older copy; remove it with `leveret cluster forget` and rejoin it with an empty directory"
            );
        }
        Unreachable::new(&LogRolledBack(self.to))
    }
}

/// Returns a request that matches every log and only asserts the leadership of `vote`. The follower
/// commits no further than the entries that it has accepted from this leader.
pub(super) fn keepalive(vote: Vote, commit: Option<RaftLogId>) -> AppendEntriesRequest<Config> {
    AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: commit }
}

/// Returns the encoded size of an entry's changes.
pub(super) fn payload_bytes(entry: &RaftEntry) -> usize {
    if let EntryPayload::Normal(batch) = &entry.payload { batch.bytes().len() } else { 0 }
}

fn last_of(request: &AppendEntriesRequest<Config>) -> Option<RaftLogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

fn index(log: Option<RaftLogId>) -> Option<u64> {
    log.map(|log| log.index)
}
