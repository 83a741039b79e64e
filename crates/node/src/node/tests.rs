//! Gives unit tests access to the parts of a [`Node`], and tests the node as a whole.

mod forwarding;
mod sessions;

use super::*;

/// The parts that no entry point calls directly.
pub(super) struct Internals {
    pub(super) remote: Arc<RemoteClients>,
    pub(super) executor: Arc<QueueExecutor>,
    pub(super) proxies: Arc<ProxyTable>,
}

impl Node {
    pub(crate) fn state(&self) -> &NodeState {
        &self.state
    }

    pub(crate) fn stats(&self) -> &Stats {
        &self.stats
    }

    pub(crate) fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    pub(crate) fn dedup(&self) -> &Deduplicator {
        &self.dedup
    }

    pub(crate) fn replicas(&self) -> &ReplicaManager {
        &self.replicas
    }

    pub(crate) fn commit(&self) -> &GroupCommit {
        &self.commit
    }

    pub(crate) fn origin(&self) -> &OriginProxy {
        &self.origin
    }

    pub(crate) fn applier(&self) -> &MetadataApplier {
        &self.applier
    }

    pub(crate) fn dispatcher(&self) -> &Dispatcher {
        &self.dispatcher
    }

    pub(crate) fn clients(&self) -> &Arc<ClientServices> {
        &self.clients
    }

    pub(crate) fn remote(&self) -> &RemoteClients {
        &self.internals.remote
    }

    pub(crate) fn executor(&self) -> &QueueExecutor {
        &self.internals.executor
    }

    pub(crate) fn proxies(&self) -> &ProxyTable {
        &self.internals.proxies
    }

    pub(crate) fn router(&self) -> &Router {
        &self.router
    }
}
