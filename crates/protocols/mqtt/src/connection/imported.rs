//! The sessions that come with RabbitMQ's definitions: their bindings, in whose keys a dot may be a
//! dot or a slash of the filter, and their second queue for QoS 0.
// rabbitmq: MQTT subscription queues

use std::collections::BTreeSet;
use std::sync::Arc;

use leveret_frontend::contract::Call;
use leveret_frontend::{Access, ClientState};
use leveret_model::{
    BindingSpec, BrokerError, Destination, Permission, QueueMeta, Table, Topology, Value,
};

use super::binding::{OPTIONS, is_foreign, options_of, options_table};
use super::call_batch::CallBatch;
use super::plan::{Parts, Removal, RequestPlan, Step};
use super::subscribe;
use super::subscriptions::Subscriptions;
use crate::codec::Options;
use crate::hub::Hub;
use crate::store::entry::Share;
use crate::topic;

/// The argument that RabbitMQ adds to a binding with options.
const BINDING_KEY: &str = "x-binding-key";

/// Removes the subscription that was guessed from the binding key of `filter`, if it differs from
/// it, and returns its bindings.
pub(super) fn remove_guess(filter: &str, parts: &mut Parts<'_>) -> Vec<BindingSpec> {
    let Parts { subscriptions, scans, .. } = parts;
    if subscriptions.inherited.is_empty() {
        return Vec::new();
    }
    let guess = topic::filter_of_key(&Vec::from_iter(topic::key(filter.as_bytes())));
    let removed = subscriptions
        .inherited
        .extract_if(.., |(known, spec)| guess != filter && **known == *guess && is_foreign(spec));
    let specs: Vec<_> = removed.map(|(_, spec)| spec).collect();
    if !specs.is_empty() {
        subscriptions.remove(&guess);
        if let Some(scans) = scans {
            scans.cancel(&guess);
        }
    }
    specs
}

/// The QoS 0 queue of a resumed session. Its subscriptions move to the session's queue, and the
/// connection consumes its backlog. A later connection deletes it once it is empty.
pub(super) struct Qos0Queue {
    queue: Arc<QueueMeta>,
    /// Its subscriptions.
    old: Vec<BindingSpec>,
    /// The same for the session's queue, except for those that it has already.
    new: Vec<BindingSpec>,
    is_unbound: bool,
}

impl Qos0Queue {
    pub(super) fn read(
        queue: Arc<QueueMeta>,
        own_queue: &Arc<str>,
        topology: &Topology,
        hub: &Hub,
    ) -> Self {
        let bindings_to = |name: &str| -> Vec<_> {
            let vhost = topology.vhost(&queue.vhost);
            vhost.map(|vhost| vhost.bindings_to_queue(name).collect()).unwrap_or_default()
        };
        let exchange = &hub.settings.exchange;
        let own = bindings_to(own_queue).into_iter().filter(|binding| binding.source == *exchange);
        let own_keys: BTreeSet<_> = own.map(|binding| binding.key).collect();
        let all = bindings_to(&queue.name);
        let is_unbound = all.is_empty();
        let subscriptions = all.into_iter().filter(|binding| binding.source == *exchange);
        let old = Vec::from_iter(subscriptions.map(|binding| BindingSpec {
            vhost: Arc::clone(&queue.vhost),
            source: binding.source,
            destination: binding.destination,
            key: binding.key,
            arguments: binding.arguments,
        }));
        let missing = old.iter().filter(|spec| !own_keys.contains(&spec.key));
        let new = missing.map(|spec| moved(spec, own_queue)).collect();
        Self { queue, old, new, is_unbound }
    }

    /// Adds its subscriptions to those of the session, and checks that the client may have them.
    pub(super) fn restore(
        &self,
        own_queue: &str,
        all: &mut Subscriptions,
        client: &ClientState,
        topology: &Topology,
        hub: &Hub,
    ) -> Result<(), BrokerError> {
        let access = Access::new(client, topology);
        let mut result = access.check_queue(Permission::Read, &self.queue.name);
        for spec in &self.new {
            let filter: Arc<str> = topic::filter_of_key(&spec.key).into();
            // Every check runs, so that one request to a backend covers them all.
            let checked = subscribe::check(&filter, own_queue, client, topology, hub);
            result = result.and(checked);
            all.insert(&filter, options_of(&spec.arguments));
            all.inherited.push((filter, spec.clone()));
        }
        result
    }

    pub(super) fn name(&self) -> &Arc<str> {
        &self.queue.name
    }

    /// Returns whether the session needs its own queue.
    pub(super) fn has_subscriptions(&self) -> bool {
        !self.new.is_empty()
    }

    pub(super) fn plan(self, plan: &mut RequestPlan) {
        let Self { queue, old, new, is_unbound } = self;
        // Its messages are granted because this name, taken as a filter, explains none of them.
        let filter = Arc::clone(&queue.name);
        let id = queue.id;
        // This needs no claim: however late, it spares messages, consumers and a later queue.
        if is_unbound {
            plan.push(Step::Call(Call::DeleteQueue { queue, if_unused: true, if_empty: true }));
        }
        let options = Options { qos: 0, ..options_of(&Table::new()) };
        plan.push(Step::Drain(Arc::new(Share { filter, options })));
        if !old.is_empty() {
            plan.push(Step::CatchUp);
            plan.push(Step::Batch(CallBatch::binding(new)));
            plan.push(Step::Remove(Removal::ImportedBindings(id, old)));
        }
    }
}

/// Returns the binding that replaces one of a QoS 0 queue. Its arguments are sorted by name.
fn moved(spec: &BindingSpec, own_queue: &Arc<str>) -> BindingSpec {
    let options = Options { qos: 0, ..options_of(&spec.arguments) };
    let mut arguments = Table::new();
    arguments.insert(BINDING_KEY, &*String::from_utf8_lossy(&spec.key));
    arguments.insert(OPTIONS, Value::Table(options_table(options)));
    let destination = Destination::Queue(Arc::clone(own_queue));
    BindingSpec { destination, arguments, ..spec.clone() }
}
