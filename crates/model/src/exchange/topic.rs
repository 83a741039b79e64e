//! The topic exchange, which matches routing keys against patterns of words. Hot path.
//!
//! Patterns without wildcards are looked up whole, as in a direct exchange. The others are in a
//! trie with one node per pattern prefix. Words are interned, and edges are keyed by node and word
//! number, so a step costs one integer lookup.
//!
//! Matching simulates an NFA: it advances word by word with a set of active nodes. A `#` node stays
//! active for all following words. Each node is activated at most once per word, so matching takes
//! at most (words in the key) × (nodes in the trie) steps.
// rabbitmq: topic exchange

mod words;

use super::direct::DirectIndex;
use super::targets::{Target, TargetSet};
use crate::slab::Slab;
use foldhash::HashMap;
use std::cell::LazyCell;
use std::sync::Arc;
use words::Words;

pub(crate) use words::split;

const NONE: u32 = u32::MAX;
const ROOT: u32 = 0;
const STAR: &[u8] = b"*";
const HASH: &[u8] = b"#";

/// The trie is rebuilt once it has had this many times its nodes, and more than [`SLOTS_KEPT`].
const SPARSE_FACTOR: usize = 8;
const SLOTS_KEPT: usize = 256;

/// The bindings of a topic exchange, indexed by pattern.
#[derive(Clone, Debug)]
pub(crate) struct TopicIndex {
    /// Patterns without wildcards.
    exact: DirectIndex,
    /// The trie of the patterns with wildcards.
    nodes: Slab<Node>,
    /// The edges for literal words, keyed by parent node and word.
    edges: HashMap<u64, u32>,
    words: Words,
    /// The `#` nodes. A node's slot here is its bit in [`TopicScratch::bits`].
    hashes: Slab<()>,
}

#[derive(Clone, Debug)]
struct Node {
    parent: u32,
    step: Step,
    /// The `*` child.
    star: u32,
    /// The `#` child.
    hash: u32,
    /// The number of children of all kinds.
    children: u32,
    /// The bit of a `#` node, otherwise `NONE`.
    bit: u32,
    targets: TargetSet,
}

/// The edge from a node's parent.
#[derive(Clone, Copy, Debug)]
enum Step {
    Root,
    Star,
    Hash,
    Word(u32),
}

/// Scratch space for matching, reused across messages.
#[derive(Debug, Default)]
pub(crate) struct TopicScratch {
    /// The nodes that match exactly the words read so far.
    active: Vec<u32>,
    next: Vec<u32>,
    /// The `#` nodes that stay active.
    active_hashes: Vec<u32>,
    /// A bit set of the nodes in `active_hashes`.
    bits: Vec<u64>,
}

impl Default for TopicIndex {
    fn default() -> Self {
        let mut nodes = Slab::default();
        nodes.insert(Node::new(NONE, Step::Root, NONE));
        let exact = DirectIndex::default();
        Self {
            exact,
            nodes,
            edges: HashMap::default(),
            words: Words::default(),
            hashes: Slab::default(),
        }
    }
}

impl Node {
    fn new(parent: u32, step: Step, bit: u32) -> Self {
        let targets = TargetSet::default();
        Self { parent, step, star: NONE, hash: NONE, children: 0, bit, targets }
    }

    fn has_literal_child(&self) -> bool {
        self.children > u32::from(self.star != NONE) + u32::from(self.hash != NONE)
    }
}

impl TopicIndex {
    pub(crate) fn add(&mut self, pattern: &Arc<[u8]>, target: Target) {
        if !has_wildcard(pattern) {
            return self.exact.add(pattern, target);
        }
        self.targets_of(split(pattern)).add(target);
    }

