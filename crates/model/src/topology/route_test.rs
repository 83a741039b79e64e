//! The route test: shows where a message would go and which bindings it narrowly misses, without
//! publishing it or touching the state of any exchange.
//!
//! [`RouteTest::start`] routes the message with the code that routes publishes, and copies the
//! bindings on its way. Only that needs the topology's lock. [`RouteTest::explain`] then compares
//! the message with each of those bindings.

mod headers;
mod keys;

use super::vhost::{ExchangeEntry, Vhost, is_backing_queue_name};
use crate::command::Destination;
use crate::exchange::rules::RuleInput;
use crate::exchange::targets::Target;
use crate::exchange::{Exchange, ExchangeKind, Index, RouteDecision, delay};
use crate::router::{Routable, Routed};
use headers::HeaderComparer;
use leveret_codec::{Table, TableView};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The most exchanges that a report describes.
pub const HOPS_MAX: usize = 100;

/// The most bindings that one test compares with the message.
pub const BINDINGS_MAX: usize = 100_000;

/// The most matching bindings that a report lists per exchange.
pub const MATCHES_MAX: usize = 100;

/// The most near misses that a report lists per exchange.
pub const NEAR_MISSES_MAX: usize = 10;

/// The most work of one test. A binding costs the product of its size and the message's, in bytes.
const WORK_MAX: usize = 500_000_000;

/// The least size that a binding or a message counts as, in bytes.
const SIZE_MIN: usize = 16;

/// A routed message, with copies of the bindings that it met.
#[derive(Debug)]
pub struct RouteTest {
    queues: BTreeSet<Arc<str>>,
    hops: Vec<PendingHop>,
    n_exchanges: usize,
}

/// The result of a route test.
#[derive(Clone, Debug)]
pub struct RouteReport {
    /// The queues that the message reaches, sorted. Behind a random exchange it reaches only one.
    pub queues: Vec<Arc<str>>,
    /// The first [`HOPS_MAX`] exchanges that it passes, in order.
    pub hops: Vec<Hop>,
    /// The number of exchanges that it passes.
    pub n_exchanges: usize,
}

/// The passage of the message through one exchange.
#[derive(Clone, Debug)]
pub struct Hop {
    /// The exchange.
    pub exchange: Arc<Exchange>,
    /// Sentences about the effects that its bindings do not show.
    pub notes: Vec<String>,
    /// The alternate exchange that receives the message, because no binding matches.
    pub alternate: Option<Arc<str>>,
    /// The first [`MATCHES_MAX`] matching bindings.
    pub matches: Vec<TestedBinding>,
    /// The number of matching bindings among those that were compared.
    pub n_matches: usize,
    /// The closest [`NEAR_MISSES_MAX`] of the other bindings.
    pub near_misses: Vec<(TestedBinding, NearMiss)>,
    /// The number of bindings; for the default exchange, of queues.
    pub n_bindings: usize,
    /// How many of them were compared with the message.
    pub n_compared: usize,
}

/// A binding. The default exchange has one for each queue.
#[derive(Clone, Debug)]
pub struct TestedBinding {
    /// Its destination.
    pub destination: Destination,
    /// Its key.
    pub key: Arc<[u8]>,
    arguments: Option<Arc<[u8]>>,
    /// Whether this or another binding of the exchange passes the message to the destination.
    is_reached: bool,
}

/// The reason why a binding narrowly fails to match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NearMiss {
    /// The kind of difference.
    pub cause: MissCause,
    /// A sentence that states it.
    pub text: String,
}

/// A kind of near miss. The likelier mistakes come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MissCause {
    /// The binding matches, but its queue is being deleted.
    QueueDeleted,
    /// A key, a header's name or its value differs in upper and lower case.
    Case,
    /// The key has spaces at an end.
    Whitespace,
    /// The keys separate their words differently.
    Separator,
    /// The binding has wildcards, but the exchange is not a topic exchange.
    Wildcard,
    /// A header has the binding's value in another type.
    HeaderType,
    /// The binding has `*` where the key needs `#`.
    StarNotHash,
    /// A key or a header's name differs by a letter or two.
    Typo,
    /// The key has more or fewer words than the pattern.
    WordCount,
    /// The binding's `x-match` asks for more than the message has.
    XMatch,
    /// A header has another value.
    HeaderValue,
}

/// The outcome of comparing the message with one binding.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Comparison {
    Match,
    Near(NearMiss),
    Far,
}

#[derive(Debug)]
struct PendingHop {
    hop: Hop,
    rule: Rule,
    bindings: Vec<TestedBinding>,
}

/// The way in which an exchange's bindings match.
#[derive(Clone, Copy, Debug)]
enum Rule {
    Exact,
    Topic,
    Headers,
    /// The exchange chooses destinations without comparing the message with their bindings.
    Chosen,
}

