//! The ordinary subscriptions of a session, and their effect on a delivery. Hot path.

use std::sync::Arc;

use leveret_model::BindingSpec;

use crate::codec::Options;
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
                None
            }
        }
    }

    pub(super) fn remove(&mut self, filter: &str) -> Option<Options> {
        let list = self.list(filter);
        find(list, filter.as_bytes()).ok().map(|at| list.remove(at).1)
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
    fn add(&mut self, options: Options) {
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

fn is_exact(filter: &str) -> bool {
    !filter.contains(['+', '#', '.', '*'])
}

#[inline]
fn find(list: &[(Box<str>, Options)], filter: &[u8]) -> Result<usize, usize> {
    list.binary_search_by(|(known, _)| known.as_bytes().cmp(filter))
}
