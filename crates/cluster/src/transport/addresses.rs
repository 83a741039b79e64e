//! Finds members whose address has changed, or whose advertised name does not resolve.
//!
//! The address in the cluster metadata can be updated only by a majority that is already connected.
//! So members also *introduce* themselves to each other over a short connection of its own, which
//! any member accepts, whichever node the caller expected there:
//!
//! ```text
//! caller:  handshake, Introduction ──►
//! called:                          ◄── Introduction
//! ```
//!
//! An address is only a place to dial. The handshake still checks which node answers there, so a
//! stale or swapped address never connects the wrong nodes. A node of release 0.1.0 closes the
//! connection, because it does not know its kind.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::Transport;
use super::handshake::{self, Connection, ConnectionKind, HANDSHAKE_TIMEOUT, PeerMismatch};
use super::stream::write;
use crate::ids::NodeId;
use crate::metadata::NODES_MAX;
use crate::wire::{Frame, Hello};

/// The largest introduction in bytes: an address of up to 512 bytes for each node. A larger one
/// closes its connection.
const INTRODUCTION_BYTES_MAX: usize = NODES_MAX * 512;

/// The message that both sides send. It is postcard-encoded: never reorder its fields.
#[derive(Debug, Serialize, Deserialize)]
struct Introduction {
    /// The address that the sender advertises.
    address: Arc<str>,
    /// The addresses at which the sender is connected to other members.
    peers: Vec<(NodeId, Arc<str>)>,
}

/// This node's address, and the possible addresses of its peers.
#[derive(Default)]
pub(super) struct AddressBook {
    own: OnceLock<Arc<str>>,
    peers: Mutex<BTreeMap<NodeId, Candidates>>,
}

/// The possible addresses of one peer: at most four.
#[derive(Debug, Default)]
struct Candidates {
    /// The address to dial.
    current: Option<Arc<str>>,
    /// The address that the peer advertised in its last introduction.
    advertised: Option<Arc<str>>,
    /// The address at which that introduction found it.
    observed: Option<Arc<str>>,
    /// The address at which another member is connected to it.
    reported: Option<Arc<str>>,
    /// The address in the cluster metadata.
    recorded: Option<Arc<str>>,
}

impl Candidates {
    /// Moves on to the next distinct address.
    fn advance(&mut self) {
        let mut all: Vec<&Arc<str>> = Vec::new();
        let known = [&self.advertised, &self.observed, &self.reported, &self.recorded];
        for address in known.into_iter().flatten() {
            if !all.contains(&address) {
                all.push(address);
            }
        }
        let at = all.iter().position(|address| Some(*address) == self.current.as_ref());
        let next = at.and_then(|at| all.get(at + 1)).or_else(|| all.first());
        self.current = next.map(|address| Arc::clone(address));
    }
}

impl AddressBook {
    /// Returns the address to dial for a node.
    pub(super) fn current(&self, node: NodeId) -> Option<Arc<str>> {
        self.peers.lock().get(&node)?.current.clone()
    }

    /// Sets the address that the cluster metadata has for a node.
    pub(super) fn record(&self, node: NodeId, address: &str) {
        let mut peers = self.peers.lock();
        let candidates = peers.entry(node).or_default();
        if candidates.recorded.as_deref() != Some(address) {
            candidates.recorded = Some(address.into());
            candidates.current.get_or_insert_with(|| address.into());
        }
    }

    /// Notes that a node has answered at `address`.
    pub(super) fn reached(&self, node: NodeId, address: &Arc<str>) {
        self.peers.lock().entry(node).or_default().current = Some(Arc::clone(address));
    }

    /// Notes that a node has not answered at `address`, so that another one is dialled next.
    pub(super) fn missed(&self, node: NodeId, address: &str) {
        let mut peers = self.peers.lock();
        let candidates = peers.get_mut(&node);
        if let Some(candidates) = candidates.filter(|it| it.current.as_deref() == Some(address)) {
            candidates.advance();
        }
    }

