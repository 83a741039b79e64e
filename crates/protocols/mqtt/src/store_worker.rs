//! The one client per node that works for the stores of all vhosts. It has no socket.

mod former_limits;
mod janitor;
mod log;
mod upkeep;
mod wills;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leveret_frontend::contract::{Broker, Event, Protocol};
use leveret_frontend::memory::IncompleteInput;
use leveret_frontend::subscriber::SubscribeContext;
use leveret_frontend::{
    ChannelInfo, ConnectionCounters, ConnectionEnd, ConnectionInfo, ConnectionSettings,
    ConnectionState, Output, Peer, Put, Subscriber, Watchers,
};
use leveret_model::names::MQTT_STORE;
use leveret_model::{ChannelKey, ConnectionId, Delivery, Table, Timestamp, Topology, User};

use self::janitor::{Inspection, Janitor};
use self::log::Log;
use self::upkeep::Upkeep;
use self::wills::Wills;
use crate::hub::{Hub, SharedStore};
use crate::limits::POLL_MS;
use crate::removals::Removals;
use crate::store::journal::Ticket;

/// The channel numbers of a vhost's parts. The channels' incarnation numbers the vhost.
const LOG: u16 = 1;
const WILLS: u16 = 2;
const JANITOR: u16 = 3;

/// The channel number of the part that works for all vhosts.
const UPKEEP: u16 = 100;

/// Replicates a node's stores, publishes wills and ends sessions. Without it, clients that need a
/// store wait forever. It does nothing until [`StoreWorker::serve`] is called.
pub struct StoreWorker {
    id: ConnectionId,
    hub: Option<Arc<Hub>>,
    started_at: Timestamp,
    shards: BTreeMap<u32, Shard>,
    numbers: BTreeMap<Arc<str>, u32>,
    n_shards_created: u32,
    upkeep: Upkeep,
    /// The shards that may have work.
    stirred: BTreeSet<u32>,
    is_called: bool,
    /// When all shards are visited next.
    poll_at: Timestamp,
    /// The routing version at the last search for streams.
    searched_at: Option<u64>,
}

/// The work for one vhost.
struct Shard {
    vhost: Arc<str>,
    store: SharedStore,
    log: Log,
    wills: Wills,
    janitor: Janitor,
    /// The ticket that the janitor waits for, and the state when it was issued.
    inspection: Option<(Ticket, Inspection)>,
}

impl StoreWorker {
    /// Starts working for the stores of `hub`.
    pub fn serve(&mut self, hub: Arc<Hub>) {
        self.hub = Some(hub);
    }

    /// Returns the channel, the stream and the consumer of the only store.
    #[cfg(test)]
    pub(crate) fn reader(&self) -> (ChannelKey, leveret_model::QueueId, leveret_model::ConsumerId) {
        let (number, shard) = self.shards.first_key_value().unwrap();
        let channel = ChannelKey { connection: self.id, number: LOG, incarnation: *number };
        (channel, shard.store.lock().stream.unwrap(), shard.log.consumer().unwrap())
    }

    fn stir(&mut self, vhost: &Arc<str>, hub: &Hub, topology: &Topology) {
        let number = *self.numbers.entry(Arc::clone(vhost)).or_insert_with(|| {
            self.n_shards_created += 1;
            self.n_shards_created
        });
        self.stirred.insert(number);
        let key = |part| ChannelKey { connection: self.id, number: part, incarnation: number };
        self.shards.entry(number).or_insert_with(|| {
            let store = hub.store(vhost, topology);
            // Load the store now: it may have wills and sessions of an earlier process.
            store.lock().journal.sync(None);
            Shard {
                vhost: Arc::clone(vhost),
                log: Log::new(key(LOG), Arc::clone(vhost), hub.token, Arc::clone(&store)),
                wills: Wills::new(key(WILLS), Arc::clone(vhost), Arc::clone(&store)),
                janitor: Janitor::new(key(JANITOR), Arc::clone(vhost), Arc::clone(&store)),
                inspection: None,
                store,
            }
        });
    }

