//! The ordinary subscriptions of a session, and their effect on a delivery. Hot path.

use std::sync::Arc;

use leveret_frontend::contract::Broker;
use leveret_frontend::objects::{ObjectCharge, ObjectRefusal};
use leveret_frontend::{Access, ClientState};
use leveret_model::{BindingSpec, BrokerError, Permission};
use smallvec::SmallVec;

use super::binding::{is_foreign, options_of};
use crate::codec::Options;
use crate::hub::Hub;
use crate::limits::{SUBSCRIPTION_BYTES, UNCOUNTED_SUBSCRIPTION_BYTES};
use crate::message::outbound::{Route, Stored, SubscriptionIds};
use crate::topic;
use crate::topic::tree::TopicTree;

#[derive(Default)]
pub(super) struct Subscriptions {
    /// Each subscription under its [binding filters](topic::binding_filters), sorted by those and
    /// then by its own. A search thus finds the bindings that have routed a message.
    tree: Vec<(Arc<str>, Subscription)>,
    n_subscriptions: u32,
    /// The highest QoS since the connection began, if it has had a subscription.
    qos_max: Option<u8>,
    has_no_local: bool,
    /// The estimated memory of the subscriptions with their bindings.
    n_bytes: u32,
    /// Those bytes and the shared subscriptions, beyond the uncounted part.
    charge: ObjectCharge,
    /// The bindings of a resumed session that leveret would not create for their filters.
    pub(super) inherited: Vec<(Arc<str>, BindingSpec)>,
}

pub(super) struct Subscription {
    pub(super) filter: Arc<str>,
    pub(super) options: Options,
}

type Selection<'a> = SmallVec<[&'a Subscription; 4]>;

/// The combined options of the subscriptions that a message matches.
#[derive(Default)]
pub(super) struct Grant {
    pub(super) qos: u8,
    pub(super) keeps_retain: bool,
    /// The options of those that have an identifier.
    pub(super) identified: SmallVec<[Options; 2]>,
}

impl Subscriptions {
    pub(super) fn len(&self) -> usize {
        self.n_subscriptions as usize
    }

    pub(super) fn has_no_local(&self) -> bool {
        self.has_no_local
    }

    pub(super) fn contains(&self, filter: &str) -> bool {
        self.get(filter).is_some()
    }

    pub(super) fn get(&self, filter: &str) -> Option<Options> {
        let names = topic::binding_filters(&filter.into());
        self.find(&names[0], filter).ok().map(|at| self.tree[at].1.options)
    }

    /// Returns the subscriptions whose filters match a topic.
    pub(super) fn matching(&self, topic: &str) -> Selection<'_> {
        let mut all = self.routing(topic.as_bytes(), &words_of_topic(topic.as_bytes()));
        all.retain(|subscription| topic::matches(subscription.filter.as_bytes(), topic.as_bytes()));
        all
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
        let filter: Arc<str> = filter.into();
        let mut previous = None;
        for name in topic::binding_filters(&filter) {
            match self.find(&name, &filter) {
                Ok(at) => previous = Some(std::mem::replace(&mut self.tree[at].1.options, options)),
                Err(at) => {
                    // Most clients have very few subscriptions.
                    if self.tree.len() < 4 {
                        self.tree.reserve_exact(1);
                    }
                    let subscription = Subscription { filter: Arc::clone(&filter), options };
                    self.tree.insert(at, (name, subscription));
                }
            }
        }
        if previous.is_none() {
            self.n_subscriptions += 1;
            self.n_bytes = self.n_bytes.saturating_add(footprint(&filter) as u32);
        }
        previous
    }

    pub(super) fn remove(&mut self, filter: &str) -> Option<Options> {
        let mut options = None;
        for name in topic::binding_filters(&filter.into()) {
            let at = self.find(&name, filter).ok()?;
            options = Some(self.tree.remove(at).1.options);
        }
        self.n_subscriptions -= 1;
        self.n_bytes = self.n_bytes.saturating_sub(footprint(filter) as u32);
        options
    }

    /// Returns how a message of the session's queue is delivered, or `None` if it is not.
    #[inline]
    pub(super) fn grant(&self, message: &Stored<'_>, client_id: &str) -> Option<Grant> {
        let is_own = message.marks.publisher == Some(client_id.as_bytes());
        let routing = self.routing(message.topic, &words_of(message));
        let mut grant = None;
        for Subscription { filter, options } in &routing {
            if matches(filter, message) && !(is_own && options.no_local) {
                grant.get_or_insert_with(Grant::default).add(*options);
            }
        }
        extend_grant(&self.inherited, message, is_own, &mut grant);
        grant.or_else(|| {
            let is_explained = message.route != Route::Other && !routing.is_empty();
            // An operator has bound the queue, or the client has unsubscribed since.
            (!is_explained).then(|| Grant { qos: self.qos_max.unwrap_or(2), ..Grant::default() })
        })
    }

    /// Returns the subscriptions whose bindings route a message by its levels or its words.
    #[inline]
    fn routing(&self, levels: &[u8], words: &Words) -> Selection<'_> {
        let mut all = Selection::new();
        self.tree.visit_filters(levels, |subscription| all.push(subscription));
        if !words.is_empty() {
            self.tree.visit_filters(words, |subscription| all.push(subscription));
        }
        if all.len() > 1 {
            all.sort_unstable_by(|a, b| a.filter.cmp(&b.filter));
            all.dedup_by(|a, b| a.filter == b.filter);
        }
        all
    }

    fn find(&self, name: &str, filter: &str) -> Result<usize, usize> {
        self.tree.binary_search_by(|(known, entry)| (&**known, &*entry.filter).cmp(&(name, filter)))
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
        self.identified.extend((options.id > 0).then_some(options));
    }

    #[inline]
    pub(super) fn ids(&self) -> SubscriptionIds {
        self.identified.iter().map(|options| options.id).collect()
    }
}

