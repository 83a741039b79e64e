//! Decides whether a failed commit may have passed its check (H2).

use super::{Feature, Ledger};

impl Ledger {
    /// Records that the commit of these messages has failed. Whichever of them has failed it after
    /// the check, all the others may be stored.
    pub(in super::super) fn commit_failed(&mut self, numbers: &[usize]) {
        // These levels cannot ask a queue on another node for room.
        let is_below_level_4 = numbers.iter().all(|number| *number < self.first_at_level_4);
        let may_fail_after_check = numbers.iter().any(|number| {
            let message = &self.messages[*number];
            let may_refuse = |queue: usize| {
                self.plan.queues[queue].has(Feature::Refuses) && message.may_reach(queue)
            };
            message.may_fail_after_check
                || (is_below_level_4 && (0..self.queues.len()).any(may_refuse))
        });
        for number in numbers {
            self.messages[*number].may_fail_after_check = may_fail_after_check;
        }
    }
}
