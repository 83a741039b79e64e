//! Finds the queues and subscriptions that are deleted once they have been idle for their
//! `AutoDeleteOnIdle`. A topic never is, because no node knows of all sends to it.

use crate::arguments::{idle_ms, is_service_bus, target_name};
use crate::dead_letter_queue;
use crate::names::{DEAD_LETTERS, split_subscription};
use leveret_model::{QueueMeta, Vhost};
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

/// Returns those of a vhost. Both ends of a forwarding are always in use.
#[must_use]
pub fn expiring(vhost: &Vhost) -> Vec<Expiring> {
    let (mut all, mut targets) = (Vec::new(), BTreeSet::new());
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
