//! The origin node's copy of the credit of a consumer in credit mode.
//!
//! The origin enforces the credit, and the leader only follows it. Deliveries that were in flight
//! when it was lowered wait in the inbox until a report shows that no more will come. They are then
//! returned together, so that later ones cannot overtake them.

use std::collections::VecDeque;

use leveret_engine::{Delivery, Flow, Probe, Report};

#[derive(Default)]
pub(super) struct RelayedGrant {
    /// The part of the client's last flow that is still outstanding.
    flow: Flow,
    /// The messages that have left the inbox since the leader accepted the consumer.
    n_seen: u64,
    /// Whether the leader may have sent more than the credit allows.
    is_lowered: bool,
    /// A report, and the value of `n_seen` after the deliveries that it covers.
    report: Option<(Report, u64)>,
    /// Whether deliveries wait for credit, so that their notifications are used up.
    pub(super) is_stalled: bool,
}

impl RelayedGrant {
    pub(super) fn flow(&self) -> Flow {
        self.flow
    }

    pub(super) fn set(&mut self, flow: Flow) {
        self.is_lowered |= flow.credit < self.flow.credit;
        self.flow = flow;
    }

    /// Returns the flow for the leader, and the number of messages after which its credit starts.
    pub(super) fn for_leader(&self) -> (Flow, u64) {
        let least = if self.is_lowered { Probe::Echo } else { Probe::None };
        (Flow { probe: self.flow.probe.max(least), ..self.flow }, self.n_seen)
    }

    /// Starts the count again, as the leader does when the consumer resumes.
    pub(super) fn restart(&mut self) {
        *self = Self { flow: self.flow, ..Self::default() };
    }

    /// Counts messages that are passed to the client.
    pub(super) fn spend(&mut self, n: u32) {
        self.flow.credit -= u64::from(n);
        self.n_seen += u64::from(n);
    }

    /// Counts messages that are not passed to the client. The leader must be sent the flow again.
    pub(super) fn discard(&mut self, n: u64) {
        self.n_seen += n;
        self.report = None;
    }

    /// Holds a report behind the deliveries in `inbox`. Removes and returns those that exceed the
    /// credit, if the leader has followed the last flow. Those of a stream stay until memory is
    /// short: no other consumer needs them.
    pub(super) fn hold(
        &mut self,
        mut report: Report,
        inbox: &mut VecDeque<Delivery>,
    ) -> Vec<Delivery> {
        let mut left = self.flow.credit;
        let mut excess = Vec::new();
        let is_current = report.number == self.flow.number;
        self.is_lowered &= !is_current;
        let after = self.n_seen + inbox.iter().map(|it| u64::from(it.n)).sum::<u64>();
        inbox.retain_mut(|delivery| {
            let n = left.min(delivery.n.into()) as u32;
            left -= u64::from(n);
            report.available += u64::from(delivery.n - n);
            if n < delivery.n && is_current && !delivery.from_stream {
                let mut rest = delivery.clone();
                rest.skip(n);
                self.n_seen += u64::from(rest.n);
                excess.push(rest);
                delivery.n = n;
            }
            delivery.n > 0
        });
        self.report = Some((report, after));
        excess
    }

    /// Returns the held report once the client has the deliveries that it covers, or all of them
    /// that its credit allows.
    pub(super) fn take_due(&mut self) -> Option<Report> {
        let is_due =
            |(_, after): &mut (Report, u64)| self.n_seen >= *after || self.flow.credit == 0;
        let (report, _) = self.report.take_if(is_due)?;
        if report.number == self.flow.number {
            if report.is_drained {
                self.flow.credit = 0;
            }
            self.flow.probe = Probe::None;
        }
        Some(report)
    }
}