impl RouteTest {
    /// Routes a message. Returns `None` if the exchange does not exist.
    #[must_use]
    pub fn start(vhost: &Vhost, exchange: &str, message: &Routable<'_>) -> Option<Self> {
        let mut routed = Routed::new(0);
        routed.start(vhost.exchanges.slot(exchange)?);
        let mut test = Self { queues: BTreeSet::new(), hops: Vec::new(), n_exchanges: 0 };
        let mut n_left = BINDINGS_MAX;
        while let Some(slot) = routed.visited(test.n_exchanges) {
            test.n_exchanges += 1;
            let entry = vhost.exchanges.at(slot)?;
            let n_copies = routed.copies.len();
            let input = || RuleInput::of_properties(message.properties);
            vhost.route_through(slot, message, &input, &mut |_| RouteDecision::Route, &mut routed);
            if let Index::Random(_) = entry.index {
                let all = entry.outgoing.iter().filter_map(|&slot| vhost.bindings.parts(slot));
                routed.targets = all.map(|(target, ..)| target).collect();
                routed.accept(true);
            }
            let mut reached = BTreeSet::from_iter(routed.targets.iter().copied());
            let copied =
                BTreeSet::from_iter(routed.copies.iter().skip(n_copies).map(|copy| copy.queue));
            let all = vhost.queues.iter().take(if copied.is_empty() { 0 } else { usize::MAX });
            let copied = all.filter(|(_, queue)| copied.contains(&queue.meta.id));
            reached.extend(copied.map(|(slot, _)| Target::queue(slot)));
            let queues = reached.iter().filter(|target| !target.is_exchange());
            let queues = queues.filter_map(|target| vhost.queues.at(target.slot()));
            test.queues.extend(queues.map(|queue| Arc::clone(&queue.meta.name)));
            if test.hops.len() < HOPS_MAX {
                let hop = PendingHop::new(vhost, entry, message, &reached, n_left);
                n_left -= hop.bindings.len();
                test.hops.push(hop);
            }
        }
        Some(test)
    }

    /// Compares the message that was given to [`Self::start`] with the bindings that it met.
    #[must_use]
    pub fn explain(self, message: &Routable<'_>) -> RouteReport {
        let mut work_left = WORK_MAX;
        let hops = self.hops.into_iter().map(|hop| hop.explain(message, &mut work_left)).collect();
        RouteReport { queues: Vec::from_iter(self.queues), hops, n_exchanges: self.n_exchanges }
    }
}

impl TestedBinding {
    /// Decodes the binding's arguments.
    #[must_use]
    pub fn arguments(&self) -> Table {
        let encoded = self.arguments.as_deref().unwrap_or_default();
        Table::try_from(TableView::new(encoded)).unwrap_or_default()
    }
}

impl MissCause {
    /// Returns the name in the HTTP API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::QueueDeleted => "queue_deleted",
            Self::Case => "case",
            Self::Whitespace => "whitespace",
            Self::Separator => "separator",
            Self::Wildcard => "wildcard",
            Self::HeaderType => "header_type",
            Self::StarNotHash => "star_not_hash",
            Self::Typo => "typo",
            Self::WordCount => "word_count",
            Self::XMatch => "x_match",
            Self::HeaderValue => "header_value",
        }
    }

    fn near_miss(self, text: impl Into<String>) -> Comparison {
        Comparison::Near(NearMiss { cause: self, text: text.into() })
    }
}

impl Comparison {
    /// Returns the comparison that is closer to a match.
    fn closer(self, other: Self) -> Self {
        match (&self, &other) {
            (Self::Match, _) | (_, Self::Far) => self,
            (Self::Near(own), Self::Near(more)) if own.cause <= more.cause => self,
            _ => other,
        }
    }
}

impl PendingHop {
    /// Copies up to `n_max` bindings of an exchange that has passed the message to `reached`.
    fn new(
        vhost: &Vhost,
        entry: &ExchangeEntry,
        message: &Routable<'_>,
        reached: &BTreeSet<Target>,
        n_max: usize,
    ) -> Self {
        let rule = match entry.index {
            Index::ByName | Index::Direct(_) => Rule::Exact,
            Index::Topic(_) => Rule::Topic,
            Index::Headers(_) => Rule::Headers,
            Index::Fanout(_)
            | Index::Federation(_)
            | Index::ConsistentHash(_)
            | Index::ModulusHash(_)
            | Index::Random(_)
            | Index::Rules(_) => Rule::Chosen,
        };
        let copy = |target: Target, key, arguments| {
            let destination = if target.is_exchange() {
                Destination::Exchange(Arc::clone(&vhost.exchanges.at(target.slot())?.meta.name))
            } else {
                Destination::Queue(Arc::clone(&vhost.queues.at(target.slot())?.meta.name))
            };
            let is_reached = reached.contains(&target);
            Some(TestedBinding { destination, key, arguments, is_reached })
        };
        let (n_bindings, bindings): (_, Vec<_>) = if let Index::ByName = entry.index {
            let queues = || {
                let all = vhost.queues.iter().map(|(slot, queue)| (slot, &queue.meta.name));
                all.filter(|(_, name)| !is_backing_queue_name(name.as_bytes()))
            };
            let copies = queues().take(n_max).filter_map(|(slot, name)| {
                copy(Target::queue(slot), Arc::<[u8]>::from(Arc::clone(name)), None)
            });
            (queues().count(), copies.collect())
        } else {
            let all = entry.outgoing.iter().filter_map(|&slot| vhost.bindings.parts(slot));
            let copies = all.take(n_max).filter_map(|(target, key, arguments)| {
                copy(target, Arc::clone(key), arguments.cloned())
            });
            (entry.outgoing.len(), copies.collect())
        };
        let mut notes = notes_on(entry, message, !reached.is_empty());
        let mut alternate = if reached.is_empty() { entry.meta.alternate.clone() } else { None };
        if let Some(missing) = alternate.take_if(|name| vhost.exchange(name).is_none()) {
            notes.push(format!("Its alternate exchange '{missing}' does not exist."));
        }
        let hop = Hop {
            exchange: Arc::clone(&entry.meta),
            notes,
            alternate,
            matches: Vec::new(),
            n_matches: 0,
            near_misses: Vec::new(),
            n_bindings,
            n_compared: 0,
        };
        Self { hop, rule, bindings }
    }

