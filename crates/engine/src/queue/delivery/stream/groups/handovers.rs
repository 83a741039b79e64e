//! The notices and deadlines that follow from changes of a member's standing.

use super::{Member, Presence};
use crate::ids::{ChannelKey, ConsumerId};
use crate::queue::membership::{MemberNotice, Standing};
use crate::time::Timestamp;
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(super) struct Handovers {
    notices: Vec<(ChannelKey, ConsumerId, MemberNotice)>,
    deadlines: BTreeSet<(Timestamp, ConsumerId)>,
}

impl Handovers {
    /// Gives a member the standing of a notice, and tells it so.
    pub(super) fn announce(&mut self, member: &mut Member, notice: MemberNotice, now: Timestamp) {
        self.notify(member, notice);
        self.update_deadline(member, now);
    }

    pub(super) fn notify(&mut self, member: &mut Member, notice: MemberNotice) {
        member.membership.standing = notice.standing();
        if member.presence == Presence::Connected {
            self.notices.push((member.channel, member.id, notice));
        }
    }

    /// Gives a member a deadline while others wait for it, and none otherwise.
    pub(super) fn update_deadline(&mut self, member: &mut Member, now: Timestamp) {
        let is_awaited = matches!(member.standing(), Standing::Offered | Standing::Yielding);
        let handover_ms = member.membership.handover_ms;
        if is_awaited && handover_ms > 0 {
            let deadline = *member.deadline.get_or_insert_with(|| now.plus(handover_ms));
            self.deadlines.insert((deadline, member.id));
        } else {
            self.clear_deadline(member);
        }
    }

    pub(super) fn clear_deadline(&mut self, member: &mut Member) {
        member.kept_alive_since = None;
        if let Some(deadline) = member.deadline.take() {
            self.deadlines.remove(&(deadline, member.id));
        }
    }

    pub(super) fn next_deadline(&self) -> Option<(Timestamp, ConsumerId)> {
        self.deadlines.first().copied()
    }

    /// Tells a member that has been removed that its turn is over.
    pub(super) fn dismiss(&mut self, channel: ChannelKey, id: ConsumerId) {
        self.notices.push((channel, id, MemberNotice::Stopped));
    }

    pub(super) fn forget_notices(&mut self, id: ConsumerId) {
        self.notices.retain(|(_, to, _)| *to != id);
    }

    pub(super) fn take_notices(&mut self) -> Vec<(ChannelKey, ConsumerId, MemberNotice)> {
        std::mem::take(&mut self.notices)
    }
}
