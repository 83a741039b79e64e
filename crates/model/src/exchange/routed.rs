//! The input and the result of routing a message. Hot path: it does not allocate once the scratch
//! space is warm.

use super::hash;
use super::rules::PlannedCopy;
use super::targets::Target;
use super::topic::TopicScratch;
use crate::ids::QueueId;
use crate::record::Record;
use leveret_codec::{Properties, TableView};

/// The parts of a message that routing reads.
#[derive(Clone, Copy, Debug)]
pub struct Routable<'a> {
    /// The routing key, then the keys of the CC and BCC headers.
    pub routing_keys: &'a [&'a [u8]],
    /// The headers.
    pub headers: Option<TableView<'a>>,
    /// The property flags and values as received, including the headers.
    pub properties: &'a [u8],
}

impl<'a> Routable<'a> {
    /// Creates a routable message without properties.
    #[must_use]
    pub fn from_keys(routing_keys: &'a [&'a [u8]]) -> Self {
        Self { routing_keys, headers: None, properties: &[] }
    }

    /// Creates a routable message from a stored record.
    #[must_use]
    pub fn from_record(record: &Record<'a>, routing_keys: &'a [&'a [u8]]) -> Self {
        let properties = record.properties();
        Self { routing_keys, headers: Properties::new(properties).headers(), properties }
    }
}

/// The result of routing a message. It is also the scratch space of routing, and should be reused.
#[derive(Debug)]
pub struct Routed {
    queues: Vec<QueueId>,
    slots: Vec<u32>,
    depends_only_on_keys: bool,
    refused: bool,
    /// The number of the queues that are backing queues of exchanges.
    n_backing: usize,
    /// The generator state for random exchanges.
    random: u64,
    pub(crate) targets: Vec<Target>,
    pub(crate) topic: TopicScratch,
    pub(crate) copies: Vec<PlannedCopy>,
    /// For each copy the slot of its queue, unless it is a dead letter.
    pub(crate) copy_slots: Vec<Option<u32>>,
    /// Whether the message has passed an exchange with rules.
    pub(crate) has_passed_topic: bool,
    /// The distinct exchanges, in the order in which they were found.
    visited: Vec<u32>,
    /// A bit set of the exchanges in `visited`, used once there is more than one.
    seen: Vec<u64>,
    /// Whether a queue may be in `slots` more than once.
    repeated: bool,
}

impl Routed {
    /// Creates an empty scratch space. `seed` seeds the choices of random exchanges.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            queues: Vec::new(),
            slots: Vec::new(),
            depends_only_on_keys: true,
            refused: false,
            n_backing: 0,
            random: seed,
            targets: Vec::new(),
            topic: TopicScratch::default(),
            copies: Vec::new(),
            copy_slots: Vec::new(),
            has_passed_topic: false,
            visited: Vec::new(),
            seen: Vec::new(),
            repeated: false,
        }
    }

    /// Returns the distinct destination queues, in no particular order.
    #[must_use]
    pub fn queues(&self) -> &[QueueId] {
        &self.queues
    }

    /// Returns the changed copies that the rules of topics ask for. They are stored in addition
    /// to the message in [`Self::queues`], and a queue may get several.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn copies(&self) -> &[PlannedCopy] {
        &self.copies
    }

    /// Returns whether no queue was found.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Returns whether the route can be cached: until the topology changes, another message with
    /// the same exchange and keys goes to the same queues.
    #[must_use]
    pub fn depends_only_on_keys(&self) -> bool {
        self.depends_only_on_keys
    }

    /// Returns whether an exchange on the route could not store the message, which must then not be
    /// confirmed.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.refused
    }

    /// Returns whether the message has reached only backing queues, from which an exchange routes
    /// it later.
    #[must_use]
    pub fn is_only_delayed(&self) -> bool {
        self.n_backing > 0 && self.n_backing == self.queues.len()
    }

    /// Adds an exchange's backing queue to the destinations.
    pub(crate) fn add_backing_queue(&mut self, queue: u32) {
        self.repeated |= !self.slots.is_empty();
        self.slots.push(queue);
        self.n_backing += 1;
    }

    pub(crate) fn add_copy(&mut self, copy: PlannedCopy, slot: Option<u32>) {
        self.copies.push(copy);
        self.copy_slots.push(slot);
    }

    /// Removes a queue from a finished result.
    pub(crate) fn remove_queue(&mut self, at: usize) {
        self.slots.swap_remove(at);
        self.queues.swap_remove(at);
    }

    pub(crate) fn refuse(&mut self) {
        self.refused = true;
    }

    pub(crate) fn slots(&self) -> &[u32] {
        &self.slots
    }

    pub(crate) fn start(&mut self, exchange: u32) {
        self.queues.clear();
        self.slots.clear();
        self.targets.clear();
        self.forget_copies();
        for &slot in &self.visited {
            if let Some(word) = self.seen.get_mut(slot as usize / 64) {
                *word = 0;
            }
        }
        self.visited.clear();
        self.visited.push(exchange);
        self.depends_only_on_keys = true;
        self.has_passed_topic = false;
        self.refused = false;
        self.n_backing = 0;
        self.repeated = false;
    }

    pub(crate) fn depends_on_more_than_keys(&mut self) {
        self.depends_only_on_keys = false;
    }

    /// Returns the next random number (SplitMix64).
    pub(crate) fn random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9E37_79B9_7F4A_7C15);
        hash::mix(self.random)
    }

    pub(crate) fn visited(&self, position: usize) -> Option<u32> {
        self.visited.get(position).copied()
    }

    /// Schedules an exchange for traversal, unless it is already scheduled.
    pub(crate) fn visit(&mut self, exchange: u32) {
        if let [only] = *self.visited {
            self.mark(only);
        }
        if self.mark(exchange) {
            self.visited.push(exchange);
        }
    }

    fn mark(&mut self, exchange: u32) -> bool {
        let word = exchange as usize / 64;
        let mask = 1 << (exchange % 64);
        if self.seen.len() <= word {
            self.seen.resize(word + 1, 0);
        }
        let Some(word) = self.seen.get_mut(word) else { return false };
        let new = *word & mask == 0;
        *word |= mask;
        new
    }

    /// Processes the destinations that an exchange has put in `targets`.
    pub(crate) fn accept(&mut self, repeated: bool) {
        self.repeated |= repeated || !self.slots.is_empty();
        let targets = std::mem::take(&mut self.targets);
        for &target in &targets {
            if target.is_exchange() {
                self.visit(target.slot());
            } else {
                self.slots.push(target.slot());
            }
        }
        self.targets = targets;
    }

    /// Removes duplicate queues and resolves slots to queue ids.
    pub(crate) fn finish(&mut self, ids: &[QueueId]) {
        if self.repeated && self.slots.len() > 1 {
            self.slots.sort_unstable();
            self.slots.dedup();
        }
        let id = |slot: &u32| ids.get(*slot as usize).copied().unwrap_or_default();
        self.queues.extend(self.slots.iter().map(id));
    }

    /// Sets an empty result, for an exchange that does not exist.
    pub(crate) fn set_empty(&mut self) {
        self.queues.clear();
        self.slots.clear();
        self.forget_copies();
        self.depends_only_on_keys = true;
    }

    #[inline]
    fn forget_copies(&mut self) {
        if !self.copies.is_empty() {
            self.copies = Vec::new();
            self.copy_slots = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests;