    fn explain(self, message: &Routable<'_>, work_left: &mut usize) -> Hop {
        let Self { mut hop, rule, bindings } = self;
        let headers = HeaderComparer::new(message.headers);
        let key_bytes: usize = message.routing_keys.iter().map(|key| key.len() + 1).sum();
        let header_bytes = message.headers.map_or(0, |headers| headers.as_bytes().len());
        for binding in bindings {
            let argument_bytes = binding.arguments.as_ref().map_or(0, |encoded| encoded.len());
            let work = match rule {
                Rule::Exact | Rule::Topic => {
                    binding.key.len().max(SIZE_MIN) * key_bytes.max(SIZE_MIN)
                }
                Rule::Headers => argument_bytes * (argument_bytes + header_bytes),
                Rule::Chosen => 0,
            };
            let Some(left) = work_left.checked_sub(work) else { continue };
            *work_left = left;
            let by_keys = |compare: fn(&[u8], &[u8]) -> Comparison| {
                let comparisons = message.routing_keys.iter().map(|key| compare(&binding.key, key));
                comparisons.fold(Comparison::Far, Comparison::closer)
            };
            let comparison = match rule {
                Rule::Exact => by_keys(keys::compare_exact),
                Rule::Topic => by_keys(keys::compare_topic),
                Rule::Headers => headers.compare(&binding.arguments()),
                Rule::Chosen if binding.is_reached => Comparison::Match,
                Rule::Chosen => Comparison::Far,
            };
            hop.add(binding, comparison);
        }
        hop
    }
}

impl Hop {
    fn add(&mut self, binding: TestedBinding, comparison: Comparison) {
        self.n_compared += 1;
        match comparison {
            Comparison::Match if binding.is_reached => {
                self.n_matches += 1;
                if self.matches.len() < MATCHES_MAX {
                    self.matches.push(binding);
                }
            }
            Comparison::Match => {
                let text = "The binding matches, but its queue is being deleted.".to_owned();
                self.add_near_miss(binding, NearMiss { cause: MissCause::QueueDeleted, text });
            }
            // Another binding gets the message there.
            Comparison::Near(_) if binding.is_reached => {}
            Comparison::Near(miss) => self.add_near_miss(binding, miss),
            Comparison::Far => {}
        }
    }

    fn add_near_miss(&mut self, binding: TestedBinding, miss: NearMiss) {
        let at = self.near_misses.partition_point(|(_, listed)| listed.cause <= miss.cause);
        self.near_misses.insert(at, (binding, miss));
        self.near_misses.truncate(NEAR_MISSES_MAX);
    }
}

/// Describes the effects of an exchange that its bindings do not show.
fn notes_on(entry: &ExchangeEntry, message: &Routable<'_>, has_targets: bool) -> Vec<String> {
    let exchange = &entry.meta;
    let mut notes = Vec::new();
    if exchange.internal {
        notes.push("It is internal, so clients cannot publish to it directly.".to_owned());
    }
    if exchange.kind.delays()
        && let Some(ms) = delay::delay_of(message.headers)
    {
        notes.push(format!("It routes the message after a delay of {ms} ms."));
    }
    if exchange.routing_kind() == ExchangeKind::Deduplication {
        notes.push("It drops the message if it is a duplicate, which is not tested.".to_owned());
    }
    let by_index = match entry.index {
        Index::ByName => None,
        _ if entry.outgoing.is_empty() => Some("It has no bindings."),
        Index::Random(_) => Some("It chooses one of its bindings at random."),
        Index::ConsistentHash(_) | Index::ModulusHash(_) => {
            Some("It chooses one destination by a hash of the message.")
        }
        Index::Rules(_) => {
            Some("Its bindings are rules. All those of a queue that is reached are listed.")
        }
        Index::Federation(_) if !has_targets => {
            Some("The message has no hops left, or has come from the downstream.")
        }
        _ => None,
    };
    notes.extend(by_index.map(str::to_owned));
    notes
}
