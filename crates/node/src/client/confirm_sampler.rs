//! Samples the time from a publish to its confirm. Hot path: a comparison per batch, and nothing
//! per message.
//!
//! A connection times one publish at a time. The sample is weighted by the number of confirms since
//! the previous one.

use leveret_engine::{ChannelKey, Confirm, ConfirmRun, Timestamp};

use crate::state::DEDUP_CHANNEL;

/// How long a publish is timed, in milliseconds. A confirm that never arrives would otherwise end
/// the sampling of its connection.
const SAMPLE_MS_MAX: u64 = 600_000;

/// Times one publish of a connection at a time.
#[derive(Default)]
pub(super) struct ConfirmSampler {
    sample: Option<Sample>,
    /// The confirms since the previous sample ended.
    n_confirms: u64,
}

struct Sample {
    channel: ChannelKey,
    tag: u64,
    /// The target queues that have not responded.
    n_queues: u32,
    /// The time of the publish; `None` until the end of its turn.
    at: Option<Timestamp>,
}

impl Sample {
    fn is_in(&self, channel: ChannelKey, first_tag: u64, n: u32) -> bool {
        self.channel == channel && (first_tag..first_tag + u64::from(n)).contains(&self.tag)
    }
}

impl ConfirmSampler {
    /// Notes the publishes of a batch that is about to be passed to its queue.
    #[inline]
    pub(super) fn on_flush(&mut self, runs: &[ConfirmRun]) {
        match (&mut self.sample, runs.first()) {
            // The deduplicator confirms its publishes under other tags.
            (None, Some(run)) if run.channel != DEDUP_CHANNEL => {
                let channel = run.channel;
                let tag = run.first_tag;
                self.sample = Some(Sample { channel, tag, n_queues: 1, at: None });
            }
            (Some(sample), Some(_)) if sample.at.is_none() => {
                let is_target = runs.iter().any(|it| sample.is_in(it.channel, it.first_tag, it.n));
                sample.n_queues += u32::from(is_target);
            }
            _ => {}
        }
    }

    /// Ends a turn of the connection.
    #[inline]
    pub(super) fn end_turn(&mut self, now: Timestamp) {
        self.sample.take_if(|sample| now.since(*sample.at.get_or_insert(now)) > SAMPLE_MS_MAX);
    }

    /// Notes a queue's response. If it completes the timed publish, returns the milliseconds that
    /// it took and the weight of the sample.
    #[inline]
    pub(super) fn on_confirm(&mut self, confirm: &Confirm, now: Timestamp) -> Option<(u64, u64)> {
        self.n_confirms += u64::from(confirm.n);
        let sample = self.sample.as_mut()?;
        sample.n_queues -= u32::from(sample.is_in(confirm.channel, confirm.first_tag, confirm.n));
        let done = self.sample.take_if(|sample| sample.n_queues == 0)?;
        Some((now.since(done.at.unwrap_or(now)), std::mem::take(&mut self.n_confirms)))
    }
}

#[cfg(test)]
mod tests {
    use leveret_engine::{ConfirmOutcome, ConnectionId};

    use super::*;

    const CHANNEL: ChannelKey =
        ChannelKey { connection: ConnectionId(1), number: 1, incarnation: 0 };

    fn run(first_tag: u64, n: u32) -> [ConfirmRun; 1] {
        [ConfirmRun { first_record: 0, n, channel: CHANNEL, first_tag }]
    }

    fn confirm(first_tag: u64, n: u32) -> Confirm {
        Confirm { channel: CHANNEL, first_tag, n, outcome: ConfirmOutcome::Accepted }
    }

    #[test]
    fn publish_is_timed_until_its_last_queue_responds() {
        let mut sampler = ConfirmSampler::default();
        [run(1, 2), run(1, 1), run(3, 1)].iter().for_each(|runs| sampler.on_flush(runs));
        sampler.end_turn(Timestamp(100));
        sampler.on_flush(&run(4, 1));
        sampler.end_turn(Timestamp(105));
        assert_eq!(sampler.on_confirm(&confirm(3, 2), Timestamp(110)), None);
        assert_eq!(sampler.on_confirm(&confirm(1, 2), Timestamp(120)), None);
        assert_eq!(sampler.on_confirm(&confirm(1, 1), Timestamp(130)), Some((30, 5)));
    }

    #[test]
    fn publish_without_a_confirm_is_given_up() {
        let mut sampler = ConfirmSampler::default();
        sampler.on_flush(&run(1, 1));
        sampler.end_turn(Timestamp(0));
        let later = Timestamp(SAMPLE_MS_MAX + 1);
        sampler.end_turn(later);
        sampler.on_flush(&run(2, 1));
        sampler.end_turn(later);
        assert_eq!(sampler.on_confirm(&confirm(2, 1), later.plus(7)), Some((7, 1)));
    }
}
