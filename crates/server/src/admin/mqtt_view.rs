//! [`NodeMqtt`]: MQTT's stores and live views, for the management API and the metrics.

use crate::clock::Clock;
use leveret_engine::view::BoxFuture;
use leveret_engine::view::session_store::{KeptMessage, StoreTotals, StoredSession, StoredWill};
use leveret_engine::view::traffic::{Object, TailPage, TailPosition, Target, TooManyTails};
use leveret_management::admin::MqttStore;
use leveret_node::{Node, TailSelector};
use leveret_protocol_mqtt::Hub;
use leveret_protocol_mqtt::inspect::{self, Inspector};
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

pub(crate) struct NodeMqtt {
    pub(crate) node: Arc<Node>,
    pub(crate) clock: Arc<Clock>,
    /// Set by the first MQTT listener.
    pub(crate) hub: Arc<OnceLock<Arc<Hub>>>,
    pub(crate) exchange: Arc<str>,
}

impl NodeMqtt {
    pub(crate) fn store(&self, vhost: &str) -> Option<Arc<dyn MqttStore>> {
        let hub = self.hub.get()?;
        let mut inspector = None;
        self.node.with_topology(&mut |topology| {
            inspector = topology.vhost(vhost).map(|vhost| hub.inspect(vhost.name(), topology));
        });
        Some(Arc::new(VhostStore { inspector: inspector?, clock: Arc::clone(&self.clock) }))
    }

    pub(crate) fn tail(
        &self,
        vhost: &str,
        filter: &str,
        from: Option<TailPosition>,
    ) -> Result<TailPage, TooManyTails> {
        let exchange = Arc::clone(&self.exchange);
        let target =
            Target { vhost: vhost.into(), object: Object::Exchange(Arc::clone(&exchange)) };
        let own_filter = filter.to_owned();
        let selector = TailSelector {
            name: filter.into(),
            select: Box::new(move |record| inspect::matching_topic(&own_filter, &exchange, record)),
        };
        self.node.views().traffic().tail(&target, Some(selector), from, self.clock.now())
    }
}

struct VhostStore {
    inspector: Inspector,
    clock: Arc<Clock>,
}

impl MqttStore for VhostStore {
    fn is_loaded(&self) -> bool {
        self.inspector.is_loaded()
    }

    fn synchronise(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.inspector.synchronise())
    }

    fn totals(&self) -> StoreTotals {
        self.inspector.totals()
    }

    fn sessions(&self) -> Vec<StoredSession> {
        self.inspector.sessions()
    }

    fn session(&self, client_id: &str) -> Option<StoredSession> {
        self.inspector.session(client_id)
    }

    fn will(&self, client_id: &str) -> Option<StoredWill> {
        self.inspector.will(client_id)
    }

    fn retained(&self, topic: &str) -> Option<KeptMessage> {
        self.inspector.retained(topic)
    }

    fn visit_retained(
        &self,
        filter: &str,
        from: &str,
        visit: &mut dyn FnMut(&Arc<str>) -> ControlFlow<()>,
    ) {
        self.inspector.visit_retained(filter, from, self.clock.now(), visit);
    }

    fn delete_retained(&self, topics: &[Arc<str>]) -> u64 {
        self.inspector.delete_retained(topics, self.clock.now())
    }

    fn end_session(&self, client_id: &str) {
        self.inspector.end_session(client_id, self.clock.now());
    }
}
