//! Resource alarms. A message published on one node may be stored on any, so the memory or disk
//! alarm of one node blocks the publishers of all. A disk alarm also throttles their letters.
//!
//! The alarm of a peer applies only while that peer is live and heard from: a fenced or silent
//! node receives no messages, and could never clear its alarm. A node repeats its alarm for as
//! long as it lasts, so the alarm applies again when the node returns.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::Frame;
use leveret_engine::Timestamp;
use leveret_engine::view::{Alarm, PeerAlarm};
use leveret_frontend::contract::Event;
use parking_lot::Mutex;

use crate::state::{Armed, NodeState, Peers, Timer};

/// How often a node repeats its alarm and reviews those of its peers, in milliseconds.
const REPEAT_MS: u64 = 500;

/// How long the alarm of a peer applies without being repeated, in milliseconds.
const SILENCE_MS: u64 = 5_000;

/// The resource alarms of all nodes, as this node knows them.
pub(crate) struct Alarms {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    raised: Mutex<Raised>,
    armed: Armed,
}

#[derive(Default)]
struct Raised {
    own: Option<Arc<str>>,
    peers: BTreeMap<NodeId, Reported>,
    /// The incarnation of each peer that this node last connected to.
    incarnations: BTreeMap<NodeId, Incarnation>,
}

/// The last alarm that a peer reported.
struct Reported {
    reason: Arc<str>,
    heard_at: Timestamp,
    /// Whether it blocks the publishers of this node.
    applies: bool,
}

impl Reported {
    fn is_fresh(&self, now: Timestamp) -> bool {
        now.since(self.heard_at) < SILENCE_MS
    }
}

impl Raised {
    fn reason(&self) -> Option<Arc<str>> {
        self.own.iter().chain(self.applying().map(|(_, reason)| reason)).next().cloned()
    }

    fn applying(&self) -> impl Iterator<Item = (NodeId, &Arc<str>)> {
        self.peers.iter().filter(|(_, it)| it.applies).map(|(node, it)| (*node, &it.reason))
    }
}

impl Alarms {
    pub(crate) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            raised: Mutex::default(),
            armed: Armed::default(),
        })
    }

    /// Returns the reason that blocked publishers are given, if there is an alarm.
    pub(crate) fn reason(&self) -> Option<Arc<str>> {
        self.raised.lock().reason()
    }

    /// Raises or clears this node's alarm. While there is a reason, such as `low on memory`, the
    /// publishers of all nodes are blocked.
    pub(crate) fn set_alarm(&self, reason: Option<Arc<str>>) {
        self.change_alarms(|raised| {
            if raised.own == reason {
                return;
            }
            self.broadcast_alarm(reason.as_ref());
            raised.own = reason;
            if self.peers.membership().is_some() {
                self.state.timers().arm(Timer::Alarms, &self.armed, Some(Timestamp(0)));
            }
        });
    }

    /// Whether this node has an alarm itself.
    #[must_use]
    pub(crate) fn has_alarm(&self) -> bool {
        self.raised.lock().own.is_some()
    }

    /// The alarms of peers that block the publishers of this node.
    #[must_use]
    pub(crate) fn peer_alarms(&self) -> Vec<PeerAlarm> {
        let mut alarms = Vec::new();
        for (node, reason) in self.raised.lock().applying() {
            // Peers send the text of `connection.blocked`, which names the resources.
            let resources = [Alarm::Disk, Alarm::Memory].into_iter();
            let low = resources.filter(|alarm| reason.contains(alarm.resource()));
            alarms.extend(low.map(|alarm| PeerAlarm { node: self.peer_name(node), alarm }));
        }
        alarms
    }

    /// Handles a peer's alarm report. `None` means that the peer has cleared its alarm, or that its
    /// connection to this node has ended.
    pub(crate) fn receive_alarm(&self, node: NodeId, reason: Option<Arc<str>>, now: Timestamp) {
        self.change_alarms(|raised| {
            let applies = raised.peers.remove(&node).is_some_and(|before| before.applies);
            if let Some(reason) = reason {
                raised.peers.insert(node, Reported { reason, heard_at: now, applies });
            }
            self.review_alarms(raised, now);
        });
    }

    /// Sends this node's alarm to a newly connected peer, and forgets the alarm of that peer's
    /// previous incarnation.
    pub(crate) fn send_alarm_to(&self, node: NodeId, incarnation: Incarnation, now: Timestamp) {
        self.change_alarms(|raised| {
            if raised.own.is_some() {
                self.peers.send_frame(node, Frame::Alarm(raised.own.clone()));
            }
            let before = raised.incarnations.insert(node, incarnation);
            if before.is_some_and(|before| before != incarnation) {
                // A fresh report may already be from the new process.
                raised.peers.retain(|other, it| *other != node || it.is_fresh(now));
            }
            self.review_alarms(raised, now);
        });
    }

    /// Repeats the alarm of this node and reviews those of its peers.
    pub(crate) fn tick(&self, now: Timestamp) {
        self.armed.reset();
        self.change_alarms(|raised| {
            if raised.own.is_some() {
                self.broadcast_alarm(raised.own.as_ref());
            }
            self.review_alarms(raised, now);
        });
    }

    /// Decides which alarms of peers apply, and schedules the next review while there is any alarm.
    fn review_alarms(&self, raised: &mut Raised, now: Timestamp) {
        // A 0.1.0 peer does not repeat its alarm, so at level 0 a connection to it counts as well.
        let is_v0 = self.peers.feature_level() < FeatureLevel::V1;
        let connected = if is_v0 { self.peers.connected_nodes() } else { Vec::new() };
        let metadata = self.peers.metadata();
        for (node, reported) in &mut raised.peers {
            let is_heard = reported.is_fresh(now) || connected.contains(node);
            reported.applies = is_heard && metadata.is_live(*node);
        }
        if raised.own.is_some() || !raised.peers.is_empty() {
            self.state.timers().arm(Timer::Alarms, &self.armed, Some(now.plus(REPEAT_MS)));
        }
    }

    fn broadcast_alarm(&self, reason: Option<&Arc<str>>) {
        for node in self.peers.connected_nodes() {
            self.peers.send_frame(node, Frame::Alarm(reason.cloned()));
        }
    }

    fn change_alarms(&self, change: impl FnOnce(&mut Raised)) {
        let mut raised = self.raised.lock();
        let before = raised.reason();
        let mut ended: Vec<_> = raised.applying().map(|(node, _)| node).collect();
        change(&mut raised);
        for (node, reason) in raised.applying() {
            if ended.extract_if(.., |before| *before == node).count() == 0 {
                let node = &*self.peer_name(node);
                let reason = &**reason;
                tracing::warn!(node, reason, "the alarm of a peer blocks publishers");
            }
        }
        for node in ended {
            let node = &*self.peer_name(node);
            tracing::info!(node, "the alarm of a peer no longer blocks publishers");
        }
        let is_disk = |reason: &Arc<str>| reason.contains(Alarm::Disk.resource());
        let peers = raised.applying().filter(|(_, it)| is_disk(it)).map(|(node, _)| node).collect();
        self.state.letter_throttle().set_alarms(raised.own.as_ref().is_some_and(is_disk), peers);
        let reason = raised.reason();
        if reason == before {
            return;
        }
        for handle in self.state.connections().all() {
            handle.mailbox.post(Event::Alarm(reason.clone()));
        }
    }

    fn peer_name(&self, node: NodeId) -> Arc<str> {
        let name = self.peers.metadata().node(node).map(|record| Arc::clone(&record.name));
        name.unwrap_or_else(|| node.to_string().into())
    }
}
