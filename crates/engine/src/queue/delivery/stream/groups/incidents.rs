//! What has gone wrong in a stream's groups, in the words of the log and the timeline.

use crate::queue::membership::GroupIncident;
use std::ops::Range;

/// The events of a group whose position is before the first message, or beyond the end.
const OVERTAKEN: &str = "stream.group_overtaken";
const AHEAD: &str = "stream.group_ahead";

/// The incidents that the node has yet to report.
#[derive(Debug, Default)]
pub(in crate::queue) struct Incidents(Vec<GroupIncident>);

impl Incidents {
    pub(in crate::queue) fn take(&mut self) -> Vec<GroupIncident> {
        std::mem::take(&mut self.0)
    }

    pub(super) fn push(&mut self, incident: GroupIncident) {
        self.0.push(incident);
    }

    /// Reports that the messages after the stored offset of a group, and of `n_others`, are gone.
    pub(in crate::queue) fn note_overtaken(&mut self, group: &str, n_others: usize) {
        let others = if n_others > 0 { format!(" and of {n_others} more") } else { String::new() };
        let detail =
            format!("messages after the stored offset of group '{group}'{others} were removed");
        self.push(GroupIncident { event: OVERTAKEN, detail });
    }

    /// Reports that a group has stored an offset that no message has.
    pub(in crate::queue) fn note_ahead(&mut self, group: &str, offset: u64) {
        let detail = format!("group '{group}' has stored offset {offset}, which is beyond the end");
        self.push(GroupIncident { event: AHEAD, detail });
    }

    /// Reports that a group continues at `actual` instead of `expected`.
    pub(super) fn note_jump(&mut self, group: &str, expected: u64, actual: u64) {
        let (event, cause) = if expected < actual {
            (OVERTAKEN, format!("{} unread messages were removed", actual - expected))
        } else {
            (AHEAD, format!("its position {expected} is beyond the end"))
        };
        let detail = format!("group '{group}' continues at offset {actual}, because {cause}");
        self.push(GroupIncident { event, detail });
    }

    pub(super) fn note_skipped(&mut self, group: &str, run: &Range<u64>) {
        let offsets = match run.end - 1 {
            last if last == run.start => format!("offset {last}"),
            last => format!("offsets {} to {last}", run.start),
        };
        let detail = format!("group '{group}' skips {offsets} at its delivery limit");
        self.push(GroupIncident { event: "stream.message_skipped", detail });
    }

    /// Reports that the consumer `tag` has lost its turn after `handover_ms`.
    pub(super) fn note_late(&mut self, group: &str, tag: &str, handover_ms: u64) {
        let detail = format!(
            "consumer '{tag}' of group '{group}' has held up a handover for {} s without \
             progress, and loses its turn",
            handover_ms / 1000,
        );
        self.push(GroupIncident { event: "stream.member_late", detail });
    }
}
