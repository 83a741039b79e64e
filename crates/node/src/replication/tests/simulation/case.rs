//! [`Case`]: the text that repeats a run, and [`Draws`]: the options that its seed selects.
//!
//! Each option and each step has a generator of its own. Removing one therefore leaves the others
//! as they are, which lets a failing case shrink.

use std::collections::BTreeSet;
use std::fmt::{self, Debug, Display};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::str::FromStr;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// The most actions and faults per run.
pub(super) const STEPS: usize = 150;

/// A run, written as `SEED`, `SEED:OPTIONS` or `SEED:OPTIONS:STEPS` with commas within the lists.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Case {
    pub(super) seed: u64,
    /// The options that take part, in place of those that the seed draws.
    pub(super) options: Option<BTreeSet<String>>,
    /// The steps that run, in place of all.
    pub(super) steps: Option<BTreeSet<usize>>,
}

impl Case {
    pub(super) fn of(seed: u64) -> Self {
        Self { seed, options: None, steps: None }
    }

    pub(super) fn has_step(&self, step: usize) -> bool {
        self.steps.as_ref().is_none_or(|steps| steps.contains(&step))
    }

    /// Returns a generator that depends only on the seed and the purpose.
    pub(super) fn generator(&self, purpose: impl Hash) -> StdRng {
        StdRng::seed_from_u64(hash((self.seed, purpose)))
    }
}

impl Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.seed)?;
        if let Some(options) = &self.options {
            write!(f, ":{}", join(options))?;
            if let Some(steps) = &self.steps {
                write!(f, ":{}", join(steps))?;
            }
        }
        Ok(())
    }
}

impl FromStr for Case {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("`{text}` is not of the form SEED[:OPTION,...[:STEP,...]]");
        let mut parts = text.splitn(3, ':');
        let seed = parts.next().and_then(|seed| seed.parse().ok()).ok_or_else(invalid)?;
        let options = parts.next().map(|list| list.split_terminator(',').map(Into::into).collect());
        let steps = parts.next().map(|list| list.split_terminator(',').map(str::parse).collect());
        Ok(Self { seed, options, steps: steps.transpose().map_err(|_| invalid())? })
    }
}

fn join<T: ToString>(items: &BTreeSet<T>) -> String {
    Vec::from_iter(items.iter().map(T::to_string)).join(",")
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Decides which options take part in a case, and records them.
pub(super) struct Draws<'a> {
    case: &'a Case,
    excluded: BTreeSet<String>,
    pub(super) taken: BTreeSet<String>,
}

impl<'a> Draws<'a> {
    pub(super) fn new(case: &'a Case) -> Self {
        Self { case, excluded: BTreeSet::new(), taken: BTreeSet::new() }
    }

    /// Returns the option's own generator if it takes part, which it does with this probability.
    pub(super) fn option(&mut self, name: &str, probability: f64) -> Option<StdRng> {
        let mut random = self.case.generator(name);
        let is_drawn = random.random::<f64>() < probability;
        let is_wanted = self.case.options.as_ref().map_or(is_drawn, |all| all.contains(name));
        if !is_wanted || self.excluded.contains(name) {
            return None;
        }
        self.taken.insert(name.to_owned());
        Some(random)
    }

    /// Like [`Self::option`], for an option without further values.
    pub(super) fn flag(&mut self, name: &str, probability: f64) -> bool {
        self.option(name, probability).is_some()
    }

    /// Like [`Self::option`], for an option with one of some values.
    pub(super) fn one_of<T: Copy>(&mut self, name: &str, probability: f64, all: &[T]) -> Option<T> {
        all.choose(&mut self.option(name, probability)?).copied()
    }

    /// Returns a generator for values that every run has.
    pub(super) fn values(&self, purpose: impl Hash) -> StdRng {
        self.case.generator(purpose)
    }

    /// Keeps options that are drawn later from taking part.
    pub(super) fn exclude(&mut self, names: &[&str]) {
        self.excluded.extend(names.iter().map(|name| (*name).to_owned()));
    }

    /// Adds each candidate to `mix` with this probability, and with a multiple of its weight.
    pub(super) fn add_to<T: Copy + Debug>(
        &mut self,
        mix: &mut Mix<T>,
        candidates: &[(T, u32)],
        probability: f64,
    ) {
        for (item, weight) in candidates {
            if let Some(factor) = self.one_of(&format!("{item:?}"), probability, &[1, 1, 1, 2, 4]) {
                mix.0.push((*item, weight * factor));
            }
        }
    }
}

/// The actions or faults of a run, with their weights.
#[derive(Clone, Debug)]
pub(super) struct Mix<T>(pub(super) Vec<(T, u32)>);

impl<T: Copy + Hash + PartialEq> Mix<T> {
    pub(super) fn has(&self, wanted: T) -> bool {
        self.0.iter().any(|(item, _)| *item == wanted)
    }

    /// Chooses an item by its weight. The choice stays the same if another item is removed.
    pub(super) fn choose(&self, random: &mut StdRng) -> Option<T> {
        let salt: u64 = random.random();
        let best_ticket =
            |(item, weight): &&(T, u32)| (0..*weight).map(|n| hash((salt, item, n))).max();
        self.0.iter().max_by_key(best_ticket).map(|(item, _)| *item)
    }
}

#[test]
fn case_survives_its_text() {
    for text in ["7", "7:", "7:Crash,Purge", "7:Crash:", "7::3,20"] {
        assert_eq!(text.parse::<Case>().unwrap().to_string(), text);
    }
    for text in ["", "Crash", "7:Crash:first"] {
        assert!(text.parse::<Case>().is_err(), "{text}");
    }
}