#[inline]
fn matches(filter: &str, message: &Stored<'_>) -> bool {
    if filter.as_bytes() == message.topic {
        return true;
    }
    match message.route {
        Route::Topic => topic::matches(filter.as_bytes(), message.topic),
        Route::Key | Route::Other => {
            topic::matches_key(filter.as_bytes(), message.record.routing_key())
        }
    }
}

/// Returns whether the filter's binding may have routed the message to the queue.
fn is_explained_by(filter: &str, message: &Stored<'_>) -> bool {
    let words = words_of(message);
    let routes = |name: &Arc<str>| {
        topic::matches_levels(name.as_bytes(), message.topic)
            || !words.is_empty() && topic::matches_levels(name.as_bytes(), &words)
    };
    message.route != Route::Other && topic::binding_filters(&filter.into()).iter().any(routes)
}

/// A routing key as a topic with one level for each word. Empty if that is the message's topic.
type Words = SmallVec<[u8; 256]>;

#[inline]
fn words_of(message: &Stored<'_>) -> Words {
    if message.route == Route::Topic {
        return words_of_topic(message.topic);
    }
    let words = || topic::swap_separators(message.record.routing_key());
    if words().eq(message.topic.iter().copied()) { Words::new() } else { words().collect() }
}

#[inline]
fn words_of_topic(topic: &[u8]) -> Words {
    if !topic.contains(&b'.') {
        return Words::new();
    }
    topic.iter().map(|byte| if *byte == b'.' { b'/' } else { *byte }).collect()
}

/// Returns the estimated memory of a subscription. Its binding and the routing index hold the
/// filter again.
pub(super) fn footprint(filter: &str) -> usize {
    SUBSCRIPTION_BYTES + 4 * filter.len()
}

/// Checks that the user may read the topics of a filter.
pub(super) fn check_topic(filter: &str, access: &Access<'_>, hub: &Hub) -> Result<(), BrokerError> {
    access.check_exchange(Permission::Read, &hub.settings.exchange)?;
    for key in topic::read_permission_keys(filter) {
        access.check_topic_key(Permission::Read, &hub.settings.exchange, &key)?;
    }
    Ok(())
}

/// Adds the subscriptions whose binding key matches a topic with dots that their filter does not.
#[inline]
fn extend_grant(
    inherited: &[(Arc<str>, BindingSpec)],
    message: &Stored<'_>,
    is_own: bool,
    grant: &mut Option<Grant>,
) {
    if inherited.is_empty() || message.route != Route::Topic || !message.topic.contains(&b'.') {
        return;
    }
    for (filter, spec) in inherited {
        if topic::matches_key(filter.as_bytes(), message.record.routing_key())
            && !topic::matches(filter.as_bytes(), message.topic)
            && is_foreign(spec)
        {
            let options = options_of(&spec.arguments);
            if !(is_own && options.no_local) {
                grant.get_or_insert_with(Grant::default).add(options);
            }
        }
    }
}
