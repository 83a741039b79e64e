//! The state that a link's transfers pass on from one attempt to the next. A shovel also stores a
//! part of it, for its next start on any node.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use leveret_model::Timestamp;
use leveret_model::link::{Landmark, LinkProgress, StreamPosition};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::{LinkContext, LinkError, Services, log};

/// The longest time for which a change is not stored, and the pause after a failure to store it.
const STORE_DELAY: Duration = Duration::from_secs(1);

/// A handle to that state. It lasts while the link stays on its node with its definition.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Notify,
    hurried: Notify,
    /// The last revision that is stored.
    stored: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    record: LinkProgress,
    /// The position that the first message of a stream completes.
    start: StreamPosition,
    /// Whether the source is known to be no stream, although its messages may have the header of
    /// one that they were once in.
    is_queue: bool,
    is_stored: bool,
    was_rejected: bool,
    n_unroutable: u64,
}

impl Progress {
    /// Returns the progress of a link whose source is never a stream.
    pub(crate) fn of_queue() -> Self {
        let progress = Self::default();
        progress.rule_out_stream();
        progress
    }

    /// Adopts the stored record if it is newer, as it is after the shovel has run elsewhere.
    pub(crate) fn load(&self, cx: &LinkContext, defined_at: Option<Timestamp>) {
        let Some(store) = store_of(cx) else { return };
        let stored = store.load_progress();
        self.0.state.lock().is_stored = true;
        if let Some(stored) = stored.filter(|it| it.revision > self.revision()) {
            self.0.stored.send_replace(stored.revision);
            self.0.state.lock().record = stored;
            self.update(|record| record.defined_at = defined_at);
        }
        self.0.state.lock().record.defined_at = defined_at;
    }

    /// Stores the changes, until it is dropped.
    pub(crate) async fn keep_stored(&self, cx: &LinkContext) -> Infallible {
        loop {
            self.0.changed.notified().await;
            let _is_hurried = timeout(STORE_DELAY, self.0.hurried.notified()).await;
            while let Err(error) = self.store(cx).await {
                log::warning(cx, &error.to_string());
                sleep(STORE_DELAY).await;
            }
        }
    }

    /// Stores the record if it has changed.
    pub(crate) async fn store(&self, cx: &LinkContext) -> Result<(), LinkError> {
        let record = self.record();
        let stored = *self.0.stored.borrow();
        if record.revision <= stored {
            return Ok(());
        }
        let Some(store) = store_of(cx) else { return Ok(()) };
        let revision = record.revision;
        let result = store.store_progress(Some(record)).await;
        result.map_err(|error| error.context("cannot store the progress"))?;
        self.0.stored.send_modify(|stored| *stored = revision.max(*stored));
        Ok(())
    }

    pub(crate) fn has_been_stored(&self) -> bool {
        *self.0.stored.borrow() > 0
    }

    pub(crate) fn record(&self) -> LinkProgress {
        self.0.state.lock().record.clone()
    }

    /// Changes the record. If it then differs, it gets a new revision.
    pub(crate) fn update(&self, change: impl FnOnce(&mut LinkProgress)) {
        let record = &mut self.0.state.lock().record;
        let before = record.clone();
        change(record);
        if *record != before {
            record.revision += 1;
            self.0.changed.notify_one();
        }
    }

    /// Has the next change stored without delay.
    pub(super) fn hurry(&self) {
        self.0.hurried.notify_one();
    }

    pub(super) fn revision(&self) -> u64 {
        self.0.state.lock().record.revision
    }

    /// Subscribes to the stored revision, if the record is stored at all.
    pub(super) fn stored_revision(&self) -> Option<watch::Receiver<u64>> {
        self.0.state.lock().is_stored.then(|| self.0.stored.subscribe())
    }

    /// Updates the countdown, if there is one.
    pub(crate) fn set_remaining(&self, n: u64) {
        self.update(|record| {
            if let Some(countdown) = &mut record.countdown {
                countdown.n_remaining = n;
            }
        });
        self.hurry();
    }

    /// Returns the offset at which to resume a stream. A stream does not redeliver by itself.
    pub(super) fn stream_offset(&self) -> Option<i64> {
        Some(self.0.state.lock().record.stream?.next)
    }

    /// Records the offset of the first message that has yet to be forwarded, and the last message
    /// that has arrived.
    pub(super) fn set_stream_offset(&self, next: i64, landmark: Option<Landmark>) {
        let start = self.0.state.lock().start;
        self.update(|record| record.stream = Some(StreamPosition { next, landmark, ..start }));
    }

    /// Records that the source may be a stream, and forgets a position for another `selection`.
    pub(crate) fn expect_stream(&self, selection: u64, stream_id: Option<u64>) {
        self.update(|record| record.stream = record.stream.filter(|it| it.selection == selection));
        let state = &mut *self.0.state.lock();
        state.start = StreamPosition { selection, stream_id, ..StreamPosition::default() };
        state.is_queue = false;
    }

    pub(crate) fn may_be_stream(&self) -> bool {
        !self.0.state.lock().is_queue
    }

    /// Records that the source is no stream.
    pub(crate) fn rule_out_stream(&self) {
        self.0.state.lock().is_queue = true;
        self.update(|record| record.stream = None);
    }

    /// Counts messages that have reached no queue, and returns their total.
    pub(super) fn add_unroutable(&self, n: u64) -> u64 {
        let total = &mut self.0.state.lock().n_unroutable;
        *total += n;
        *total
    }

    /// Returns whether the destination last failed by rejecting a message.
    pub(super) fn was_rejected(&self) -> bool {
        self.0.state.lock().was_rejected
    }

    pub(super) fn set_rejected(&self, was_rejected: bool) {
        self.0.state.lock().was_rejected = was_rejected;
    }
}

/// Returns the storage of a link, if its broker has one.
pub(crate) fn store_of(cx: &LinkContext) -> Option<&dyn Services> {
    cx.host.services().filter(|services| services.stores_progress())
}
