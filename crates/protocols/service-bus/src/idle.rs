//! Finds the entities that are deleted once they have been idle for their `AutoDeleteOnIdle`.

use crate::arguments::{idle_ms, is_service_bus, target_name};
use crate::names::{DEAD_LETTERS, split_subscription};
use crate::{Description, dead_letter_queue};
use leveret_model::{Exchange, QueueMeta, Vhost};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A queue, a subscription, or a dead-letter queue that has lost its owner.
#[derive(Clone, Debug, PartialEq)]
pub struct Expiring {
    /// Its queue.
    pub queue: Arc<QueueMeta>,
    /// Its dead-letter queue.
    pub dead_letters: Option<Arc<QueueMeta>>,
    /// `AutoDeleteOnIdle`.
    pub idle_ms: u64,
    /// Which of them it is.
    pub role: Role,
    /// The names of its rules.
    pub rules: BTreeSet<Vec<u8>>,
}

/// Decides what keeps an [`Expiring`] queue in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A send counts as a use.
    Queue,
    /// A message from its topic does not count.
    Subscription,
    /// It stays while it has messages.
    DeadLetters,
}

/// A topic that nothing but its senders keeps in use.
#[derive(Clone, Debug, PartialEq)]
pub struct ExpiringTopic {
    /// Its exchange.
    pub topic: Arc<Exchange>,
    /// `AutoDeleteOnIdle`.
    pub idle_ms: u64,
}

/// Returns the topics of a vhost that have no subscription and no binding, and to which no queue
/// forwards or dead-letters. A subscription ends only by its own `AutoDeleteOnIdle`, because only
/// its leader knows of every use.
#[must_use]
pub fn expiring_topics(vhost: &Vhost) -> Vec<ExpiringTopic> {
    let mut all = Vec::new();
    for topic in vhost.exchanges().filter(|exchange| exchange.has_rules()) {
        let is_bound = vhost.count_rules(&topic.name).0 > 0
            || vhost.n_bindings_to_exchange(&topic.name) != Some(0);
        if !is_bound && let Some(idle_ms) = Description::of_topic(topic).idle_ms() {
            all.push(ExpiringTopic { topic: Arc::clone(topic), idle_ms });
        }
    }
    if all.is_empty() {
        return all;
    }
    let mut in_use = BTreeSet::<Arc<str>>::new();
    // A topic's own queue for scheduled messages forwards to it, and counts only while it has some.
    for queue in vhost.queues().filter(|queue| !queue.is_backing_queue()) {
        in_use.extend(split_subscription(&queue.name).map(|(topic, _)| topic.into()));
        in_use.extend(queue.forward_target().map(|target| target.exchange));
        in_use.extend(queue.settings.dead_letter.as_ref().map(|to| Arc::clone(&to.exchange)));
    }
    in_use.extend(vhost.exchanges().filter_map(|exchange| exchange.alternate.clone()));
    all.retain(|expiring| !in_use.contains(&expiring.topic.name));
    all
}

/// Returns the queues of a vhost. Both ends of a forwarding are always in use.
#[must_use]
pub fn expiring(vhost: &Vhost) -> Vec<Expiring> {
    let mut all = Vec::new();
    let mut targets = BTreeSet::new();
    for queue in vhost.queues().filter(|queue| is_service_bus(queue)) {
        match queue.forward_target() {
            Some(target) => _ = targets.insert(target_name(&target).to_owned()),
            None => all.extend(of_queue(vhost, queue)),
        }
    }
    all.retain(|entity| !targets.contains(&*entity.queue.name));
    all
}

fn of_queue(vhost: &Vhost, queue: &Arc<QueueMeta>) -> Option<Expiring> {
    let idle_ms = idle_ms(queue)?;
    let role = match queue.name.strip_suffix(DEAD_LETTERS) {
        Some(owner) if vhost.queue(owner).is_some() => return None,
        Some(_) => Role::DeadLetters,
        None if split_subscription(&queue.name).is_some() => Role::Subscription,
        None => Role::Queue,
    };
    let dead_letters = vhost.queue(&dead_letter_queue(&queue.name));
    let dead_letters = dead_letters.filter(|letters| is_service_bus(letters)).cloned();
    if dead_letters.as_ref().is_some_and(|letters| letters.forward_target().is_some()) {
        return None;
    }
    let rules = vhost.bindings_to_queue(&queue.name).map(|binding| binding.key.to_vec()).collect();
    Some(Expiring { queue: Arc::clone(queue), dead_letters, idle_ms, role, rules })
}
