//! Holds the answer to a bind until its recent history has been replayed.

use std::collections::BTreeMap;

use leveret_engine::BindingSpec;
use parking_lot::Mutex;

/// Identifies a hold. A later hold has a higher number.
pub(crate) type HoldNumber = u64;

type Answer = Box<dyn FnOnce() + Send>;

/// The holds of all replays that run in steps.
#[derive(Default)]
pub(crate) struct ReplayHolds {
    /// No other lock is taken under this one.
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    holds: BTreeMap<HoldNumber, Hold>,
    last_number: HoldNumber,
}

struct Hold {
    binding: BindingSpec,
    answers: Vec<Answer>,
}

impl Hold {
    fn is_for(&self, binding: &BindingSpec) -> bool {
        let own = &self.binding;
        own.vhost == binding.vhost
            && own.source == binding.source
            && own.destination == binding.destination
    }
}

impl ReplayHolds {
    /// Begins the hold of a new binding's replay.
    pub(crate) fn begin(&self, binding: &BindingSpec) -> HoldNumber {
        let mut inner = self.inner.lock();
        inner.last_number += 1;
        let number = inner.last_number;
        inner.holds.insert(number, Hold { binding: binding.clone(), answers: Vec::new() });
        number
    }

    /// Ends a hold, and gives its answers. The caller holds no lock.
    pub(crate) fn end(&self, number: HoldNumber) {
        let hold = self.inner.lock().holds.remove(&number);
        let Some(hold) = hold else { unreachable!("a hold ends once") };
        hold.answers.into_iter().for_each(|answer| answer());
    }

    pub(crate) fn has_any(&self) -> bool {
        !self.inner.lock().holds.is_empty()
    }

    pub(crate) fn holds_answer(&self, binding: &BindingSpec) -> bool {
        self.inner.lock().holds.values().any(|hold| hold.is_for(binding))
    }

    /// Calls `answer` when the binding's replay has ended, or at once if it has none.
    pub(crate) fn answer_after(&self, binding: &BindingSpec, answer: Answer) {
        let mut inner = self.inner.lock();
        if let Some(hold) = inner.holds.values_mut().rfind(|hold| hold.is_for(binding)) {
            return hold.answers.push(answer);
        }
        drop(inner);
        answer();
    }
}