    pub(crate) fn remove(&mut self, pattern: &[u8], target: Target) {
        if !has_wildcard(pattern) {
            return self.exact.remove(pattern, target);
        }
        let Some(mut at) = split(pattern).try_fold(ROOT, |at, word| self.child(at, word)) else {
            return;
        };
        if let Some(node) = self.nodes.get_mut(at) {
            node.targets.remove(target);
        }
        while let Some(parent) = self.prune(at) {
            at = parent;
        }
        if self.nodes.slots() > SLOTS_KEPT.max(SPARSE_FACTOR * self.nodes.len()) {
            self.rebuild();
        }
    }

    /// Frees the memory of removed nodes, which their slab and the table of edges keep.
    #[cold]
    fn rebuild(&mut self) {
        let exact = std::mem::take(&mut self.exact);
        let mut old = std::mem::replace(self, Self { exact, ..Self::default() });
        for at in 0..old.nodes.slots() as u32 {
            let node = old.nodes.get_mut(at).filter(|node| !node.targets.is_empty());
            let Some(targets) = node.map(|node| std::mem::take(&mut node.targets)) else {
                continue;
            };
            let upwards = std::iter::successors(old.nodes.get(at), |it| old.nodes.get(it.parent));
            let words = Vec::from_iter(upwards.filter_map(|node| old.word_of(node.step)));
            *self.targets_of(words.into_iter().rev()) = targets;
        }
    }

    fn word_of(&self, step: Step) -> Option<&[u8]> {
        match step {
            Step::Root => None,
            Step::Star => Some(STAR),
            Step::Hash => Some(HASH),
            Step::Word(number) => Some(self.words.text(number)),
        }
    }

