//! Frees the sessions of one vhost of a former limit on their expiry. This precedes a change of
//! their queues' `x-expires`, which is the only evidence of that limit.

use std::sync::Arc;

use leveret_frontend::contract::Broker;
use leveret_model::names::MQTT_STORE;

use crate::durable_queues::without_former_limit;
use crate::hub::{Hub, SharedStore};
use crate::limits::DUTIES_PER_TURN;
use crate::store::entry::{Kind, Value};
use crate::store::journal::Ticket;

pub(super) struct FormerLimits {
    vhost: Arc<str>,
    store: SharedStore,
    /// The ticket that makes the store current, and in the end the one for the writes.
    ticket: Ticket,
    /// The last client id that was examined; `None` after the last of all.
    cursor: Option<Arc<str>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Waiting,
    /// The next step is possible at once.
    Working,
    Done,
}

impl FormerLimits {
    pub(super) fn new(vhost: Arc<str>, store: SharedStore) -> Self {
        let ticket = store.lock().journal.sync(None);
        Self { vhost, store, ticket, cursor: Some(Arc::default()) }
    }

    /// Examines a bounded number of sessions.
    pub(super) fn advance(&mut self, hub: &Hub, broker: &impl Broker) -> Progress {
        let owners: Vec<_> = self.store.lock().index.owners().collect();
        // The sessions of a lost process are offline once they are adopted.
        let is_adopted = owners.into_iter().all(|owner| hub.is_running(owner, broker));
        let topology = broker.topology();
        let stream = topology.queue(&self.vhost, MQTT_STORE).map(|queue| queue.id);
        let mut store = self.store.lock();
        if stream != store.stream {
            return Progress::Done;
        }
        if !store.journal.is_done(self.ticket) || !is_adopted {
            return Progress::Waiting;
        }
        let Some(cursor) = self.cursor.take() else { return Progress::Done };
        let ids = store.keys_after(Kind::Session, &cursor).take(DUTIES_PER_TURN);
        let ids: Vec<_> = ids.cloned().collect();
        for id in &ids {
            if let Some((stamp, value)) = store.get(Kind::Session, id)
                && let Value::Session(record) = &*value
                && let Some(freed) =
                    without_former_limit(record, &self.vhost, &topology, &hub.settings)
            {
                store.write_after(Kind::Session, id, stamp, Some(Value::Session(freed)));
            }
        }
        self.cursor = ids.last().cloned();
        if self.cursor.is_none() {
            self.ticket = store.journal.sync(None);
        }
        Progress::Working
    }
}
