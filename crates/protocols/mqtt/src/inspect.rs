//! The operators' view of MQTT: sessions, wills, retained messages and filters.
//!
//! A search copies a bounded step of the store under its lock, and examines it afterwards.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::task::Poll;

use leveret_codec::SHORT_STRING_MAX;
use leveret_model::topology::Vhost;
use leveret_model::view::session_store::{
    KeptMessage, StoreTotals, StoredSession, StoredWill, Subscription,
};
use leveret_model::{Record, Timestamp, Topology};

use crate::codec::properties::{self, Properties};
use crate::connection::subscription_of;
use crate::hub::{Hub, SharedStore};
use crate::limits::{FILTER_BYTES_MAX, INSPECTED_PER_STEP};
use crate::message::outbound::{Route, Stored};
use crate::store::entry::{Kind, SessionRecord, SessionState, StoredMessage, Value};
use crate::topic;

/// Reads and changes this node's copy of one vhost's store.
pub struct Inspector(SharedStore);

impl Hub {
    /// Returns the access to the store of a vhost that exists.
    #[must_use]
    pub fn inspect(&self, vhost: &Arc<str>, topology: &Topology) -> Inspector {
        Inspector(self.store(vhost, topology))
    }
}

impl Inspector {
    /// Returns whether this node has read the store since it started.
    #[must_use]
    pub fn is_loaded(&self) -> bool {
        let store = self.0.lock();
        store.stream.is_none() || store.journal.has_synced()
    }

    /// Waits until this node's writes are durable, and it knows those that others have completed.
    /// Returns `false` if the store was deleted. It waits as long as the stream has no leader.
    pub async fn synchronise(&self) -> bool {
        let mut ticket = None;
        poll_fn(|cx| {
            let mut store = self.0.lock();
            if store.check_live().is_err() {
                return Poll::Ready(false);
            }
            // A ticket would create the stream.
            if store.stream.is_none() && store.journal.is_idle() {
                return Poll::Ready(true);
            }
            let ticket = *ticket.get_or_insert_with(|| store.journal.sync(Some(cx.waker())));
            if store.journal.is_done(ticket) { Poll::Ready(true) } else { Poll::Pending }
        })
        .await
    }

    /// Returns the totals, at a constant cost.
    #[must_use]
    pub fn totals(&self) -> StoreTotals {
        let store = self.0.lock();
        let retained = store.index.usage(Kind::Retained);
        let wills = store.index.usage(Kind::Will);
        StoreTotals { n_retained: retained.n, retained_bytes: retained.bytes, n_wills: wills.n }
    }

    /// Returns all sessions, by client id.
    #[must_use]
    pub fn sessions(&self) -> Vec<StoredSession> {
        let mut sessions = Vec::new();
        let expiry_s_max = self.expiry_s_max();
        self.scan(Kind::Session, "", |client_id, value| {
            if let Some(Value::Session(record)) = value {
                sessions.push(session_view(Arc::clone(client_id), record, expiry_s_max));
            }
            ControlFlow::Continue(())
        });
        sessions
    }

    /// Returns one session.
    #[must_use]
    pub fn session(&self, client_id: &str) -> Option<StoredSession> {
        let (_, value) = self.0.lock().get(Kind::Session, client_id)?;
        let Value::Session(record) = &*value else { return None };
        Some(session_view(client_id.into(), record, self.expiry_s_max()))
    }

    fn expiry_s_max(&self) -> u32 {
        self.0.lock().index.expiry_s_max.unwrap_or(u32::MAX)
    }

    /// Returns the will of a client.
    #[must_use]
    pub fn will(&self, client_id: &str) -> Option<StoredWill> {
        let (stamp, value) = self.0.lock().get(Kind::Will, client_id)?;
        let Value::Will(will) = &*value else { return None };
        let message = message_view(Arc::clone(&will.topic), &will.message, stamp.time());
        Some(StoredWill { message, delay_s: will.delay_s, due_at: will.due_at })
    }

    /// Returns the retained message of a topic.
    #[must_use]
    pub fn retained(&self, topic: &str) -> Option<KeptMessage> {
        let (stamp, value) = self.0.lock().get(Kind::Retained, topic)?;
        let Value::Retained(message) = &*value else { return None };
        Some(message_view(topic.into(), message, stamp.time()))
    }

    /// Visits the retained topics from `from` on that match a filter, in byte order.
    pub fn visit_retained(
        &self,
        filter: &str,
        from: &str,
        now: Timestamp,
        mut visit: impl FnMut(&Arc<str>) -> ControlFlow<()>,
    ) {
        let prefix = topic::literal_prefix(filter);
        let has_wildcard = prefix != filter;
        self.scan(Kind::Retained, from.max(prefix), |name, value| {
            let is_in_range =
                if has_wildcard { name.starts_with(prefix) } else { **name == *filter };
            if !is_in_range {
                return ControlFlow::Break(());
            }
            let Some(Value::Retained(message)) = value else { return ControlFlow::Continue(()) };
            let has_expired = message.expires_at.is_some_and(|at| at <= now);
            if has_expired || !topic::matches(filter.as_bytes(), name.as_bytes()) {
                return ControlFlow::Continue(());
            }
            visit(name)
        });
    }

