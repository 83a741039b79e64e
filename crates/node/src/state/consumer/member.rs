//! The origin node's copy of the standing of a group's member, with which it resumes on any leader.

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::proxy::{ProxyRequest, SettleAction, SettledRange};
use leveret_engine::queue::membership::{MemberNotice, Membership, Mode, Standing};
use leveret_engine::{ConsumerNotice, SeqRange, Settlement, Table};

use super::{ProxyConsumer, weight};
use crate::state::peers::Peers;
use crate::state::ranges::row;

pub(super) struct RelayedMember {
    /// Whether its acks advance the stored offset.
    has_acks: bool,
    /// Whether a message that it rejects is unprocessed until its dead letter is confirmed.
    dead_letters: bool,
    pub(super) standing: Standing,
}

impl RelayedMember {
    pub(super) fn of(arguments: &Table) -> Option<Self> {
        let Membership { mode, standing, failures, .. } = Membership::of(arguments)?;
        Some(Self {
            has_acks: mode != Mode::Client,
            dead_letters: failures.dead_letter.is_some(),
            standing,
        })
    }

    fn apply(&mut self, notice: MemberNotice) {
        // The notice may have crossed a requeue, which the leader has yet to see.
        let is_crossed =
            self.has_acks && self.standing == Standing::Yielding && notice != MemberNotice::Stopped;
        if !is_crossed {
            self.standing = notice.standing();
        }
    }

    /// Makes a member yield, so that no later leader takes an offset that it has given back for
    /// acknowledged.
    pub(super) fn yield_turn(&mut self) {
        if self.has_acks && self.standing == Standing::Reading {
            self.standing = Standing::Yielding;
        }
    }
}

impl ProxyConsumer {
    pub(crate) fn is_member(&self) -> bool {
        self.inbox.lock().member.is_some()
    }

    /// Returns whether a new leader must learn of the consumer. A cancelled member keeps its turn
    /// until its client has settled its deliveries, so it resumes and is cancelled again.
    /// Below level 4, a leader may not have told it that it has lost that turn.
    pub(crate) fn must_resume(&self, peers: &Peers) -> bool {
        let inbox = self.inbox.lock();
        let holds_turn = |it: &RelayedMember| it.has_acks && it.standing != Standing::Waiting;
        let is_leaving = inbox.announced && inbox.member.as_ref().is_some_and(holds_turn);
        !inbox.cancelled || is_leaving && peers.is_cluster_at(FeatureLevel::V4)
    }

    /// Takes over the offsets that a member had from the local queue. `has_settled` says that its
    /// client has settled others in a way that is not known.
    pub(crate) fn inherit_held(&self, held: &[SeqRange], has_settled: bool) {
        let inbox = &mut *self.inbox.lock();
        held.iter().for_each(|range| inbox.unacked.insert(row(*range)));
        if has_settled && let Some(member) = &mut inbox.member {
            member.yield_turn();
        }
    }

    /// Records how the client has settled some deliveries.
    pub(crate) fn note_settlement(&self, how: Settlement) {
        let is_requeue = matches!(how, Settlement::Requeue | Settlement::RequeueFailed);
        if how != Settlement::Ack
            && let Some(member) = &mut self.inbox.lock().member
            && (is_requeue || member.dead_letters)
        {
            member.yield_turn();
        }
    }

    /// Passes on a notice from the node `from`, unless it predates the member's last resume.
    pub(crate) fn receive_member_notice(&self, from: NodeId, notice: MemberNotice, peers: &Peers) {
        let inbox = &mut *self.inbox.lock();
        if inbox.leader != Some(from) || inbox.unanswered.is_some() {
            return;
        }
        let Some(member) = &mut inbox.member else { return };
        member.apply(notice);
        if let MemberNotice::Started { offset } = notice {
            inbox.next = Some(offset);
        } else if !inbox.deliveries.is_empty() {
            // Without credit they would hold up the handover, or reach the client in its next turn.
            let queue = self.queue;
            let consumer = self.spec.id;
            let bytes = inbox.deliveries.iter().map(weight).sum();
            let untaken = inbox.clear();
            if peers.is_cluster_at(FeatureLevel::V4) {
                peers.send_request(from, ProxyRequest::PutBack { queue, consumer, untaken });
            } else {
                // An older leader takes a stream's messages back only as requeues.
                let how = SettleAction::Requeue;
                let returned = |range| SettledRange { consumer: Some(consumer), range, how };
                let settles = untaken.into_iter().map(returned).collect();
                peers.send_request(from, ProxyRequest::Settle { queue, settles });
            }
            peers.send_request(from, ProxyRequest::Room { queue, consumer, bytes });
            self.send_flow(inbox, peers);
        }
        self.notify(ConsumerNotice::Member(notice));
    }
}
