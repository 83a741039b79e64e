//! What is to be told and by which node. Every node keeps what has happened until it hears that it was told. The one that
//! has been up for the longest tells it at once; the next one does if it has heard nothing after a while, and so on. So a
//! notice is told as long as any node lives that knows of it, and mostly once.

use std::collections::{BTreeSet, VecDeque};

use leveret_cluster::metadata::TimedEvent;
use leveret_engine::Timestamp;
use leveret_engine::event::cluster::ClusterEventInfo;

/// How much longer each further node waits for those before it, in milliseconds: a webhook has been tried a few times by
/// then.
const TURN_MS: u64 = 10_000;

/// Notices that wait to be told, at most; beyond it the oldest go and are counted.
const WAITING_MAX: usize = 1_000;

/// Notices of one change that are kept, at most: a node that fails says more than the thousands of queues it led.
const OF_CHANGE_MAX: usize = 500;

/// Notices that are known to be told, at most. A node that was away learns of them before it learns what happened.
const SENT_MAX: usize = 1_000;

/// What happened and has not been told.
#[derive(Clone, Debug)]
pub struct PendingClusterEvent {
    pub(super) dated: TimedEvent,
    /// In words.
    pub notice: ClusterEventInfo,
}

impl PendingClusterEvent {
    /// When it happened. It is the same whichever node tells it.
    pub fn at(&self) -> Timestamp {
        self.dated.at
    }
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    waiting: VecDeque<Waiting>,
    sent: BTreeSet<TimedEvent>,
    pub(super) dropped: u64,
}

#[derive(Debug)]
struct Waiting {
    untold: PendingClusterEvent,
    /// Whether it is on the event exchange.
    published: bool,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Others may tell it.
    New,
    /// The same, since this time.
    Since(Timestamp),
    /// It is for this node to tell.
    Due,
    /// Somebody has taken it to do so.
    Taken,
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Keeps what one change has brought.
    pub(super) fn push(&mut self, notices: Vec<PendingClusterEvent>) {
        self.dropped += notices.len().saturating_sub(OF_CHANGE_MAX) as u64;
        for pending in notices.into_iter().take(OF_CHANGE_MAX) {
            if self.sent.contains(&pending.dated) {
                continue;
            }
            if self.waiting.len() >= WAITING_MAX {
                self.waiting.pop_front();
                self.dropped += 1;
            }
            self.waiting.push_back(Waiting {
                untold: pending,
                published: false,
                stage: Stage::New,
            });
        }
    }

    /// Finds what this node is to tell now that `before` others would tell before it. Answers with what is to be published,
    /// which is said once.
    pub(super) fn advance(&mut self, before: u64, now: Timestamp) -> Vec<PendingClusterEvent> {
        let mut publish = Vec::new();
        for one in &mut self.waiting {
            if one.stage == Stage::New {
                one.stage = Stage::Since(now);
            }
            if matches!(one.stage, Stage::Since(since) if now.since(since) >= before * TURN_MS) {
                one.stage = Stage::Due;
                if !std::mem::replace(&mut one.published, true) {
                    publish.push(one.untold.clone());
                }
            }
        }
        publish
    }

    /// What this node is to tell, for whoever does that.
    pub(super) fn take(&mut self) -> Vec<PendingClusterEvent> {
        let due = self.waiting.iter_mut().filter(|one| one.stage == Stage::Due);
        due.map(|one| {
            one.stage = Stage::Taken;
            one.untold.clone()
        })
        .collect()
    }

    /// Whether what was taken is still this node's to tell.
    pub(super) fn is_taken(&self, dated: &TimedEvent) -> bool {
        let is_it = |one: &&Waiting| one.untold.dated == *dated;
        self.waiting.iter().find(is_it).is_some_and(|one| one.stage == Stage::Taken)
    }

    /// This node has told something.
    pub(super) fn mark_sent(&mut self, sent: &[TimedEvent]) {
        self.sent.extend(sent);
        while self.sent.len() > SENT_MAX {
            self.sent.pop_first();
        }
        self.waiting.retain(|one| !sent.contains(&one.untold.dated));
    }

    /// Another node has. If it was before this one, the rest is left to it for as long as if it had happened now.
    pub(super) fn mark_sent_by_peer(&mut self, sent: &[TimedEvent]) {
        let waited = self.waiting.len();
        self.mark_sent(sent);
        if self.waiting.len() < waited {
            self.waiting.iter_mut().for_each(|one| one.stage = Stage::New);
        }
    }

    /// What is known to be told.
    pub(super) fn sent(&self) -> Vec<TimedEvent> {
        self.sent.iter().copied().collect()
    }
}
