//! Decides which bindings of a federated exchange its link repeats at the upstream, and with which
//! arguments.
//!
//! A binding propagates against the flow of messages, and as far as they can come. Each link adds
//! an entry to its `x-bound-from` argument, with the number of hops that are left.
// rabbitmq: rabbit_federation_exchange_link, update_binding

use std::collections::BTreeMap;
use std::ops::Bound;

use leveret_codec::amqp_types::FieldTable;
use leveret_codec::{Table, TableView, Value};

const BOUND_FROM: &str = "x-bound-from";
const MATCH: &str = "x-match";

/// The key and arguments that one or more local bindings share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pattern {
    pub(super) key: String,
    /// The encoded arguments.
    arguments: Vec<u8>,
}

impl Pattern {
    pub(super) fn new(key: &[u8], mut arguments: Table) -> Self {
        // `all-with-x` would require `x-bound-from` of every message. `all` matches more messages,
        // and the federated exchange drops the surplus.
        if arguments.get(MATCH).and_then(Value::as_str) == Some("all-with-x") {
            arguments.insert(MATCH, "all");
        }
        if !matches!(arguments.get(BOUND_FROM), Some(Value::Array(path)) if !path.is_empty()) {
            arguments.remove(BOUND_FROM);
        }
        // A request has its tables sorted and without repeated keys.
        let arguments = Table::from(FieldTable::from(&arguments)).to_bytes();
        Self { key: String::from_utf8_lossy(key).into_owned(), arguments }
    }
}

/// The patterns of an exchange, each with its number of bindings.
#[derive(Debug, Default)]
pub(super) struct Patterns {
    counts: BTreeMap<Pattern, i64>,
    /// The last pattern that [`Self::next_in_turn`] has returned.
    cursor: Option<Pattern>,
}

/// The patterns that have gained their first binding, and those that have lost their last.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Difference {
    pub(super) added: Vec<Pattern>,
    pub(super) removed: Vec<Pattern>,
}

impl Patterns {
    /// Applies changes in the number of bindings.
    pub(super) fn apply(
        &mut self,
        changes: impl IntoIterator<Item = (Pattern, i64)>,
    ) -> Difference {
        let mut sums = BTreeMap::new();
        for (pattern, change) in changes {
            *sums.entry(pattern).or_insert(0) += change;
        }
        let mut difference = Difference::default();
        for (pattern, change) in sums {
            let before = self.counts.remove(&pattern).unwrap_or(0);
            let after = before + change;
            assert!(after >= 0, "a binding was removed before it was added");
            if after > 0 {
                self.counts.insert(pattern.clone(), after);
            }
            match (before, after) {
                (0, 1..) => difference.added.push(pattern),
                (1.., 0) => difference.removed.push(pattern),
                _ => {}
            }
        }
        difference
    }

    pub(super) fn len(&self) -> usize {
        self.counts.len()
    }

    pub(super) fn all(&self) -> Vec<Pattern> {
        self.counts.keys().cloned().collect()
    }

    /// Returns up to `n` patterns. Successive calls go round all of them.
    pub(super) fn next_in_turn(&mut self, n: usize) -> Vec<Pattern> {
        let start = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.counts.range((start, Bound::Unbounded)).map(|(pattern, _)| pattern);
        let patterns = rest.chain(self.counts.keys()).take(n.min(self.len()));
        let patterns: Vec<_> = patterns.cloned().collect();
        self.cursor = patterns.last().cloned();
        patterns
    }
}

/// The two ends of a link.
#[derive(Clone, Debug)]
pub(super) struct Hop {
    pub(super) cluster_name: String,
    pub(super) vhost: String,
    pub(super) exchange: String,
    /// The upstream's cluster name, if it has announced one.
    pub(super) upstream_name: Option<String>,
    pub(super) upstream_vhost: String,
    pub(super) max_hops: u16,
}

impl Hop {
    /// Returns the arguments of a pattern's binding at the upstream, or `None` if the binding has
    /// no hops left or has come from there. `label` identifies the internal exchange.
    pub(super) fn arguments(&self, pattern: &Pattern, label: &str) -> Option<Table> {
        let mut arguments = Table::try_from(TableView::new(&pattern.arguments)).ok()?;
        let mut path = match arguments.get(BOUND_FROM) {
            Some(Value::Array(path)) => path.clone(),
            _ => Vec::new(),
        };
        let left = path.first().and_then(|last| last.as_table()?.get("hops")?.as_i64());
        let hops = left.map_or(i64::MAX, |left| left.saturating_sub(1)).min(self.max_hops.into());
        if hops < 1 || path.iter().any(|entry| self.is_upstream(entry)) {
            return None;
        }
        let mut entry = Table::new();
        entry.insert("cluster-name", self.cluster_name.as_str());
        entry.insert("vhost", self.vhost.as_str());
        entry.insert("exchange", format!("{}:{} {label}", self.vhost, self.exchange));
        entry.insert("hops", Value::Short(i16::try_from(hops).unwrap_or(i16::MAX)));
        path.insert(0, entry.into());
        arguments.insert(BOUND_FROM, path);
        Some(arguments)
    }

