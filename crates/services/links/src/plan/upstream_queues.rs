//! Finds the exchange link that takes over the upstream queue of a removed one. That happens when a
//! policy changes to another upstream with the same address.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_model::view::LinkId;

use super::Definition;
use crate::federation::{Selected, Upstream};

/// The upstreams of exchange links, by their ids without the upstream's name. The name of an
/// upstream queue does not depend on that.
#[derive(Default)]
pub struct UpstreamQueues(BTreeMap<LinkId, Vec<Arc<Selected>>>);

impl UpstreamQueues {
    pub(super) fn add(&mut self, id: &LinkId, upstream: &Arc<Selected>) {
        self.0.entry(key(id)).or_default().push(Arc::clone(upstream));
    }

    /// Returns whether one of the links uses the upstream queue of this removed link.
    #[must_use]
    pub fn has_successor(&self, id: &LinkId, definition: &Definition) -> bool {
        let Definition::Exchange(_, removed) = definition else { return false };
        let removed = addresses(removed, &id.vhost);
        let others = self.0.get(&key(id)).into_iter().flatten();
        others.flat_map(|other| addresses(other, &id.vhost)).any(|it| removed.contains(&it))
    }
}

fn key(id: &LinkId) -> LinkId {
    LinkId { upstream: Arc::default(), ..id.clone() }
}

/// Returns the URIs of an upstream without their credentials. An invalid upstream has none.
fn addresses(selected: &Selected, vhost: &str) -> Vec<String> {
    let Ok(upstream) = Upstream::new(selected, vhost) else { return Vec::new() };
    upstream.endpoints.iter().map(ToString::to_string).collect()
}
