//! Limits the concurrent replays of each vhost.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The maximum number of concurrent replays in one vhost. Further ones wait.
const REPLAYS_MAX: usize = 8;

/// The slots of each vhost that has a replay.
#[derive(Default)]
pub(super) struct ReplaySlots(Mutex<HashMap<Arc<str>, Arc<Semaphore>>>);

impl ReplaySlots {
    pub(super) fn of(&self, vhost: &Arc<str>) -> Arc<Semaphore> {
        let mut by_vhost = self.0.lock();
        by_vhost.retain(|_, slots| Arc::strong_count(slots) > 1);
        let new = || Arc::new(Semaphore::new(REPLAYS_MAX));
        Arc::clone(by_vhost.entry(Arc::clone(vhost)).or_insert_with(new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_vhost_has_its_own_replay_slots() {
        let slots = ReplaySlots::default();
        let take = |vhost: &str| slots.of(&vhost.into()).try_acquire_owned().ok();
        let held = Vec::from_iter(std::iter::from_fn(|| take("a")).take(99));
        assert_eq!((held.len(), take("b").is_some()), (REPLAYS_MAX, true));
    }
}