    /// Follows the vhosts and streams that were created or deleted.
    fn search(&mut self, hub: &Hub, topology: &Topology) {
        hub.retain_stores(|vhost| topology.vhost(vhost).is_some());
        for (_, number) in self.numbers.extract_if(.., |vhost, _| topology.vhost(vhost).is_none()) {
            self.shards.remove(&number);
        }
        for vhost in topology.vhosts().filter(|vhost| vhost.queue(MQTT_STORE).is_some()) {
            self.stir(vhost.name(), hub, topology);
        }
    }

    /// Drops a shard whose stream has been deleted, and starts its successor if there is work.
    fn drop_if_retired(&mut self, number: u32, hub: &Hub, topology: &Topology) {
        let Some(shard) = self.shards.get(&number) else { return };
        let vhost = Arc::clone(&shard.vhost);
        let store = hub.store(&shard.vhost, topology);
        if Arc::ptr_eq(&store, &shard.store) {
            return;
        }
        self.shards.remove(&number);
        self.numbers.remove(&vhost);
        let is_idle = store.lock().journal.is_idle();
        if !is_idle || topology.queue(&vhost, MQTT_STORE).is_some() {
            self.stir(&vhost, hub, topology);
        }
    }

    fn shard(&mut self, channel: ChannelKey) -> Option<&mut Shard> {
        self.stirred.insert(channel.incarnation);
        self.shards.get_mut(&channel.incarnation)
    }
}

impl Shard {
    /// Does the work that is possible, and returns when there is more.
    fn advance(
        &mut self,
        hub: &Hub,
        now: Timestamp,
        broker: &mut impl Broker,
    ) -> Option<Timestamp> {
        // The log completes the ticket that the wills wait for, and then takes their writes.
        self.log.advance(now, broker);
        let next_will_at = self.wills.advance(&hub.settings, now, broker);
        self.log.advance(now, broker);
        if !self.janitor.has_work(hub, now, broker) {
            self.inspection = None;
            return next_will_at;
        }
        let done = self.inspection.take_if(|(it, _)| self.store.lock().journal.is_done(*it));
        match done {
            Some((_, inspection)) => self.janitor.work(hub, inspection, broker),
            None => {
                self.inspection.get_or_insert_with(|| {
                    let inspection = Inspection { at: now, removals: Removals::begin(broker) };
                    (self.store.lock().journal.sync(None), inspection)
                });
            }
        }
        next_will_at
    }
}

impl Protocol for StoreWorker {
    const NAME: &'static str = "MQTT store";

    fn new(id: ConnectionId, _: Arc<ConnectionSettings>, _: Peer, now: Timestamp) -> Self {
        Self {
            id,
            hub: None,
            started_at: now,
            shards: BTreeMap::new(),
            numbers: BTreeMap::new(),
            n_shards_created: 0,
            upkeep: Upkeep::new(ChannelKey { connection: id, number: UPKEEP, incarnation: 0 }),
            stirred: BTreeSet::new(),
            is_called: false,
            poll_at: now,
            searched_at: None,
        }
    }

    fn receive<B: Broker>(
        &mut self,
        input: &[u8],
        _: Timestamp,
        _: &mut B,
        _: &mut Output,
    ) -> usize {
        input.len()
    }

    fn event<B: Broker>(&mut self, event: Event, now: Timestamp, broker: &mut B, _: &mut Output) {
        match event {
            Event::Answer { channel, answer } if channel.number == UPKEEP => {
                self.upkeep.on_answer(answer, broker);
                self.is_called = true;
            }
            Event::Answer { channel, answer } => match (channel.number, self.shard(channel)) {
                (LOG, Some(shard)) => shard.log.on_answer(answer, now),
                _ => self.is_called = true,
            },
            Event::Settled(confirm) => {
                match (confirm.channel.number, self.shard(confirm.channel)) {
                    (LOG, Some(shard)) => shard.log.on_confirm(&confirm),
                    (_, Some(shard)) => shard.wills.on_confirm(&confirm),
                    (_, None) => {}
                }
            }
            Event::Found { channel, .. } => {
                if let Some(shard) = self.shard(channel) {
                    shard.wills.on_turn();
                }
            }
            Event::Cancelled { channel, consumer } => {
                if let Some(shard) = self.shard(channel) {
                    shard.log.on_cancelled(consumer);
                }
            }
            // The stores are kept through alarms, maintenance and the first part of a shutdown.
            _ => {}
        }
    }