    fn is_upstream(&self, entry: &Value) -> bool {
        let text = |key| entry.as_table()?.get(key)?.as_str();
        self.upstream_name.as_deref().is_some_and(|name| text("cluster-name") == Some(name))
            && text("vhost") == Some(&self.upstream_vhost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(key: &str) -> Pattern {
        Pattern::new(key.as_bytes(), Table::new())
    }

    fn with(name: &str, value: impl Into<Value>) -> Pattern {
        Pattern::new(b"", Table(vec![(name.to_owned(), value.into())]))
    }

    /// Returns the link between two places, each given as `cluster/vhost`.
    fn hop(downstream: &str, upstream: &str, max_hops: u16) -> Hop {
        let (cluster_name, vhost) = downstream.split_once('/').unwrap();
        let (upstream_name, upstream_vhost) = upstream.split_once('/').unwrap();
        Hop {
            cluster_name: cluster_name.into(),
            vhost: vhost.into(),
            exchange: "x".into(),
            upstream_name: Some(upstream_name.into()),
            upstream_vhost: upstream_vhost.into(),
            max_hops,
        }
    }

    /// Returns the number of these consecutive links over which a binding propagates.
    fn reach(places: &[&str], max_hops: &[u16]) -> usize {
        let mut pattern = plain("k");
        let links = places.windows(2).zip(max_hops).map(|(ends, max)| hop(ends[0], ends[1], *max));
        let passed = links.map_while(|link| {
            pattern = Pattern::new(b"k", link.arguments(&pattern, "A")?);
            Some(())
        });
        passed.count()
    }

    #[test]
    fn binding_propagates_as_far_as_the_strictest_link_allows() {
        let chain = ["a/v", "b/v", "c/v", "d/v", "e/v"];
        assert_eq!(reach(&chain, &[1, 9, 9, 9]), 1);
        assert_eq!(reach(&chain, &[2, 1, 9, 9]), 2);
        assert_eq!(reach(&chain, &[9, 2, 9, 9]), 3);
        assert_eq!(reach(&chain, &[u16::MAX; 4]), 4);
    }

    #[test]
    fn binding_does_not_return_to_a_vhost_that_it_has_passed() {
        assert_eq!(reach(&["a/v", "b/v", "c/v", "a/v"], &[9; 3]), 2);
        assert_eq!(reach(&["a/1", "a/2", "a/3", "a/2"], &[9; 3]), 2);
    }

    #[test]
    fn entry_has_the_fields_of_rabbitmq() {
        let arguments = hop("a/v", "b/v", 3).arguments(&with("colour", "red"), "B").unwrap();
        let entry = Table(vec![
            ("cluster-name".into(), "a".into()),
            ("vhost".into(), "v".into()),
            ("exchange".into(), "v:x B".into()),
            ("hops".into(), Value::Short(3)),
        ]);
        assert_eq!(arguments.get(BOUND_FROM), Some(&Value::Array(vec![entry.into()])));
        assert_eq!(arguments.get("colour"), Some(&"red".into()));
    }

    #[test]
    fn bindings_that_are_equal_at_the_upstream_share_a_pattern() {
        assert_eq!(with(MATCH, "all-with-x"), with(MATCH, "all"));
        assert_eq!(with(BOUND_FROM, "no array"), plain(""));
        assert_ne!(with(MATCH, "any-with-x"), with(MATCH, "any"));
    }

    #[test]
    fn pattern_lasts_from_its_first_binding_to_its_last() {
        let mut patterns = Patterns::default();
        assert_eq!(patterns.apply([(plain("a"), 2)]).added, [plain("a")]);
        assert_eq!(patterns.apply([(plain("a"), -1)]), Difference::default());
        assert_eq!(patterns.apply([(plain("a"), -1), (plain("a"), 1)]), Difference::default());
        assert_eq!(patterns.apply([(plain("a"), -1)]).removed, [plain("a")]);
        assert_eq!(patterns.len(), 0);
    }

    #[test]
    fn turns_go_round_all_patterns() {
        let mut patterns = Patterns::default();
        assert!(patterns.next_in_turn(2).is_empty());
        patterns.apply(["a", "b", "c"].map(|key| (plain(key), 1)));
        let mut turn =
            |n| patterns.next_in_turn(n).into_iter().map(|it| it.key).collect::<String>();
        assert_eq!([turn(2), turn(2), turn(9)], ["ab", "ca", "bca"]);
    }
}
