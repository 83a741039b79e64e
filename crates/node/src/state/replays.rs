//! The replays of recent histories that run in steps, with the binds that wait for them.

use std::collections::BTreeSet;
use std::sync::Arc;

use leveret_engine::exchange::RetainedMessage;
use leveret_engine::{BindingSpec, QueueId, Timestamp};
use parking_lot::Mutex;

use super::timers::Armed;

type Answer = Box<dyn FnOnce() + Send>;

/// Recent messages for a new binding.
pub(crate) struct Replay {
    /// A replay in steps ends early if this is removed.
    pub(crate) binding: BindingSpec,
    /// The destination, unless that is an exchange.
    pub(crate) queue: Option<QueueId>,
    /// Oldest first. Replays that began with the same history share the list.
    pub(crate) messages: Arc<Vec<RetainedMessage>>,
}

/// A replay in a [`ReplayLine`].
pub(crate) struct SteppedReplay {
    pub(crate) replay: Replay,
    /// No other lock is taken under this one.
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    n_sent: usize,
    reached: BTreeSet<QueueId>,
    sent_at: Timestamp,
}

impl SteppedReplay {
    pub(crate) fn n_sent(&self) -> usize {
        self.progress.lock().n_sent
    }

    pub(crate) fn n_unsent(&self) -> usize {
        self.replay.messages.len() - self.n_sent()
    }

    /// Returns the queues that it has published to, and the time of its last publish.
    pub(crate) fn reached(&self) -> (Vec<QueueId>, Timestamp) {
        let progress = self.progress.lock();
        (progress.reached.iter().copied().collect(), progress.sent_at)
    }

    /// Records that the next message was published to `queues`.
    pub(crate) fn note_sent(&self, queues: &[QueueId], now: Timestamp) {
        let mut progress = self.progress.lock();
        progress.reached.extend(queues);
        progress.n_sent += 1;
        progress.sent_at = now;
    }

    fn is_for(&self, binding: &BindingSpec) -> bool {
        let own = &self.replay.binding;
        own.vhost == binding.vhost
            && own.source == binding.source
            && own.destination == binding.destination
    }
}

/// The replays that have not ended.
#[derive(Default)]
pub(crate) struct ReplayLine {
    /// Oldest first. No other lock is taken under this one.
    entries: Mutex<Vec<(Arc<SteppedReplay>, Vec<Answer>)>>,
    pub(crate) armed: Armed,
}

impl ReplayLine {
    pub(crate) fn push(&self, replay: Replay) {
        let stepped = SteppedReplay { replay, progress: Mutex::default() };
        self.entries.lock().push((Arc::new(stepped), Vec::new()));
    }

    /// Returns the replays, oldest first.
    pub(crate) fn all(&self) -> Vec<Arc<SteppedReplay>> {
        self.entries.lock().iter().map(|(stepped, _)| Arc::clone(stepped)).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.lock().is_empty()
    }

    /// Returns the number of messages that wait to be replayed.
    pub(crate) fn n_unsent(&self) -> u64 {
        self.all().iter().map(|stepped| stepped.n_unsent() as u64).sum()
    }

    /// Returns the memory of the lists of a vhost's replays, without the messages.
    pub(crate) fn list_bytes(&self, vhost: &str) -> usize {
        let all = self.all();
        let own = all.iter().filter(|stepped| *stepped.replay.binding.vhost == *vhost);
        let lists = own.map(|stepped| &stepped.replay.messages);
        let distinct = BTreeSet::from_iter(lists.map(|list| (Arc::as_ptr(list), list.len())));
        distinct.iter().map(|(_, len)| len * size_of::<RetainedMessage>()).sum()
    }

    /// Removes a replay, and answers its binds. The caller holds no lock.
    pub(crate) fn end(&self, ended: &Arc<SteppedReplay>) {
        let mut entries = self.entries.lock();
        let at = entries.iter().position(|(stepped, _)| Arc::ptr_eq(stepped, ended));
        let Some(at) = at else { unreachable!("a replay ends once") };
        let (_, answers) = entries.remove(at);
        drop(entries);
        answers.into_iter().for_each(|answer| answer());
    }

    pub(crate) fn has_replay_for(&self, binding: &BindingSpec) -> bool {
        self.entries.lock().iter().any(|(stepped, _)| stepped.is_for(binding))
    }

    /// Calls `answer` when the binding's replay has ended, or at once if it has none.
    pub(crate) fn answer_after(&self, binding: &BindingSpec, answer: Answer) {
        let mut entries = self.entries.lock();
        if let Some((_, answers)) = entries.iter_mut().rfind(|(it, _)| it.is_for(binding)) {
            return answers.push(answer);
        }
        drop(entries);
        answer();
    }
}
