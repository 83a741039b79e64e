//! The faults of the product that the simulation finds and that are not fixed yet.
//!
//! A run that shows one is repeated without the options that the fault needs, so that the rest of
//! the run is still checked. Remove an entry when its fault is fixed, as its case then passes.

use std::collections::BTreeSet;

use leveret_engine::drops::DropCause;

use super::coverage::Milestone;
use super::recovery::BUDGET_IS_UNACKED;
use super::search::Report;

pub(super) struct KnownFault {
    /// What goes wrong, in a user's words.
    pub(super) fault: &'static str,
    /// The violation contains one of these.
    symptoms: &'static [&'static str],
    /// An event that must precede it, where the symptoms alone could hide another fault.
    after: Option<Milestone>,
    /// It cannot occur without one of these options. A repeated run loses all of them.
    pub(super) needs: &'static [&'static str],
    /// A case that shows it.
    pub(super) case: &'static str,
}

pub(super) const KNOWN_FAULTS: &[KnownFault] = &[
    KnownFault {
        fault: "A declare of a non-durable queue is refused as durable while its mirroring ends.",
        symptoms: &["inequivalent arg 'durable'"],
        after: None,
        needs: &["NonDurable"],
        case: "247:ChangePolicy,LoseRaft,MirroredChangingQueue,NonDurable,Redeclare,Restart:23,38,80,91,100,101,102,103,104,105",
    },
    KnownFault {
        fault: "A node with little memory refuses a message below the maximum size.",
        symptoms: &["that the node's memory limit allows", "Stream is closed: without a reason"],
        after: None,
        needs: &["LargeMessages"],
        case: "1:LargeMessages,SmallBudget",
    },
    KnownFault {
        fault: "Messages take a node beyond its memory budget.",
        symptoms: &["M1: a machine has held up to three times its budget"],
        after: None,
        needs: &["SmallBudget"],
        case: "1:Bodies,Burst,SmallBudget",
    },
    KnownFault {
        fault: "A node with little memory stops reading a publisher whose queue it has deleted.",
        symptoms: &["a client still waits for the node to read"],
        after: Some(Milestone::Drop(DropCause::QueueDeleted)),
        needs: &["SmallBudget"],
        case: "1798673462763:Bodies,OneNode,Paging,Redeclare,Retry,SmallBudget,SmallLimits,SmallWindow:77,78,79,83,84,85,86,88,89,90,93",
    },
    KnownFault {
        fault: "A node with little memory reads no publisher while consumers hold its messages.",
        symptoms: &[BUDGET_IS_UNACKED],
        after: None,
        needs: &["SmallBudget"],
        case: "791",
    },
    KnownFault {
        fault: "The preview of a change does not count the messages that wait for a retry.",
        symptoms: &["H1: a preview has counted"],
        after: None,
        needs: &["Receipts", "RetriesLater"],
        case: "2:Preview,Requeue,RetriesLater",
    },
    KnownFault {
        fault: "A chunk of a stream exceeds the frame size that its client has negotiated.",
        symptoms: &["H3: "],
        after: None,
        needs: &["SmallFrames"],
        case: "2:Bodies,Burst,SmallFrames,Stream,StreamQueue",
    },
    KnownFault {
        fault: "A group of a stream gets a requeued message without `redelivered`.",
        symptoms: &["D4: a group gets the requeued message"],
        after: None,
        needs: &["StreamGroups"],
        case: "1:Requeue,StreamGroups,StreamQueue",
    },
];

impl KnownFault {
    /// Returns whether this fault can explain the violation of a run with these options.
    pub(super) fn explains(&self, report: &Report, options: &BTreeSet<String>) -> bool {
        let violation = report.violation.as_deref().unwrap_or_default();
        self.symptoms.iter().any(|symptom| violation.contains(symptom))
            && self.after.is_none_or(|event| report.reached.contains(&format!("{event:?}")))
            && self.needs.iter().any(|option| options.contains(*option))
    }
}
