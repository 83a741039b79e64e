//! Keeps the latest rejections and deferrals that went to a queue's leader, which may fail before
//! it applies them. Like an ack, and unlike a requeue, each can be repeated: its message never
//! becomes ready again.

use std::collections::VecDeque;

use leveret_cluster::wire::proxy::{SettleAction, SettledRange};
use leveret_engine::queue::lookup::DEFER_MS;
use leveret_engine::{Amendment, ConsumerId, Seq, SeqRange};

/// The memory for those of one queue, in bytes. Older ones are forgotten, and if they were lost,
/// their messages are redelivered.
const KEPT_BYTES_MAX: usize = 256 * 1024;

/// The settlements to repeat, oldest first.
#[derive(Default)]
pub(super) struct RecentRejections {
    kept: VecDeque<Rejection>,
    bytes: usize,
}

pub(super) struct Rejection {
    pub(super) settled: SettledRange,
    pub(super) amendments: Vec<(Seq, Amendment)>,
}

impl RecentRejections {
    /// Records settlements that were sent. Their `amendments` are in the same order.
    pub(super) fn note(&mut self, settles: &[SettledRange], amendments: Vec<(Seq, Amendment)>) {
        let mut amendments = VecDeque::from(amendments);
        for settled in settles.iter().filter(|it| it.how != SettleAction::Ack) {
            let positions = settled.range.first..settled.range.end();
            let own =
                std::iter::from_fn(|| amendments.pop_front_if(|(at, _)| positions.contains(at)));
            // Name no real consumer, because the leader may have redelivered these messages.
            let settled = SettledRange { consumer: Some(ConsumerId::GET), ..*settled };
            if matches!(settled.how, SettleAction::Reject | SettleAction::RejectFailed) {
                self.keep(Rejection { settled, amendments: own.collect() });
                continue;
            }
            for (first, amendment) in own.filter(|(_, amendment)| is_plain_deferral(amendment)) {
                let settled = SettledRange { range: SeqRange { first, n: 1 }, ..settled };
                self.keep(Rejection { settled, amendments: vec![(first, amendment)] });
            }
        }
    }

    pub(super) fn take(&mut self) -> VecDeque<Rejection> {
        std::mem::take(self).kept
    }

    fn keep(&mut self, rejection: Rejection) {
        self.bytes += rejection.bytes();
        self.kept.push_back(rejection);
        while self.bytes > KEPT_BYTES_MAX
            && let Some(oldest) = self.kept.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
    }
}

impl Rejection {
    fn bytes(&self) -> usize {
        let of_one = |(_, amendment): &(Seq, Amendment)| {
            let reason = amendment.annotation.reason.as_ref();
            let text = reason.map_or(0, |it| it.summary().len() + it.description().len());
            text + amendment.headers.len()
        };
        let list = self.amendments.capacity() * size_of::<(Seq, Amendment)>();
        size_of::<Self>() + list + self.amendments.iter().map(of_one).sum::<usize>()
    }
}

/// A repeated deferral with headers could replace those that a later receiver has set.
fn is_plain_deferral(amendment: &Amendment) -> bool {
    amendment.annotation.delay_ms == Some(DEFER_MS) && amendment.headers.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_rejections_are_kept_up_to_the_limit_and_no_requeue_is() {
        let n_fitting = (KEPT_BYTES_MAX / size_of::<Rejection>()) as u64;
        let mut recent = RecentRejections::default();
        for position in 0..=n_fitting {
            let range = SeqRange { first: Seq(position), n: 1 };
            let settles = [SettleAction::Requeue, SettleAction::Reject];
            recent
                .note(&settles.map(|how| SettledRange { consumer: None, range, how }), Vec::new());
        }
        assert!(recent.take().iter().map(|it| it.settled.range.first.0).eq(1..=n_fitting));
    }
}