    /// Takes in the introduction of `from`, which was found at `observed`. Returns the unconnected
    /// nodes that have a new address to dial.
    fn learn(
        &self,
        from: NodeId,
        Introduction { address, peers: reported }: Introduction,
        observed: Option<Arc<str>>,
        connected: &[NodeId],
    ) -> Vec<NodeId> {
        let mut peers = self.peers.lock();
        let mut changed = Vec::new();
        let sender = peers.entry(from).or_default();
        let is_new = sender.advertised.as_ref() != Some(&address) || sender.observed != observed;
        if is_new && !connected.contains(&from) {
            sender.current = Some(Arc::clone(observed.as_ref().unwrap_or(&address)));
            changed.push(from);
        }
        (sender.advertised, sender.observed) = (Some(address), observed);
        for (node, address) in reported.into_iter().filter(|(node, _)| !connected.contains(node)) {
            let candidates = peers.get_mut(&node);
            if let Some(other) = candidates.filter(|it| it.reported.as_ref() != Some(&address)) {
                other.current = Some(Arc::clone(&address));
                other.reported = Some(address);
                changed.push(node);
            }
        }
        changed
    }
}

impl Transport {
    /// Sets the address that this node advertises, and so enables introductions.
    pub fn set_address(&self, address: &str) {
        // Later calls are ignored.
        let _ = self.addresses.own.set(address.into());
    }

    /// Returns each peer with the address at which it is connected or will be dialled next.
    #[must_use]
    pub fn peer_addresses(&self) -> Vec<(NodeId, Arc<str>)> {
        let nodes: Vec<NodeId> = self.peers.lock().keys().copied().collect();
        nodes.into_iter().filter_map(|node| Some((node, self.addresses.current(node)?))).collect()
    }

    /// Exchanges addresses with the member at `address`, if there is one. Returns its id.
    pub async fn introduce(&self, address: &str) -> Option<NodeId> {
        let calls = Arc::clone(self.calls.get()?);
        let ours = self.introduction()?;
        let me = self.identity.node;
        let check_peer = move |theirs: &Hello| match calls.refuses(theirs) {
            _ if theirs.node == me => Err(PeerMismatch::WrongNode(NodeId::default())),
            refused => refused.map_or(Ok(()), |refused| Err(PeerMismatch::Refused(refused))),
        };
        let kind = ConnectionKind::Introduction;
        let connection =
            handshake::connect(&self.identity, self.hello(), kind, address, check_peer);
        let mut connection = connection.await.ok()?;
        let theirs = exchange(&mut connection, &ours).await?;
        self.learn(connection.theirs.node, theirs, Some(address.into()));
        Some(connection.theirs.node)
    }

    /// Returns the address at which the member at `address` is connected to this node, if it is.
    pub(crate) async fn own_address_at(&self, address: &str) -> Option<Arc<str>> {
        let ours = self.introduction()?;
        let kind = ConnectionKind::Introduction;
        let connection =
            handshake::connect(&self.identity, self.hello(), kind, address, |_| Ok(()));
        let theirs = exchange(&mut connection.await.ok()?, &ours).await?;
        theirs.peers.into_iter().find(|(node, _)| *node == self.identity.node).map(|(_, at)| at)
    }

    /// Answers the introduction of a member that has connected from `source`.
    pub(super) async fn answer_introduction(&self, mut connection: Connection, source: IpAddr) {
        let from = connection.theirs.node;
        if from == NodeId::default() {
            return;
        }
        let Some(ours) = self.introduction() else { return };
        let Some(theirs) = exchange(&mut connection, &ours).await else { return };
        if self.incumbents.shuts_out(&connection.theirs) {
            return;
        }
        let port = theirs.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        // A certificate names a host, and would not match its IP address.
        let port = if self.identity.wrap.is_none() { port } else { None };
        let observed = port.map(|port| SocketAddr::new(source.to_canonical(), port).to_string());
        self.learn(from, theirs, observed.map(Arc::from));
    }

