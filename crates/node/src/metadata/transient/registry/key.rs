//! The key that identifies a queue, exchange or binding in the routing table. Several entries can
//! have the same key.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use leveret_cluster::wire::routing::Item;
use leveret_engine::{BindingSpec, Destination};

/// The variants are in installation order: an exchange may own a queue, and a binding needs both of
/// its ends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Key {
    /// By vhost and name.
    Queue(Arc<str>, Arc<str>),
    /// By vhost and name.
    Exchange(Arc<str>, Arc<str>),
    Binding(Arc<BindingKey>),
}

/// A binding, compared as in the topology: the order of its arguments is ignored.
#[derive(Debug)]
pub(super) struct BindingKey {
    pub(super) spec: BindingSpec,
    sorted_arguments: Vec<u8>,
}

impl Key {
    pub(super) fn of(item: &Item) -> Self {
        match item {
            Item::Queue(declare) => Self::queue(&declare.vhost, &declare.name),
            Item::Exchange { declare, .. } => Self::exchange(&declare.vhost, &declare.name),
            Item::Binding { spec, .. } => Self::binding(spec),
        }
    }

    pub(super) fn queue(vhost: &Arc<str>, name: &Arc<str>) -> Self {
        Self::Queue(Arc::clone(vhost), Arc::clone(name))
    }

    pub(super) fn exchange(vhost: &Arc<str>, name: &Arc<str>) -> Self {
        Self::Exchange(Arc::clone(vhost), Arc::clone(name))
    }

    pub(super) fn binding(spec: &BindingSpec) -> Self {
        let mut arguments = spec.arguments.clone();
        arguments.0.sort_by(|(a, _), (b, _)| a.cmp(b));
        let sorted_arguments = arguments.to_bytes();
        Self::Binding(Arc::new(BindingKey { spec: spec.clone(), sorted_arguments }))
    }

    pub(super) fn source(spec: &BindingSpec) -> Self {
        Self::exchange(&spec.vhost, &spec.source)
    }

    pub(super) fn destination(spec: &BindingSpec) -> Self {
        match &spec.destination {
            Destination::Queue(name) => Self::queue(&spec.vhost, name),
            Destination::Exchange(name) => Self::exchange(&spec.vhost, name),
        }
    }

    pub(super) fn vhost(&self) -> &Arc<str> {
        match self {
            Self::Queue(vhost, _) | Self::Exchange(vhost, _) => vhost,
            Self::Binding(binding) => &binding.spec.vhost,
        }
    }
}

impl BindingKey {
    fn fields(&self) -> (&str, &str, &Destination, &[u8], &[u8]) {
        let BindingSpec { vhost, source, destination, key, .. } = &self.spec;
        (vhost, source, destination, key, &self.sorted_arguments)
    }
}

impl Ord for BindingKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.fields().cmp(&other.fields())
    }
}

impl PartialOrd for BindingKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for BindingKey {
    fn eq(&self, other: &Self) -> bool {
        self.fields() == other.fields()
    }
}

impl Eq for BindingKey {}

impl Hash for BindingKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.fields().hash(state);
    }
}