    /// Returns the targets of a pattern with wildcards, whose nodes it adds if they are missing.
    fn targets_of<'a>(&mut self, words: impl Iterator<Item = &'a [u8]>) -> &mut TargetSet {
        let mut at = ROOT;
        for word in words {
            at = match self.child(at, word) {
                Some(child) => child,
                None => self.add_child(at, word),
            };
        }
        let Some(node) = self.nodes.get_mut(at) else { unreachable!("an edge leads to a node") };
        &mut node.targets
    }

    fn child(&self, at: u32, word: &[u8]) -> Option<u32> {
        let node = self.nodes.get(at)?;
        match word {
            STAR => some(node.star),
            HASH => some(node.hash),
            word => self.edges.get(&edge(at, self.words.number(word)?)).copied(),
        }
    }

    fn add_child(&mut self, at: u32, word: &[u8]) -> u32 {
        let (step, bit) = match word {
            STAR => (Step::Star, NONE),
            HASH => (Step::Hash, self.hashes.insert(())),
            word => (Step::Word(self.words.take(word)), NONE),
        };
        let child = self.nodes.insert(Node::new(at, step, bit));
        if let Some(node) = self.nodes.get_mut(at) {
            node.children += 1;
            match step {
                Step::Star => node.star = child,
                Step::Hash => node.hash = child,
                Step::Root | Step::Word(_) => {}
            }
        }
        if let Step::Word(number) = step {
            self.edges.insert(edge(at, number), child);
        }
        child
    }

    /// Removes a node without children or bindings, and returns its parent.
    fn prune(&mut self, at: u32) -> Option<u32> {
        let node = self.nodes.get(at)?;
        if at == ROOT || node.children > 0 || !node.targets.is_empty() {
            return None;
        }
        let Node { parent, step, bit, .. } = self.nodes.remove(at)?;
        let above = self.nodes.get_mut(parent)?;
        above.children -= 1;
        match step {
            Step::Root => {}
            Step::Star => above.star = NONE,
            Step::Hash => {
                above.hash = NONE;
                self.hashes.remove(bit);
            }
            Step::Word(number) => {
                self.edges.remove(&edge(parent, number));
                self.words.release(number);
            }
        }
        Some(parent)
    }

    /// Appends the destinations of all patterns that match `key`. Returns whether they may contain
    /// duplicates.
    pub(crate) fn route(
        &self,
        key: &[u8],
        scratch: &mut TopicScratch,
        out: &mut Vec<Target>,
    ) -> bool {
        let before = out.len();
        self.exact.route(key, out);
        let mut sources = usize::from(out.len() > before);
        if self.is_trivial() {
            return false;
        }
        scratch.start(self.hashes.slots());
        self.activate(ROOT, scratch);
        std::mem::swap(&mut scratch.active, &mut scratch.next);
        for word in split(key) {
            self.step(word, scratch);
        }
        for &at in scratch.active.iter().chain(&scratch.active_hashes) {
            if let Some(node) = self.nodes.get(at)
                && !node.targets.is_empty()
            {
                out.extend_from_slice(node.targets.as_slice());
                sources += 1;
            }
        }
        scratch.end(|at| self.nodes.get(at).map_or(0, |node| node.bit));
        sources > 1
    }

    /// Returns whether no pattern has a wildcard.
    fn is_trivial(&self) -> bool {
        self.nodes.len() == 1
    }

    /// Advances the active nodes by one word.
    fn step(&self, word: &[u8], scratch: &mut TopicScratch) {
        // A word that meets only wildcards is not looked up.
        let number = LazyCell::new(|| self.words.number(word));
        let number = || *number;
        scratch.next.clear();
        let before = scratch.active_hashes.len();
        for i in 0..scratch.active.len() {
            self.follow_edges(scratch.active.get(i).copied(), number, scratch);
        }
        for i in 0..before {
            self.follow_edges(scratch.active_hashes.get(i).copied(), number, scratch);
        }
        std::mem::swap(&mut scratch.active, &mut scratch.next);
    }

    #[inline]
    fn follow_edges(
        &self,
        at: Option<u32>,
        word: impl FnOnce() -> Option<u32>,
        scratch: &mut TopicScratch,
    ) {
        let Some(at) = at else { return };
        let Some(node) = self.nodes.get(at) else { return };
        if node.children == 0 {
            return;
        }
        if node.star != NONE {
            self.activate(node.star, scratch);
        }
        if node.has_literal_child()
            && let Some(word) = word()
            && let Some(&child) = self.edges.get(&edge(at, word))
        {
            self.activate(child, scratch);
        }
    }

    /// Activates a node, and the chain of `#` nodes below it, which can match zero words.
    fn activate(&self, at: u32, scratch: &mut TopicScratch) {
        scratch.next.push(at);
        let mut at = at;
        while let Some(node) = self.nodes.get(at)
            && let Some(behind) = self.nodes.get(node.hash)
            && scratch.set(behind.bit)
        {
            at = node.hash;
            scratch.active_hashes.push(at);
        }
    }
}

fn has_wildcard(pattern: &[u8]) -> bool {
    split(pattern).any(|word| matches!(word, STAR | HASH))
}

/// Packs a node and a word into one integer, which is hashed in one step.
fn edge(at: u32, word: u32) -> u64 {
    u64::from(at) << 32 | u64::from(word)
}

fn some(slot: u32) -> Option<u32> {
    (slot != NONE).then_some(slot)
}

impl TopicScratch {
    fn start(&mut self, bits: usize) {
        self.active.clear();
        self.next.clear();
        self.active_hashes.clear();
        if self.bits.len() * 64 < bits {
            self.bits.resize(bits.div_ceil(64), 0);
        }
    }

    /// Sets a bit. Returns false if it was already set.
    fn set(&mut self, bit: u32) -> bool {
        let Some(word) = self.bits.get_mut(bit as usize / 64) else { return false };
        let mask = 1 << (bit % 64);
        let new = *word & mask == 0;
        *word |= mask;
        new
    }

    /// Clears the bits that were set.
    fn end(&mut self, bit_of: impl Fn(u32) -> u32) {
        for &at in &self.active_hashes {
            if let Some(word) = self.bits.get_mut(bit_of(at) as usize / 64) {
                *word = 0;
            }
        }
    }
}

#[cfg(test)]
mod tests;
