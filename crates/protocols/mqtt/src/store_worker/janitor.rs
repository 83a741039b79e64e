//! The upkeep of one vhost's store: the clients of lost nodes, expired entries, and the queues of
//! ended sessions and of shared subscriptions without members.
//!
//! Every node does this, and repeating a step is harmless. A node acts only on a current store.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_frontend::contract::Broker;
use leveret_model::{ChannelKey, Timestamp};
use tracing::warn;

use crate::durable_queues::{qos0_queue, without_former_limit};
use crate::hub::{Hub, SharedStore};
use crate::limits::{DUTIES_PER_TURN, POLL_MS};
use crate::removals::Removals;
use crate::store::entry::{Entry, Kind, Owner, SessionState, Stamp, Value};
use crate::topic;

/// The attempts to delete the queue of a shared subscription. One that has consumers all the same
/// is left to its `x-expires`.
const DELETE_ATTEMPTS: u8 = 5;

pub(super) struct Janitor {
    key: ChannelKey,
    vhost: Arc<str>,
    store: SharedStore,
    /// The shared subscriptions without members, with the time and number of the next attempt.
    vacated: BTreeMap<Arc<str>, (Timestamp, u8)>,
}

/// The moment up to which the store is current.
#[derive(Clone, Copy)]
pub(super) struct Inspection {
    pub(super) at: Timestamp,
    pub(super) removals: Removals,
}

impl Janitor {
    pub(super) fn new(key: ChannelKey, vhost: Arc<str>, store: SharedStore) -> Self {
        Self { key, vhost, store, vacated: BTreeMap::new() }
    }

    pub(super) fn has_work(&self, hub: &Hub, now: Timestamp, broker: &impl Broker) -> bool {
        let is_due = {
            let index = &self.store.lock().index;
            !index.vacated.is_empty() || index.expiries.next_at().is_some_and(|at| at <= now)
        };
        is_due
            || self.vacated.values().any(|(at, _)| *at <= now)
            || !self.lost_owners(hub, broker).is_empty()
    }

    /// Does a bounded part of the work that was due at the inspection. A deletion is not awaited:
    /// a later inspection shows whether its queue still exists.
    pub(super) fn work(&mut self, hub: &Hub, inspection: Inspection, broker: &mut impl Broker) {
        let now = inspection.at;
        for lost in self.lost_owners(hub, broker) {
            self.adopt(lost, hub.owner(broker), now);
        }
        for _ in 0..DUTIES_PER_TURN {
            let Some((kind, key)) = self.store.lock().index.expiries.pop_due(now) else { break };
            self.expire(kind, &key, hub, inspection, broker);
        }
        self.delete_vacated(inspection, broker);
    }

    fn lost_owners(&self, hub: &Hub, broker: &impl Broker) -> Vec<Owner> {
        let mut owners: Vec<_> = self.store.lock().index.owners().collect();
        owners.retain(|owner| !hub.is_running(*owner, broker));
        owners
    }

    /// Treats the clients of a lost process as disconnected, and takes over their wills.
    fn adopt(&self, lost: Owner, me: Owner, now: Timestamp) {
        let mut store = self.store.lock();
        for Entry { kind, key, stamp, value } in store.owned_by(lost) {
            let mut value = value.map(Arc::unwrap_or_clone);
            match &mut value {
                Some(Value::Session(session)) => session.state = SessionState::DisconnectedAt(now),
                Some(Value::Will(will)) => {
                    will.owner = me;
                    let due_at =
                        will.due_at.unwrap_or_else(|| now.plus(u64::from(will.delay_s) * 1000));
                    // The other nodes adopt it too. By then they have agreed on one owner.
                    let agreed_at = now.plus(if lost.member.is_some() { POLL_MS } else { 0 });
                    will.due_at = Some(due_at.max(agreed_at));
                }
                Some(Value::Qos2(state)) => state.owner = None,
                Some(Value::Retained(_) | Value::Replay(_)) | None => {
                    unreachable!("such an entry has no owner")
                }
            }
            store.write_after(kind, &key, stamp, value);
        }
    }

    fn expire(
        &self,
        kind: Kind,
        key: &Arc<str>,
        hub: &Hub,
        Inspection { at: now, removals }: Inspection,
        broker: &mut impl Broker,
    ) {
        let Some((stamp, value)) = self.expired(kind, key, now) else { return };
        if let Value::Session(session) = &*value {
            let topology = broker.topology();
            if let Some(freed) =
                without_former_limit(session, &self.vhost, &topology, &hub.settings)
            {
                self.store.lock().write_after(kind, key, stamp, Some(Value::Session(freed)));
                return;
            }
            let own = session.queue.and_then(|id| topology.queue_by_id(id));
            let queue = own.or_else(|| topology.queue(&self.vhost, &qos0_queue(key))).cloned();
            drop(topology);
            // The session stays until its queue is gone, which would otherwise revive it.
            if let Some(queue) = queue {
                broker.call(self.key, removals.delete_if_unused(queue));
                let retry_at = now.plus(POLL_MS);
                return self.store.lock().index.expiries.add(retry_at, kind, Arc::clone(key));
            }
            if session.queue.is_some()
                && session.expiry_s >= hub.settings.max_session_expiry_interval_seconds
            {
                warn!(
                    vhost = &*self.vhost,
                    client_id = &**key,
                    "an MQTT session has ended with its messages: \
                     mqtt.max_session_expiry_interval_seconds is reached"
                );
            }
        }
        let mut store = self.store.lock();
        if kind == Kind::Session
            && store.get(kind, key).is_some_and(|(current, _)| current == stamp)
            && let Some((known, _)) = store.get(Kind::Qos2, key)
        {
            store.write_after(Kind::Qos2, key, known, None);
        }
        store.write_after(kind, key, stamp, None);
        if kind == Kind::Session && store.get(kind, key).is_none() {
            store.end_replay(key);
        }
    }

    fn expired(&self, kind: Kind, key: &str, now: Timestamp) -> Option<(Stamp, Arc<Value>)> {
        let store = self.store.lock();
        let is_due = |value: &Value| store.index.deadline(value).is_some_and(|at| at <= now);
        store.get(kind, key).filter(|(_, value)| is_due(value))
    }

    fn delete_vacated(&mut self, inspection: Inspection, broker: &mut impl Broker) {
        let Inspection { at: now, removals } = inspection;
        let mut all = std::mem::take(&mut self.vacated);
        let new = std::mem::take(&mut self.store.lock().index.vacated);
        all.extend(new.into_iter().map(|filter| (filter, (now, 1))));
        all.retain(|filter, (at, attempt)| {
            if *at > now {
                return true;
            }
            let name = topic::shared_queue(filter);
            let queue = broker.topology().queue(&self.vhost, &name).cloned();
            let has_members = self.store.lock().index.n_members(filter) > 0;
            let Some(queue) = queue.filter(|_| !has_members && *attempt <= DELETE_ATTEMPTS) else {
                self.store.lock().index.leftovers.remove(filter);
                return false;
            };
            broker.call(self.key, removals.delete_if_unused(queue));
            (*at, *attempt) = (now.plus(POLL_MS), *attempt + 1);
            true
        });
        self.vacated = all;
    }
}
