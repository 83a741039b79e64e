//! Client connections, where a publish enters the node and deliveries and confirms leave it.
//!
//! A [`ClientSession`] drives the protocol state machine, which calls the node through a
//! `NodeBroker`.

mod batch;
mod broker;
mod broker_close;
mod catch_up;
mod commands;
mod confirm_sampler;
mod delivery_settings;
mod errands;
mod fan_out;
mod flush;
mod gate;
mod handshake;
mod leased;
mod memory;
mod pause;
mod ready;
mod session;
mod waiting_declares;

use std::sync::Arc;

use leveret_engine::auth::User;
use leveret_engine::{Command, Timestamp};
use leveret_frontend::contract::{Event, Protocol};
use leveret_frontend::{ConnectionSettings, Mechanism, Peer};

use self::commands::ClientCommands;
use self::waiting_declares::WaitingDeclares;
use crate::alarms::Alarms;
use crate::auth::Authenticator;
use crate::dedup::Deduplicator;
use crate::dispatch::Dispatcher;
use crate::events::Events;
use crate::executor::QueueExecutor;
use crate::metadata::MetadataApplier;
use crate::proposals::{Deletions, MetadataProposer, PeerAcks};
use crate::proxy::{LeaderProxy, OriginProxy, ProxyCoordinator, ProxyTable};
use crate::routing::Router;
use crate::state::{ConnectionHandle, Endpoints, FanOut, NodeState, Peers};
use crate::stats::{MANAGEMENT_PEER, Stats};
use crate::views::NamedConfig;

#[cfg(test)]
pub(crate) use self::batch::Batches;
#[cfg(test)]
pub(crate) use self::broker::NodeBroker;
pub use self::leased::OutputState;
pub use self::session::ClientSession;

/// The parts of the node that client sessions call. Each session holds a reference to it.
pub(crate) struct ClientServices {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    stats: Arc<Stats>,
    auth: Arc<Authenticator>,
    alarms: Arc<Alarms>,
    events: Arc<Events>,
    proposer: Arc<MetadataProposer>,
    deletions: Arc<Deletions>,
    dedup: Arc<Deduplicator>,
    executor: Arc<QueueExecutor>,
    proxies: Arc<ProxyTable>,
    leader: Arc<LeaderProxy>,
    origin: Arc<OriginProxy>,
    router: Arc<Router>,
    dispatcher: Arc<Dispatcher>,
    commands: Arc<ClientCommands>,
    waiting_declares: WaitingDeclares,
    config: NamedConfig,
}

impl ClientServices {
    #[expect(clippy::too_many_arguments, reason = "one for each lower owner that it calls")]
    pub(crate) fn new(
        state: &Arc<NodeState>,
        stats: &Arc<Stats>,
        auth: &Arc<Authenticator>,
        alarms: &Arc<Alarms>,
        events: &Arc<Events>,
        proposer: &Arc<MetadataProposer>,
        deletions: &Arc<Deletions>,
        acks: &Arc<PeerAcks>,
        dedup: &Arc<Deduplicator>,
        executor: &Arc<QueueExecutor>,
        proxies: &Arc<ProxyTable>,
        leader: &Arc<LeaderProxy>,
        origin: &Arc<OriginProxy>,
        coordinator: &Arc<ProxyCoordinator>,
        router: &Arc<Router>,
        dispatcher: &Arc<Dispatcher>,
        applier: &Arc<MetadataApplier>,
    ) -> Arc<Self> {
        let commands =
            ClientCommands::new(state, proposer, acks, executor, origin, coordinator, applier);
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            stats: Arc::clone(stats),
            auth: Arc::clone(auth),
            alarms: Arc::clone(alarms),
            events: Arc::clone(events),
            proposer: Arc::clone(proposer),
            deletions: Arc::clone(deletions),
            dedup: Arc::clone(dedup),
            executor: Arc::clone(executor),
            proxies: Arc::clone(proxies),
            leader: Arc::clone(leader),
            origin: Arc::clone(origin),
            router: Arc::clone(router),
            dispatcher: Arc::clone(dispatcher),
            commands,
            waiting_declares: WaitingDeclares::new(state, executor),
            config: NamedConfig::default(),
        })
    }

    pub(crate) fn waiting_declares(&self) -> &WaitingDeclares {
        &self.waiting_declares
    }

    /// Returns the configuration for a new connection, with the cluster name in effect.
    pub(crate) fn connection_config(&self) -> Arc<ConnectionSettings> {
        self.config.get(&self.state)
    }

    /// Returns the configuration for a connection from `peer`. An authenticated peer within this
    /// process logs in by the EXTERNAL mechanism and has no heartbeats.
    fn config_for(&self, peer: &Peer) -> Arc<ConnectionSettings> {
        let mut config = self.connection_config();
        if peer.known.is_some() {
            let config = Arc::make_mut(&mut config);
            (config.mechanisms, config.heartbeat) = (vec![Mechanism::External], 0);
        }
        config
    }

    /// Registers a connection and returns its session.
    pub(crate) fn open_session<P: Protocol>(
        self: &Arc<Self>,
        peer: Peer,
        endpoints: Endpoints,
        now: Timestamp,
    ) -> ClientSession<P> {
        let id = self.state.ids().connection();
        let connection = P::new(id, self.config_for(&peer), peer, now);
        let handle = Arc::new(ConnectionHandle::new(id, P::NAME, endpoints));
        self.state.connections().add(&handle);
        let mut session = ClientSession::new(Arc::clone(self), connection, handle);
        // Mail could come after the first input, which may log in and publish. Later changes of the
        // alarm are mailed, because the connection is registered.
        if let Some(reason) = self.alarms.reason() {
            session.handle_events(vec![Event::Alarm(Some(reason))], now);
        }
        session
    }

    /// Unregisters a closed connection after its session has released its messages and consumers,
    /// deletes its exclusive queues, and leaves the `remainders` of its fan-outs to the node.
    pub(crate) fn disconnected(
        &self,
        handle: &Arc<ConnectionHandle>,
        remainders: Vec<FanOut>,
        now: Timestamp,
    ) {
        self.state.connections().remove(handle.id);
        self.state.queue_watchers().forget(handle.id);
        self.router.copier().finish_publishes_of(handle, remainders, now);
        self.origin.locks().on_disconnect(handle.id, now);
        self.auth.admission().release(handle.id);
        self.stats.connections().add(handle);
        // The command takes the topology's write lock, which stops every publisher's routing.
        let owns_queues = self.state.topology().read().owns_queues(handle.id);
        if owns_queues {
            let command = Command::DeleteOwned { connection: handle.id };
            // No client is left to receive the result.
            let _ = self.proposer.propose(command, now, Box::new(|_| {}));
        }
    }

    /// Opens a session within this process for a user who has authenticated elsewhere, such as over
    /// HTTP. It logs in by the EXTERNAL mechanism and has no heartbeats.
    pub(crate) fn open_internal_session<P: Protocol>(
        self: &Arc<Self>,
        user: &Arc<User>,
        now: Timestamp,
    ) -> ClientSession<P> {
        let peer = Peer {
            address: Arc::from(MANAGEMENT_PEER),
            loopback: true,
            certificate_name: Some(Arc::clone(&user.name)),
            known: Some(Arc::clone(user)),
        };
        let endpoints = Endpoints { local: Arc::from(MANAGEMENT_PEER), tls: None };
        self.open_session(peer, endpoints, now)
    }
}
