//! The rules of one topic, and their evaluation for a message.

use super::candidates::Candidates;
use super::{
    Change, Compiled, RULES_PER_TOPIC_MAX, Rule, RuleMessage, SQL_RULES_PER_TOPIC_MAX,
    SUBSCRIPTIONS_PER_TOPIC_MAX, Test,
};
use crate::exchange::targets::{Target, TargetSet};
use crate::slab::Slab;
use crate::time::Timestamp;
use foldhash::HashMap;
use leveret_codec::Table;
use leveret_expression::{Action, Condition, Context, Fault};
use std::collections::{BTreeMap, BTreeSet};

/// The number of a rule that is only in `RuleIndex::always`.
const ALWAYS: u32 = u32::MAX;

/// The bindings of a topic.
#[derive(Debug, Default)]
pub(crate) struct RuleIndex {
    /// The destinations of the rules that match everything and change nothing.
    always: TargetSet,
    evaluated: Slab<Entry>,
    /// Boxed, so that the indexes of other exchange types stay small.
    candidates: Box<Candidates>,
    /// The number of rules of each destination.
    destinations: HashMap<Target, u32>,
    n_rules: usize,
    n_sql: usize,
    /// The memory of the parsed rules.
    bytes: u64,
}

#[derive(Debug)]
struct Entry {
    name: String,
    target: Target,
    rule: Compiled,
}

/// The results of a topic's rules, apart from the destinations of the unchanged message.
#[derive(Debug, Default)]
pub(crate) struct Matched {
    pub(crate) copies: Vec<(Target, Change)>,
    /// The destinations that miss a message because a rule has failed, with the reason.
    pub(crate) faults: BTreeMap<Target, String>,
}

impl RuleIndex {
    /// Adds a rule that was checked at the bind, and returns the number with which to remove it.
    pub(crate) fn add(&mut self, key: &[u8], arguments: &Table, target: Target) -> u32 {
        let parsed = Rule::from_binding(key, arguments).and_then(|it| Ok((it.compile()?, it.name)));
        let (rule, name) = parsed.unwrap_or_else(|why| unreachable!("the bind checked: {why}"));
        self.n_rules += 1;
        *self.destinations.entry(target).or_default() += 1;
        if let Compiled { test: Test::Constant(true), action: None, .. } = rule {
            self.always.add(target);
            return ALWAYS;
        }
        let entry = Entry { name, target, rule };
        self.n_sql += usize::from(entry.rule.is_sql);
        self.bytes += entry.bytes();
        let number = self.evaluated.insert(entry);
        self.candidates.add(number, self.evaluated.get(number).and_then(Entry::condition));
        number
    }

    pub(crate) fn remove(&mut self, number: u32, target: Target) {
        self.n_rules -= 1;
        let n_rules = self.destinations.entry(target).or_default();
        *n_rules -= 1;
        if *n_rules == 0 {
            self.destinations.remove(&target);
        }
        if let Some(entry) = self.evaluated.remove(number) {
            self.n_sql -= usize::from(entry.rule.is_sql);
            self.bytes -= entry.bytes();
            self.candidates.remove(number, entry.condition());
        } else {
            assert_eq!(number, ALWAYS, "a rule is removed once");
            self.always.remove(target);
        }
    }

    /// Returns the memory of the parsed rules.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of rules, and of those with SQL.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.n_rules, self.n_sql)
    }

    /// Checks that the limits allow one more rule.
    pub(crate) fn check_room(&self, rule: &Rule, target: Target) -> Result<(), String> {
        let is_new = !self.destinations.contains_key(&target);
        let limits = [
            (is_new, self.destinations.len(), SUBSCRIPTIONS_PER_TOPIC_MAX, "subscriptions"),
            (true, self.n_rules, RULES_PER_TOPIC_MAX, "rules"),
            (rule.is_sql(), self.n_sql, SQL_RULES_PER_TOPIC_MAX, "rules with SQL"),
        ];
        match limits.into_iter().find(|(counts, n, max, _)| *counts && n >= max) {
            Some((.., max, what)) => Err(format!("a topic can have at most {max} {what}")),
            None => Ok(()),
        }
    }

    /// Whether every message has the same destinations.
    pub(crate) fn is_constant(&self) -> bool {
        self.evaluated.len() == 0
    }

    /// Appends the destinations of every message.
    pub(crate) fn route(&self, targets: &mut Vec<Target>) {
        targets.extend_from_slice(self.always.as_slice());
    }

    /// Evaluates the other rules, and appends to the `targets` of [`Self::route`] those that get
    /// the message unchanged. A destination may then occur more than once.
    pub(crate) fn evaluate(
        &self,
        message: &dyn RuleMessage,
        now: Timestamp,
        mut random: impl FnMut() -> u64,
        targets: &mut Vec<Target>,
    ) -> Matched {
        let now_ms = now.0.cast_signed();
        let mut context =
            || Context { now_ms, random: u128::from(random()) << 64 | u128::from(random()) };

        let mut matched = Matched::default();
        let mut undecided = BTreeMap::new();
        for number in self.candidates.of(message) {
            let Some(entry) = self.evaluated.get(number) else { unreachable!("it is filed") };
            let is_match = match &entry.rule.test {
                Test::Constant(truth) => Ok(*truth),
                Test::Condition(condition) => condition.evaluate(message, context()),
            };
            match (is_match, &entry.rule.action) {
                (Ok(false), _) => {}
                (Ok(true), None) => targets.push(entry.target),
                (Ok(true), Some(action)) => match Change::try_on(message, action, context()) {
                    Ok(change) => matched.copies.push((entry.target, change)),
                    Err(fault) => _ = matched.faults.insert(entry.target, entry.explain(fault)),
                },
                (Err(fault), None) => _ = undecided.insert(entry.target, entry.explain(fault)),
                (Err(fault), Some(_)) => {
                    matched.faults.insert(entry.target, entry.explain(fault));
                }
            }
        }
        // A failed filter without an action does not matter if another has matched.
        if !undecided.is_empty() {
            let reached = BTreeSet::from_iter(&*targets);
            matched.faults.extend(undecided.into_iter().filter(|(to, _)| !reached.contains(to)));
        }
        matched
    }
}

impl Entry {
    fn condition(&self) -> Option<&Condition> {
        match &self.rule.test {
            Test::Constant(_) => None,
            Test::Condition(condition) => Some(condition),
        }
    }

    fn bytes(&self) -> u64 {
        let test = self.condition().map_or(0, Condition::size_bytes);
        let action = self.rule.action.as_deref().map_or(0, Action::size_bytes);
        (size_of::<Self>() + self.name.len() + test + action) as u64
    }

    fn explain(&self, fault: Fault) -> String {
        format!("The rule '{}' has failed: {fault}.", self.name)
    }
}
