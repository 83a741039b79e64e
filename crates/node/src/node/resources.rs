//! What a node knows of its host's memory and disk, besides the budget for messages.

use std::path::{Path, PathBuf};

use leveret_engine::Timestamp;
use leveret_frontend::memory::MemoryUse;
use tracing::{info, warn};

use crate::proxy::OriginProxy;
use crate::routing::Router;
use crate::state::{HistoryReading, IndexReading, NodeState, Turn};

/// The divisor of a limit below which the estimate for the objects cannot be why it is reached.
const CAUSE_SHARE: u64 = 32;

/// The divisor of that limit which gives the memory that must be freed to end the refusals.
/// Resident memory varies between two checks, and would end and begin them in turn.
const RESUME_SHARE: u64 = 32;

/// The part of a node that the server fits to its host.
#[derive(Clone, Copy)]
pub struct Resources<'a> {
    pub(super) state: &'a NodeState,
    pub(super) origin: &'a OriginProxy,
    pub(super) router: &'a Router,
}

impl<'a> Resources<'a> {
    /// Bounds what clients create, which is unlimited until then, by the host's memory.
    pub fn set_client_object_memory(self, memory_bytes: u64) {
        self.state.objects().set_memory(memory_bytes);
    }

    /// Returns the bytes of what clients have created, and the node's bound on them.
    #[must_use]
    pub fn client_object_bytes(self) -> (usize, usize) {
        let limit = self.state.objects().limit(&self.state.topology().read());
        (self.state.objects().used(), limit)
    }

    /// Estimates the most that the present objects take in a Raft snapshot.
    #[doc(hidden)]
    #[must_use]
    pub fn snapshot_bytes_max(self) -> u64 {
        self.state.topology().read().snapshot_bytes_max()
    }

    /// Refuses new queues, exchanges, bindings and offset names while such objects have taken the
    /// process beyond `limit` bytes. `resident` measures it.
    pub fn limit_objects(self, limit: u64, resident: impl FnOnce() -> u64) {
        let topology = self.state.topology();
        let estimate = topology.read().object_bytes() + self.state.objects().used() as u64;
        let memory = self.state.memory();
        // Small bodies that queues share count once for each, and so far more than is resident.
        let messages = memory.used().saturating_sub(memory.used_for(MemoryUse::Queued));
        let was_full = topology.read().is_memory_full();
        let level = if was_full { limit - limit / RESUME_SHARE } else { limit };
        let is_full =
            estimate > limit / CAUSE_SHARE && resident().saturating_sub(messages as u64) > level;
        if is_full == was_full {
            return;
        }
        topology.write().set_memory_full(is_full);
        if is_full {
            warn!(limit, "memory is nearly full; refusing new queues and bindings");
        } else {
            info!("accepting new queues and bindings again");
        }
    }

    /// Limits the memory of all recent histories, so that they cannot keep the process above the
    /// `watermark` for good. Call it at the start and after each memory check.
    pub fn limit_histories(self, watermark: u64, resident: u64, now: Timestamp) {
        let exchanges = self.state.exchanges();
        let histories = exchanges.history_bytes() as u64;
        let is_replaying = self.is_replaying();
        let reading = HistoryReading { histories, resident, watermark, is_replaying };
        exchanges.limit_histories(reading, now);
        let journal = self.state.journal();
        if exchanges.are_histories_blamed() && !journal.has_paging_request() {
            // Unlike an eviction, that loses nothing.
            journal.request_paging(journal.step_bytes());
        }
    }

    /// Pauses fan-outs and large commits that go on filling the memory above the watermark. Call it
    /// after each memory check, once clients can connect, because only they end a pause.
    #[doc(hidden)]
    pub fn limit_indexes(self, is_above_watermark: bool) {
        self.state.index_growth().note_check(&IndexReading {
            index_bytes: self.state.queues().usage().total().index_bytes,
            budget_bytes: self.state.memory().limits().total,
            is_above_watermark,
        });
    }

    /// Returns whether a bind waits for the replay of a recent history.
    #[must_use]
    pub fn is_replaying(self) -> bool {
        !self.state.replays().is_empty()
    }

    /// Returns the number of messages of recent histories that wait to be replayed.
    #[must_use]
    pub fn n_unreplayed(self) -> u64 {
        self.state.replays().n_unsent()
    }

    /// Runs a step of those replays, for a caller that does not run the node's timers yet.
    pub fn continue_replays(self, now: Timestamp) {
        self.router.copier().continue_fan_outs(&mut Turn::new(now));
        self.router.continue_replays(&mut Turn::new(now));
    }

    /// Takes turns with the other members in moving huge messages. Call it after each memory check.
    pub fn review_huge_turns(self, now: Timestamp) {
        let state = self.state;
        state.huge_turns().review(state.memory(), state.memory_credit(), state.peers(), now);
    }

    /// Returns the number of dead letters in queues which a restart does not restore, and of the
    /// copies that wait for a step.
    #[must_use]
    pub fn n_volatile_letters(self) -> u64 {
        let (queues, deleted) = self.state.queues().all_and_deleted();
        let transient = queues.iter().filter(|cell| !cell.is_stored() || cell.id.is_transient());
        let parked = transient.chain(deleted.closing.values());
        let n_parked: u64 = parked.map(|cell| cell.queue.lock().counts().dead).sum();
        n_parked + self.state.fan_outs().n_recipients() as u64
    }

    /// Returns a count that grows while large commits or batches make progress.
    #[must_use]
    pub fn n_continued_turns(self) -> usize {
        self.state.connections().n_continued_turns()
    }

    /// Returns the number of publishes that wait to be sent, unless for a majority.
    #[must_use]
    pub fn n_unsent_publishes(self) -> u64 {
        self.origin.publishes().n_unsent()
    }

    /// Sends those publishes although a replica lacks room, because a shutdown would lose them.
    pub fn send_without_credit(self) {
        self.state.memory_credit().lift_limit();
    }

    /// Sets [`Self::spool_directory`]. Only the first call has an effect.
    pub fn set_spool_directory(self, directory: PathBuf) {
        let _ = self.state.spool_directory().set(directory);
    }

    /// Returns where the drivers of sessions may keep output that clients do not read.
    #[must_use]
    pub fn spool_directory(self) -> Option<&'a Path> {
        self.state.spool_directory().get().map(PathBuf::as_path)
    }
}
