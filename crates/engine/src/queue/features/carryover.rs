//! The treatment of the messages that a queue held when an operator changed it.
//!
//! Stored messages are never rewritten. Their expiry is computed again whenever they come into
//! memory, and they stay in the priority level that they were published to.

use crate::ids::Seq;
use crate::queue::stats::QueueStats;
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::Messages;
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use crate::view::MessageStats;
use leveret_model::queue_meta::history::BacklogRules;

/// How long after the time of a change its queue may still have had the former settings. That time
/// is taken before the change is proposed.
const APPLY_GRACE_MS: u64 = 60_000;

/// The state of a queue that has been changed in place. Empty for other queues.
#[derive(Debug, Default)]
pub(in crate::queue) struct Carryover(Option<Box<State>>);

#[derive(Debug, Default)]
struct State {
    rules: BacklogRules,
    /// Whether publishes still get the levels of the classic queue that this queue was. A quorum
    /// queue's levels are higher, so they would overtake the backlog.
    keeps_classic_levels: bool,
    /// The deliveries that the queue made while it had its other type.
    of_other_type: MessageStats,
}

impl Carryover {
    pub(in crate::queue) fn rules(&self) -> Option<BacklogRules> {
        self.0.as_ref().map(|state| state.rules)
    }

    pub(in crate::queue) fn follow(&mut self, rules: BacklogRules) {
        let state = self.0.get_or_insert_default();
        if state.rules.classic_max_priority != rules.classic_max_priority {
            state.keeps_classic_levels = rules.classic_max_priority.is_some();
        }
        state.rules = rules;
    }

    /// Returns the latest arrival time of the messages that follow the queue's present TTL.
    pub(in crate::queue) fn retimes_until(&self) -> Option<Timestamp> {
        Some(self.0.as_ref()?.rules.ttl_changed_at?.plus(APPLY_GRACE_MS))
    }

    #[inline]
    pub(in crate::queue) fn keeps_classic_levels(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.keeps_classic_levels)
    }

    /// Gives later publishes the queue's own levels. No message may be left for them to overtake.
    pub(in crate::queue) fn end_classic_levels(&mut self) {
        if let Some(state) = &mut self.0 {
            state.keeps_classic_levels = false;
        }
    }

    /// Returns the settings by which a publish gets its level, if they are not the queue's own.
    #[inline]
    pub(in crate::queue) fn level_settings(&self) -> Option<QueueSettings> {
        let state = self.0.as_ref().filter(|state| state.keeps_classic_levels)?;
        let max = state.rules.classic_max_priority?;
        Some(QueueSettings { max_priority: Some(max).filter(|max| *max > 0), ..Default::default() })
    }

    /// Infers from the messages whether publishes still get the classic levels. That is not stored,
    /// so call this after a recovery or an election.
    pub(in crate::queue) fn review_levels(&mut self, messages: &Messages) {
        let Some(state) = &mut self.0 else { return };
        let Some(max) = state.rules.classic_max_priority else { return };
        let changed_at = state.rules.changed_at;
        let has_backlog = |level: &Level| level.priority <= max && level.has_live_from(changed_at);
        // A higher level may also be left from an earlier type or priority range.
        let is_quorum_level =
            |level: &Level| level.priority > max && level.has_arrival_after(changed_at);
        state.keeps_classic_levels =
            messages.iter().any(has_backlog) || !messages.iter().any(is_quorum_level);
    }

    /// Returns whether a message from before the change may have been overtaken by a later one that
    /// only the change has put in a lower level.
    pub(in crate::queue) fn may_be_overtaken(&self, messages: &Messages, message: Seq) -> bool {
        let Some(rules) = self.rules() else { return false };
        let slot = messages.level(message.level()).and_then(|level| level.slot(message.index()));
        let Some(arrival) = slot.map(|slot| slot.arrival_of(message.index())) else { return false };
        let mut lower = messages.iter().filter(|level| level.priority < message.level());
        arrival <= rules.changed_at.plus(APPLY_GRACE_MS)
            && lower.any(|level| level.last_arrival >= arrival && level.has_handed_out())
    }

    /// Notes that the queue, whose counters are `stats`, changes between classic and quorum.
    pub(in crate::queue) fn note_type_change(&mut self, stats: &QueueStats) {
        let state = self.0.get_or_insert_default();
        state.of_other_type = of_present_type(stats, &state.of_other_type);
    }

    /// Divides the queue's deliveries into those of its present type and those of the other.
    pub(in crate::queue) fn deliveries(&self, stats: &QueueStats) -> [MessageStats; 2] {
        let other = self.0.as_ref().map(|state| state.of_other_type).unwrap_or_default();
        [of_present_type(stats, &other), other]
    }
}

fn of_present_type(stats: &QueueStats, other: &MessageStats) -> MessageStats {
    MessageStats {
        deliver: stats.delivered - other.deliver,
        deliver_no_ack: stats.delivered_no_ack - other.deliver_no_ack,
        redeliver: stats.redelivered - other.redeliver,
        get: stats.got - other.get,
        get_no_ack: stats.got_no_ack - other.get_no_ack,
        get_empty: stats.got_empty - other.get_empty,
        ack: stats.acked - other.ack,
        ..MessageStats::default()
    }
}
