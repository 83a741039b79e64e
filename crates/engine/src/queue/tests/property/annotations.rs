//! The annotation steps of the property test: reasons, delays and resting consumers.

use super::Harness;
use crate::annotation::{Annotation, Reason};
use crate::ids::ConsumerId;
use crate::queue::tests::model::State;
use crate::queue::tests::support::{number_of, reason_of};

impl Harness {
    /// Annotates up to four taken messages. A reason of length 0 is empty.
    pub(super) fn annotate(&mut self, pick: usize, len: Option<usize>, delay_ms: Option<u64>) {
        let start = pick % self.taken.len().max(1);
        for (_, position, id) in self.taken.clone().into_iter().skip(start).take(4) {
            let text = len.map(|len| (id % 10).to_string().repeat(len));
            let reason = text.as_ref().map(|text| Reason::new(text.as_bytes(), text.as_bytes()));
            let annotation = Annotation { reason, delay_ms };
            self.queue.annotate(position, &annotation, self.at(), &mut self.fx);
            let has_dead_letters = self.model.settings.dead_letter.is_some();
            let message = self.model.message(id);
            message.requeue_at = delay_ms.map(|ms| self.now + ms).or(message.requeue_at);
            if let Some(text) = text.filter(|text| has_dead_letters && !text.is_empty()) {
                message.reason = Some(text);
            }
        }
    }

    pub(super) fn rest(&mut self, id: u64, ms: u64) {
        self.queue.rest_consumer(ConsumerId(id), ms, self.at(), &mut self.fx);
        self.model.rest(id, ms, self.now);
        self.credit_freed();
    }

    /// Checks the delayed messages, the stored reasons and those of the new dead letters.
    pub(super) fn check_annotations(&self) {
        let n_delayed = self.model.sum(|state| matches!(state, State::Delayed(_))).0;
        assert_eq!(self.queue.counts().delayed, n_delayed);
        let explained = self.model.messages.iter().filter(|it| it.is_live() && it.reason.is_some());
        let stored = self.queue.reasons().filter(|(_, reason)| !reason.is_empty());
        assert_eq!(stored.count(), explained.count());
        for dead in &self.fx.dead_letters {
            for record in dead.first..dead.first + dead.n {
                let id = number_of(&dead.block, record);
                let message = self.model.messages.iter().find(|message| message.id == id);
                let expected = message.and_then(|message| message.reason.clone());
                assert_eq!(reason_of(&dead.block, record), expected, "of {id}");
            }
        }
    }
}
