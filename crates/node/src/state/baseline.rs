//! An earlier snapshot of a connection's counters per exchange and queue, for their rates.

use leveret_engine::{ChannelKey, Timestamp};
use leveret_frontend::{ChannelInfo, FlowsInfo};

/// The age in milliseconds at which a baseline is replaced, and at which a connection without a
/// newer snapshot counts as idle.
const WINDOW_MS: u64 = 5_000;

/// The shortest time over which a rate is computed, in milliseconds.
const WINDOW_MS_MIN: u64 = 1_000;

/// The counters of the channels that had any, a few seconds before the current snapshot.
#[derive(Default)]
pub(super) struct Baseline {
    at: Timestamp,
    /// Ordered by channel number.
    channels: Box<[(ChannelKey, FlowsInfo)]>,
}

/// The time between a baseline and the current snapshot.
pub(crate) struct Window<'a> {
    /// `None` if the connection is idle.
    baseline: Option<&'a Baseline>,
    /// The length in milliseconds; never 0.
    pub(crate) ms: u64,
}

impl Baseline {
    /// Takes over an outgoing snapshot from the time `at`, if the baseline is old enough.
    pub(super) fn advance(&mut self, channels: &[ChannelInfo], at: Timestamp, now: Timestamp) {
        if now.since(self.at) >= WINDOW_MS {
            let used = channels.iter().filter(|it| it.flows != FlowsInfo::default());
            *self = Self { at, channels: used.map(|it| (it.key, it.flows.clone())).collect() };
        }
    }

    /// Returns the window up to a snapshot from the time `at`.
    pub(super) fn window(&self, at: Timestamp, now: Timestamp) -> Window<'_> {
        let baseline = (now.since(at) < WINDOW_MS).then_some(self);
        Window { baseline, ms: at.since(self.at).max(WINDOW_MS_MIN) }
    }
}

impl<'a> Window<'a> {
    /// Returns a channel's counters at the start of the window, if it had any.
    pub(crate) fn earlier(&self, channel: &'a ChannelInfo) -> Option<&'a FlowsInfo> {
        let Some(Baseline { channels, .. }) = self.baseline else { return Some(&channel.flows) };
        let at = channels.binary_search_by_key(&channel.key.number, |it| it.0.number).ok()?;
        (channels[at].0 == channel.key).then_some(&channels[at].1)
    }
}
