//! Connection and channel limits. Connections are counted per node, vhost and user; channels per
//! user.
//!
//! The limits of vhosts and users hold for the whole cluster. From feature level 3 on, a node
//! reports its count to its peers at each change, for the accounts that have a limit. As with an
//! alarm, a peer's report applies only while that process is live. No client waits for a peer, so
//! clients that reach different nodes at the same moment can exceed a limit, as in RabbitMQ.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashMap;
use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::PeerFrame;
use leveret_cluster::wire::clients::{Account, ClientCount, ClientReport};
use leveret_engine::{BrokerError, ConnectionId, ConnectionLimit, Topology};
use parking_lot::Mutex;

use crate::state::NodeState;

/// Counts open connections and channels. Each connection's vhost, user and channels are recorded,
/// so that all its counts are released when it ends.
pub(crate) struct Admission {
    state: Arc<NodeState>,
    connection_max: Option<u64>,
    /// Reports are sent under this lock, so that they arrive in the order of the changes.
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    admitted: HashMap<ConnectionId, Admitted>,
    own: HashMap<Account, OwnCount>,
    peers: BTreeMap<NodeId, PeerCounts>,
    /// The version of the topology in which the accounts with a limit were last looked up.
    reviewed_version: Option<u64>,
}

struct Admitted {
    vhost: Arc<str>,
    user: Arc<str>,
    n_channels: u64,
}

#[derive(Default)]
struct OwnCount {
    open: ClientCount,
    /// Whether the account has a limit, so that the peers learn of each change.
    is_reported: bool,
}

/// The reported counts of one peer.
struct PeerCounts {
    incarnation: Incarnation,
    open: HashMap<Account, ClientCount>,
}

/// Admission.
impl Admission {
    pub(crate) fn new(state: &Arc<NodeState>, connection_max: Option<u64>) -> Self {
        Self { state: Arc::clone(state), connection_max, counts: Mutex::default() }
    }

    /// Admits a connection, or returns the first limit that is reached: node, then vhost, then
    /// user.
    // rabbitmq: connection.open
    pub(crate) fn connection(
        &self,
        topology: &Topology,
        id: ConnectionId,
        vhost: &Arc<str>,
        user: &Arc<str>,
    ) -> Result<(), BrokerError> {
        let mut counts = self.counts.lock();
        let refuse = |what, limit| Err(BrokerError::ConnectionLimit { what, limit });
        if let Some(limit) = self.connection_max
            && counts.admitted.len() as u64 >= limit
        {
            return refuse(ConnectionLimit::NodeConnections, limit);
        }
        let of_vhost = Account::Vhost(Arc::clone(vhost));
        if let Some(limit) = topology.vhost_connection_limit(vhost)
            && self.total(&counts, &of_vhost).n_connections >= limit
        {
            let what = ConnectionLimit::VhostConnections {
                vhost: Arc::clone(vhost),
                user: Arc::clone(user),
            };
            return refuse(what, limit);
        }
        let of_user = Account::User(Arc::clone(user));
        if let Some(limit) = topology.user_connection_limit(user)
            && self.total(&counts, &of_user).n_connections >= limit
        {
            return refuse(ConnectionLimit::UserConnections(Arc::clone(user)), limit);
        }
        for account in [of_vhost, of_user] {
            let own = counts.own.entry(account.clone()).or_default();
            own.is_reported |= has_limit(topology, &account);
            self.change(&mut counts, account, |open| open.n_connections += 1);
        }
        let admitted = Admitted { vhost: Arc::clone(vhost), user: Arc::clone(user), n_channels: 0 };
        counts.admitted.insert(id, admitted);
        Ok(())
    }

    /// Admits a channel, or returns an error if the user's channel limit is reached.
    pub(crate) fn channel(
        &self,
        topology: &Topology,
        id: ConnectionId,
        user: &Arc<str>,
    ) -> Result<(), BrokerError> {
        let mut counts = self.counts.lock();
        if let Some(limit) = topology.user_channel_limit(user)
            && self.total(&counts, &Account::User(Arc::clone(user))).n_channels >= limit
        {
            let what = ConnectionLimit::UserChannels(Arc::clone(user));
            return Err(BrokerError::ConnectionLimit { what, limit });
        }
        if let Some(admitted) = counts.admitted.get_mut(&id) {
            admitted.n_channels += 1;
            let account = Account::User(Arc::clone(&admitted.user));
            self.change(&mut counts, account, |open| open.n_channels += 1);
        }
        Ok(())
    }

    /// Releases the count of a closed channel.
    pub(crate) fn release_channel(&self, id: ConnectionId) {
        let mut counts = self.counts.lock();
        if let Some(admitted) = counts.admitted.get_mut(&id)
            && admitted.n_channels > 0
        {
            admitted.n_channels -= 1;
            let account = Account::User(Arc::clone(&admitted.user));
            self.change(&mut counts, account, |open| open.n_channels -= 1);
        }
    }