    fn introduction(&self) -> Option<Frame> {
        let address = Arc::clone(self.addresses.own.get()?);
        let connected = self.connected();
        let mut peers = self.peer_addresses();
        peers.retain(|(node, _)| connected.contains(node));
        let bytes = postcard::to_vec(&Introduction { address, peers }).ok()?;
        Some(Frame::Agreement(bytes.into()))
    }

    fn learn(&self, from: NodeId, introduction: Introduction, observed: Option<Arc<str>>) {
        let changed = self.addresses.learn(from, introduction, observed, &self.connected());
        let peers = self.peers.lock();
        changed.iter().filter_map(|node| peers.get(node)).for_each(|peer| peer.skip_backoff());
    }
}

/// Sends this node's introduction and reads the peer's.
async fn exchange(connection: &mut Connection, ours: &Frame) -> Option<Introduction> {
    let version = connection.version();
    let exchanged = timeout(HANDSHAKE_TIMEOUT, async {
        write(&mut connection.writer, version, ours, 0).await?;
        connection.reader.next(INTRODUCTION_BYTES_MAX).await
    });
    let (Frame::Agreement(bytes), _) = exchanged.await.ok()?.ok()? else { return None };
    postcard::from_bytes(&bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    fn introduction(address: &str, peers: &[(NodeId, &str)]) -> Introduction {
        let peers = peers.iter().map(|(node, address)| (*node, (*address).into())).collect();
        Introduction { address: address.into(), peers }
    }

    #[test]
    fn introductions_keep_their_released_bytes() {
        let sample = introduction("a:1", &[(PEER, "b:2"), (NodeId(300), "c:3")]);
        crate::released::V0_3.check_embedded("introductions", &[sample]);
    }

    /// Returns the addresses that `n` failing attempts dial.
    fn attempts(book: &AddressBook, n: usize) -> Vec<String> {
        let attempt = |_| {
            let address = book.current(PEER).unwrap();
            book.missed(PEER, &address);
            address.to_string()
        };
        (0..n).map(attempt).collect()
    }

    #[test]
    fn introductions_and_connection_kinds_keep_their_released_bytes() {
        use ConnectionKind::{Bulk, Calls, Control, Frames, Streams};
        let bytes = postcard::to_vec(&introduction("a:1", &[(PEER, "b:2")]));
        assert_eq!(bytes.unwrap(), b"\x03a:1\x01\x02\x03b:2");
        let kinds = [Calls, Frames, Streams, ConnectionKind::Introduction, Control, Bulk];
        assert_eq!(kinds.map(|kind| kind as u32), [1, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn every_known_address_is_dialled_in_turn() {
        let book = AddressBook::default();
        book.record(PEER, "old:1");
        assert_eq!(attempts(&book, 2), ["old:1", "old:1"]);
        let observed = || Some("10.0.0.2:1".into());
        assert_eq!(book.learn(PEER, introduction("new:1", &[]), observed(), &[]), [PEER]);
        assert_eq!(attempts(&book, 2), ["10.0.0.2:1", "old:1"]);
        // A repeated introduction must not keep the other addresses from their turn.
        assert_eq!(book.learn(PEER, introduction("new:1", &[]), observed(), &[]), []);
        assert_eq!(attempts(&book, 2), ["new:1", "10.0.0.2:1"]);
    }

    #[test]
    fn reported_address_is_used_only_for_an_unconnected_peer() {
        let book = AddressBook::default();
        book.record(PEER, "old:1");
        let report = || introduction("third:1", &[(PEER, "new:1"), (NodeId(9), "unknown:1")]);
        book.learn(NodeId(3), report(), None, &[PEER, NodeId(3)]);
        assert_eq!(book.current(PEER).as_deref(), Some("old:1"));
        assert_eq!(book.learn(NodeId(3), report(), None, &[NodeId(3)]), [PEER]);
        assert_eq!(book.current(PEER).as_deref(), Some("new:1"));
        assert_eq!(book.current(NodeId(9)), None);
    }
}
