//! The ordinary subscriptions of a session, and their effect on a delivery. Hot path.

use std::sync::Arc;

use leveret_frontend::ClientState;
use leveret_frontend::contract::Broker;
use leveret_frontend::objects::{ObjectCharge, ObjectRefusal};
use leveret_model::BindingSpec;

use crate::codec::Options;
use crate::limits::{SUBSCRIPTION_BYTES, UNCOUNTED_SUBSCRIPTION_BYTES};
use crate::message::outbound::{Route, Stored, SubscriptionIds};
use crate::topic;

#[derive(Default)]
pub(super) struct Subscriptions {
    /// The filters that match one topic or routing key, sorted.
    exact: Vec<(Box<str>, Options)>,
    /// The others, sorted.
    patterns: Vec<(Box<str>, Options)>,
    /// The highest QoS since the connection began, if it has had a subscription.
    qos_max: Option<u8>,
    has_no_local: bool,
    /// The estimated memory of both lists with their bindings.
    n_bytes: u32,
    /// Those bytes and the shared subscriptions, beyond the uncounted part.
    charge: ObjectCharge,
    /// The bindings of a resumed session that leveret would not create for their filters.
    pub(super) inherited: Vec<(Arc<str>, BindingSpec)>,
}

/// The combined options of the subscriptions that a message matches.
#[derive(Default)]
pub(super) struct Grant {
    pub(super) qos: u8,
    pub(super) keeps_retain: bool,
    pub(super) ids: SubscriptionIds,
}

impl Subscriptions {
    pub(super) fn len(&self) -> usize {
        self.exact.len() + self.patterns.len()
    }

    pub(super) fn has_no_local(&self) -> bool {
        self.has_no_local
    }

    pub(super) fn contains(&self, filter: &str) -> bool {
        find(if is_exact(filter) { &self.exact } else { &self.patterns }, filter.as_bytes()).is_ok()
    }

    /// Makes room for the subscriptions and `further_bytes`, or frees what they do not need.
    pub(super) fn charge<B: Broker>(
        &mut self,
        further_bytes: usize,
        client: &ClientState,
        broker: &B,
    ) -> Result<(), ObjectRefusal> {
        let bytes = self.counted_bytes(further_bytes);
        self.charge.shrink_to(bytes);
        self.charge.grow_for(bytes, client, broker)
    }

    /// Frees the room that the subscriptions and `further_bytes` do not need.
    pub(super) fn release(&mut self, further_bytes: usize) {
        self.charge.shrink_to(self.counted_bytes(further_bytes));
    }

    fn counted_bytes(&self, further_bytes: usize) -> usize {
        (self.n_bytes as usize + further_bytes).saturating_sub(UNCOUNTED_SUBSCRIPTION_BYTES)
    }

    /// Adds or replaces a subscription, and returns the options that it had.
    pub(super) fn insert(&mut self, filter: &str, options: Options) -> Option<Options> {
        self.qos_max = self.qos_max.max(Some(options.qos));
        self.has_no_local |= options.no_local;
        let list = self.list(filter);
        match find(list, filter.as_bytes()) {
            Ok(at) => Some(std::mem::replace(&mut list[at].1, options)),
            Err(at) => {
                // Most clients have very few subscriptions.
                if list.len() < 4 {
                    list.reserve_exact(1);
                }
                list.insert(at, (filter.into(), options));
                self.n_bytes = self.n_bytes.saturating_add(footprint(filter) as u32);
                None
            }
        }
    }

    pub(super) fn remove(&mut self, filter: &str) -> Option<Options> {
        let list = self.list(filter);
        let (_, options) = list.remove(find(list, filter.as_bytes()).ok()?);
        self.n_bytes = self.n_bytes.saturating_sub(footprint(filter) as u32);
        Some(options)
    }

    /// Returns how a message of the session's queue is delivered, or `None` if it is not.
    #[inline]
    pub(super) fn grant(&self, message: &Stored<'_>, client_id: &str) -> Option<Grant> {
        let is_own = message.marks.publisher == Some(client_id.as_bytes());
        let exact = find(&self.exact, message.topic).ok().map(|at| &self.exact[at]);
        let patterns = self.patterns.iter().filter(|(filter, _)| matches(filter, message));
        let mut grant = None;
        for (_, options) in exact.into_iter().chain(patterns) {
            if !(is_own && options.no_local) {
                grant.get_or_insert_with(Grant::default).add(*options);
            }
        }
        super::imported::extend_grant(&self.inherited, message, is_own, &mut grant);
        grant.or_else(|| {
            let mut filters = self.exact.iter().chain(&self.patterns);
            let is_explained = filters.any(|(filter, _)| is_explained_by(filter, message));
            // An operator has bound the queue, or the client has unsubscribed since.
            (!is_explained).then(|| Grant { qos: self.qos_max.unwrap_or(2), ..Grant::default() })
        })
    }

    fn list(&mut self, filter: &str) -> &mut Vec<(Box<str>, Options)> {
        if is_exact(filter) { &mut self.exact } else { &mut self.patterns }
    }
}

impl Grant {
    /// Like [`Subscriptions::grant`], for the queue of a shared subscription.
    pub(super) fn shared(filter: &str, options: Options, message: &Stored<'_>) -> Option<Self> {
        let filter = topic::shared_filter(filter).unwrap_or(filter);
        let mut grant = Self::default();
        grant.add(options);
        (matches(filter, message) || !is_explained_by(filter, message)).then_some(grant)
    }

    #[inline]
    pub(super) fn add(&mut self, options: Options) {
        self.qos = self.qos.max(options.qos);
        self.keeps_retain |= options.retain_as_published;
        self.ids.extend((options.id > 0).then_some(options.id));
    }
}

#[inline]
fn matches(filter: &str, message: &Stored<'_>) -> bool {
    match message.route {
        Route::Topic => topic::matches(filter.as_bytes(), message.topic),
        Route::Key | Route::Other => {
            topic::matches_key(filter.as_bytes(), message.record.routing_key())
        }
    }
}

/// Returns whether the filter's binding may have routed the message to the queue.
fn is_explained_by(filter: &str, message: &Stored<'_>) -> bool {
    message.route != Route::Other && topic::is_routed_by(filter.as_bytes(), message.topic)
}

/// Returns the estimated memory of a subscription. Its binding and the routing index hold the
/// filter again.
pub(super) fn footprint(filter: &str) -> usize {
    SUBSCRIPTION_BYTES + 4 * filter.len()
}

fn is_exact(filter: &str) -> bool {
    !filter.contains(['+', '#', '.', '*'])
}

#[inline]
fn find(list: &[(Box<str>, Options)], filter: &[u8]) -> Result<usize, usize> {
    list.binary_search_by(|(known, _)| known.as_bytes().cmp(filter))
}