    /// Releases the counts of a closed connection and its channels.
    pub(crate) fn release(&self, id: ConnectionId) {
        let mut counts = self.counts.lock();
        let Some(Admitted { vhost, user, n_channels }) = counts.admitted.remove(&id) else {
            return;
        };
        self.change(&mut counts, Account::Vhost(vhost), |open| open.n_connections -= 1);
        self.change(&mut counts, Account::User(user), |open| {
            open.n_connections -= 1;
            open.n_channels -= n_channels;
        });
    }

    /// Returns an account's connections and channels on this node and on all live peers.
    fn total(&self, counts: &Counts, account: &Account) -> ClientCount {
        let mut total = counts.own.get(account).map(|own| own.open).unwrap_or_default();
        let metadata = self.state.peers().metadata();
        for (node, peer) in &counts.peers {
            // A report may be from a process whose start this node has not applied yet.
            let is_live = metadata.node(*node).is_some_and(|member| {
                member.incarnation < peer.incarnation
                    || member.incarnation == peer.incarnation && member.is_live()
            });
            if is_live && let Some(open) = peer.open.get(account) {
                total.n_connections += open.n_connections;
                total.n_channels += open.n_channels;
            }
        }
        total
    }

    /// Changes the count of an account that has a connection, and reports it if it has a limit.
    fn change(&self, counts: &mut Counts, account: Account, change: impl FnOnce(&mut ClientCount)) {
        let Some(own) = counts.own.get_mut(&account) else {
            unreachable!("an admitted connection is counted")
        };
        change(&mut own.open);
        let OwnCount { open, is_reported } = *own;
        if open.n_connections == 0 {
            counts.own.remove(&account);
        }
        if is_reported && let Some(incarnation) = self.reporting_incarnation() {
            let counts = vec![(account, open)];
            self.broadcast(&ClientReport { incarnation, is_complete: false, counts });
        }
    }
}

/// Reports.
impl Admission {
    /// Takes a peer's counts.
    pub(crate) fn receive(&self, from: NodeId, report: ClientReport) {
        let ClientReport { incarnation, is_complete, counts: reported } = report;
        let mut counts = self.counts.lock();
        let empty = || PeerCounts { incarnation, open: HashMap::default() };
        let peer = counts.peers.entry(from).or_insert_with(empty);
        if incarnation < peer.incarnation {
            return;
        }
        if is_complete || incarnation > peer.incarnation {
            *peer = empty();
        }
        for (account, open) in reported {
            if open.n_connections == 0 {
                peer.open.remove(&account);
            } else {
                peer.open.insert(account, open);
            }
        }
    }

    /// Sends all counts to a newly connected peer, which may have missed changes.
    pub(crate) fn send_report_to(&self, node: NodeId) {
        let counts = self.counts.lock();
        if let Some(incarnation) = self.reporting_incarnation() {
            let report = counts.complete_report(incarnation);
            self.state.peers().send_frame(node, PeerFrame::Clients(Box::new(report)));
        }
    }

    /// Reports the clients that connected before their limit was set, or before the feature level
    /// rose. Call it periodically; it does nothing while the users and vhosts are unchanged.
    pub(crate) fn review_limits(&self) {
        let Some(incarnation) = self.reporting_incarnation() else { return };
        let version = self.state.route_versions().global();
        if self.counts.lock().reviewed_version == Some(version) {
            return;
        }
        let topology = self.state.topology().read();
        let mut counts = self.counts.lock();
        let mut is_changed = false;
        let is_first = counts.reviewed_version.replace(version).is_none();
        for (account, own) in &mut counts.own {
            let is_limited = has_limit(&topology, account);
            is_changed |= is_limited != own.is_reported || is_limited && is_first;
            own.is_reported = is_limited;
        }
        if is_changed {
            self.broadcast(&counts.complete_report(incarnation));
        }
    }

    /// Returns this node's incarnation, if it has peers that understand reports.
    fn reporting_incarnation(&self) -> Option<Incarnation> {
        let peers = self.state.peers();
        let membership = peers.membership()?;
        peers.is_cluster_at(FeatureLevel::V3).then_some(membership.incarnation)
    }

    fn broadcast(&self, report: &ClientReport) {
        let peers = self.state.peers();
        for node in peers.connected_nodes() {
            peers.send_frame(node, PeerFrame::Clients(Box::new(report.clone())));
        }
    }
}

impl Counts {
    fn complete_report(&self, incarnation: Incarnation) -> ClientReport {
        let reported = self.own.iter().filter(|(_, own)| own.is_reported);
        let mut counts = Vec::from_iter(reported.map(|(account, own)| (account.clone(), own.open)));
        // The order of the table is random, and a simulation must be repeatable.
        counts.sort_unstable_by(|left, right| left.0.cmp(&right.0));
        ClientReport { incarnation, is_complete: true, counts }
    }
}

fn has_limit(topology: &Topology, account: &Account) -> bool {
    match account {
        Account::Vhost(vhost) => topology.vhost_connection_limit(vhost).is_some(),
        Account::User(user) => topology
            .user_connection_limit(user)
            .or_else(|| topology.user_channel_limit(user))
            .is_some(),
    }
}
