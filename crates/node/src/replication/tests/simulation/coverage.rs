//! Proof that the simulation searches: the states that the fixed seeds must reach.

use leveret_cluster::rare::Rare;
use leveret_engine::drops::DropCause;

use super::ledger::Death;
use super::wire::Protocol;

/// The states that the fixed seeds miss, each with a case that reaches it.
/// `cargo xtask search --state NAME` finds a new one.
pub(super) const PINNED: &[(&str, &str)] = &[
    (
        "ClaimsOfLostNodeReleased",
        "98:Crash,Get,Isolate,MirroredAllQueue,MoveLeader,QuorumQueue:0,5,6,33,36,41,45,52,55,56,71,73",
    ),
    ("DeletionSuperseded", "1:Delete,MirroredAllQueue,MoveLeader:1,2"),
    ("Drop(DeliveryLimit)", "1:DropsLetters,Requeue,RequeueLimit:3,5,6,7,59"),
    (
        "ElectedBeforeFirstEntry",
        "84:LoseRaft,MirroredAllQueue,MoveLeader,QuorumQueue,RaftSnapshots,Redeclare:1,2,3,6,7,12,16,17,18,19,21,23,24,32,34,36,37,38,39,40,42",
    ),
    (
        "ResponseToPreviousProcess",
        "274:ChangePolicy,LoseRaft,MirroredChangingQueue,NonDurable,Redeclare,Restart:33,34,37,38,39,40,44,46,69,70,72",
    ),
];

const DROP_CAUSES: [DropCause; 12] = [
    DropCause::Expired,
    DropCause::MaxLength,
    DropCause::Rejected,
    DropCause::DeliveryLimit,
    DropCause::Duplicate,
    DropCause::Purged,
    DropCause::QueueDeleted,
    DropCause::QueueUnused,
    DropCause::Unroutable,
    DropCause::DelayedUnroutable,
    DropCause::DeadLetterRefused,
    DropCause::DeadLetterUnroutable,
];

/// Something that clients or operators achieve in some runs. [`Rare`] has the branches of the node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Milestone {
    Confirm(Protocol),
    Commit(Protocol),
    Delivery(Protocol),
    DeadLetter(Death),
    /// A dead letter is delivered from the next queue of a chain.
    Chained,
    /// A node counts a drop with this reason.
    Drop(DropCause),
    ScheduleCancelled,
    /// A deferred message is settled.
    ReceivedByNumber,
    ReasonGiven,
    VisibilityTimeout,
    /// A worker commits an ack, or fails to.
    AckCommitted,
    AckFailsWithItsCommit,
    /// A dead letter is published again.
    Retry,
    /// A publisher with a reference sends its predecessor's message again.
    Resend,
    /// The turn in a stream's group passes to another member.
    Handover,
    /// A client gives up a request, and repeats it on another node.
    RequestRepeated,
    /// A request that its client has given up can justify no further removal.
    DeleteAbandoned,
    PurgeAbandoned,
    UnbindAbandoned,
    /// A publisher with a reference gives up its connection.
    PublisherAbandoned,
    Crash,
    QueueChanged,
    /// A change removes messages, as its preview has said.
    PreviewedRemoval,
    /// The workbench removes a message.
    MessageRemoved,
    /// A bystander is served beside a lasting fault.
    BystanderServed,
    /// Every MQTT publisher has sent ten messages, and continued its session on another connection.
    DevicesReconnected,
}

/// Returns the names of all milestones and rare branches.
pub(super) fn all_states() -> Vec<String> {
    let mut milestones = vec![
        Milestone::Chained,
        Milestone::ScheduleCancelled,
        Milestone::ReceivedByNumber,
        Milestone::ReasonGiven,
        Milestone::VisibilityTimeout,
        Milestone::AckCommitted,
        Milestone::AckFailsWithItsCommit,
        Milestone::Retry,
        Milestone::Resend,
        Milestone::Handover,
        Milestone::RequestRepeated,
        Milestone::DeleteAbandoned,
        Milestone::PurgeAbandoned,
        Milestone::UnbindAbandoned,
        Milestone::PublisherAbandoned,
        Milestone::Crash,
        Milestone::QueueChanged,
        Milestone::PreviewedRemoval,
        Milestone::MessageRemoved,
        Milestone::BystanderServed,
        Milestone::DevicesReconnected,
    ];
    milestones.extend(Death::ALL.map(Milestone::DeadLetter));
    milestones.extend(DROP_CAUSES.map(Milestone::Drop));
    for protocol in Protocol::ALL {
        milestones.extend([Milestone::Confirm(protocol), Milestone::Delivery(protocol)]);
        if protocol.has_transactions() {
            milestones.push(Milestone::Commit(protocol));
        }
    }
    let branches = Rare::ALL.iter().map(|branch| format!("{branch:?}"));
    milestones.iter().map(|milestone| format!("{milestone:?}")).chain(branches).collect()
}