    fn put<B: Broker>(&mut self, _: u16, _: &Put<'_>, _: Timestamp, _: &mut B, _: &mut Output) {}

    fn tick<B: Broker>(&mut self, now: Timestamp, broker: &mut B, _: &mut Output) {
        self.is_called = false;
        let Some(hub) = self.hub.clone() else { return self.stirred.clear() };
        if now >= self.poll_at {
            self.poll_at = now.plus(POLL_MS);
            let version = broker.routing_version();
            if self.searched_at.is_none() {
                hub.bell.connect(
                    broker.waker(ChannelKey { connection: self.id, ..ChannelKey::default() }),
                );
            }
            if self.searched_at.replace(version) != Some(version) {
                self.search(&hub, &broker.topology());
            }
            self.stirred.extend(self.shards.keys());
        }
        for vhost in hub.bell.take() {
            let topology = broker.topology();
            if topology.vhost(&vhost).is_some() {
                self.stir(&vhost, &hub, &topology);
            }
        }
        for number in std::mem::take(&mut self.stirred) {
            self.drop_if_retired(number, &hub, &broker.topology());
            let next_at = self.shards.get_mut(&number).and_then(|it| it.advance(&hub, now, broker));
            self.poll_at = next_at.map_or(self.poll_at, |at| at.min(self.poll_at));
        }
        self.is_called |= self.upkeep.advance(&hub, now, broker);
    }

    fn batch_end(&mut self, _: &mut Output) {}

    fn set_delivery_time(&mut self, _: Timestamp) {}

    fn refresh_settings(&mut self, _: &Topology) {}

    fn deliver(&mut self, delivery: &Delivery, _: &mut Output) -> bool {
        let mut shards = self.shards.iter_mut();
        let found = shards.find(|(_, shard)| shard.log.consumer() == Some(delivery.consumer));
        let Some((number, shard)) = found else { return false };
        shard.log.apply(delivery);
        self.stirred.insert(*number);
        true
    }

    fn tap<B: Broker>(&self, _: &Delivery, _: Watchers, _: &mut B) {}

    fn is_traced(&self, _: &Topology) -> bool {
        false
    }

    fn closed<B: Broker>(&mut self, _: Timestamp, _: &mut B) {
        self.hub = None;
    }

    fn wants_read(&self) -> bool {
        true
    }

    fn has_deferred_input(&self) -> bool {
        self.is_called || !self.stirred.is_empty()
    }

    fn has_buffered_input(&self) -> bool {
        false
    }

    fn incomplete_input(&self) -> IncompleteInput {
        IncompleteInput::default()
    }

    fn set_input_paused(&mut self, _: bool) {}

    fn is_closed(&self) -> bool {
        false
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        self.hub.as_ref().map(|_| self.poll_at)
    }

    fn state(&self) -> ConnectionState {
        ConnectionState::Starting
    }

    fn end(&self) -> ConnectionEnd {
        ConnectionEnd::Open
    }

    fn counters(&self) -> ConnectionCounters {
        ConnectionCounters::default()
    }

    fn info(&self) -> ConnectionInfo {
        ConnectionInfo {
            id: self.id,
            peer: Self::NAME.into(),
            user: User::operator().name,
            vhost: Arc::default(),
            mechanism: "",
            client_properties: Table::new(),
            user_provided_name: None,
            state: self.state(),
            channel_max: 0,
            frame_max: 0,
            heartbeat: 0,
            channels: 0,
            connected_at: self.started_at,
            counters: self.counters(),
        }
    }

    /// A worker settles every delivery at once.
    fn visit_subscribers<B: Broker>(
        &mut self,
        _: Timestamp,
        _: &mut B,
        _: &mut Output,
        _: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
    }

    fn channel_infos(&mut self) -> Vec<ChannelInfo> {
        Vec::new()
    }
}