    /// Deletes retained messages, and returns how many existed. No subscriber is told.
    #[must_use]
    pub fn delete_retained(&self, topics: &[Arc<str>], now: Timestamp) -> u64 {
        let deleted = topics.iter().filter(|name| self.0.lock().delete(Kind::Retained, name, now));
        deleted.count() as u64
    }

    /// Ends a session and closes its connection, on any node. Its durable queue stays, and its will
    /// is published as that of a lost connection.
    pub fn end_session(&self, client_id: &str, now: Timestamp) {
        self.0.lock().end_session(&client_id.into(), now);
    }

    /// Visits the entries from the key `from` on, including deleted ones, without the lock.
    fn scan(
        &self,
        kind: Kind,
        from: &str,
        mut visit: impl FnMut(&Arc<str>, Option<&Value>) -> ControlFlow<()>,
    ) {
        let mut step = self.0.lock().copy_range(kind, Bound::Included(from), INSPECTED_PER_STEP);
        while step.iter().all(|(key, value)| visit(key, value.as_deref()).is_continue())
            && let Some((last, _)) = step.pop()
        {
            let next = self.0.lock().copy_range(kind, Bound::Excluded(&last), INSPECTED_PER_STEP);
            step = next;
        }
    }
}

fn session_view(client_id: Arc<str>, record: &SessionRecord, expiry_s_max: u32) -> StoredSession {
    let shares = record.shares.iter().map(|share| Subscription {
        filter: share.filter.to_string(),
        qos: Some(share.options.qos),
        queue: topic::shared_queue(&share.filter),
    });
    StoredSession {
        client_id,
        disconnected_at: match record.state {
            SessionState::Connected(_) => None,
            SessionState::DisconnectedAt(at) => Some(at),
        },
        expiry_s: Some(record.expiry_s.min(expiry_s_max)).filter(|seconds| *seconds < u32::MAX),
        ends_at: record.ends_within(expiry_s_max),
        shares: shares.collect(),
    }
}

fn message_view(topic: Arc<str>, stored: &StoredMessage, stored_at: Timestamp) -> KeptMessage {
    let texts = Properties(&stored.properties).iter().filter_map(|property| {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        match (property.id, property.value) {
            (properties::CONTENT_TYPE, properties::Value::Bytes(bytes)) => {
                Some(("content-type".to_owned(), text(bytes)))
            }
            (properties::RESPONSE_TOPIC, properties::Value::Bytes(bytes)) => {
                Some(("response-topic".to_owned(), text(bytes)))
            }
            (_, properties::Value::Pair(name, value)) => Some((name.into(), value.into())),
            _ => None,
        }
    });
    KeptMessage {
        topic,
        qos: stored.qos,
        retain: stored.retain,
        payload: stored.payload.read(),
        stored_at,
        expires_at: stored.expires_at,
        properties: texts.collect(),
    }
}

/// Returns the subscriptions that the bindings of a session's queue stand for, sorted by filter.
#[must_use]
pub fn subscriptions(vhost: &Vhost, exchange: &str, queue: &Arc<str>) -> Vec<Subscription> {
    let bindings = vhost.bindings_to_queue(queue).filter(|binding| *binding.source == *exchange);
    // A filter can have two bindings.
    let by_filter: BTreeMap<_, _> =
        bindings.map(|binding| subscription_of(&binding.key, &binding.arguments)).collect();
    let all = by_filter.into_iter();
    all.map(|(filter, qos)| Subscription { filter, qos, queue: Arc::clone(queue) }).collect()
}

/// Returns the routing key by which the topic permission to publish to a topic is checked.
#[must_use]
pub fn topic_key(name: &str) -> Vec<u8> {
    topic::key(name.as_bytes()).collect()
}

/// Returns the keys for which a subscription to a filter needs the topic permission to read.
///
/// # Errors
/// The reason why this is not the filter of an ordinary subscription.
pub fn filter_keys(filter: &str) -> Result<Vec<Vec<u8>>, String> {
    topic::check_filter(filter).map_err(|fault| fault.text.into_owned())?;
    if topic::shared_filter(filter).is_some() {
        return Err("the filter must not be that of a shared subscription".to_owned());
    }
    if filter.len() > FILTER_BYTES_MAX {
        return Err(format!("a filter has at most {FILTER_BYTES_MAX} bytes"));
    }
    Ok(topic::read_permission_keys(filter))
}

/// Returns the topic of a message that passes the exchange, if a subscriber to the filter gets it.
#[must_use]
pub fn matching_topic(filter: &str, exchange: &str, record: Record<'_>) -> Option<String> {
    let mut buffer = [0; SHORT_STRING_MAX];
    let message = Stored::new(record, exchange, &mut buffer);
    let is_match = match message.route {
        Route::Topic => topic::matches(filter.as_bytes(), message.topic),
        Route::Key | Route::Other => {
            topic::matches_key(filter.as_bytes(), message.record.routing_key())
        }
    };
    is_match.then(|| String::from_utf8_lossy(message.topic).into_owned())
}
