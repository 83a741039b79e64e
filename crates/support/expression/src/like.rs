//! `LIKE` patterns, matched in one pass over the subject without allocation.
//!
//! `%` cuts a pattern into runs of fixed length. The first and the last are anchored, and each of
//! the others takes its leftmost match, which leaves the most room for the rest.

use std::collections::BTreeMap;

use crate::limits::{MAX_PATTERN_CHARS, MAX_WILDCARD_RUN_CHARS};

/// A character of a pattern, or `None` for `_`.
type Slot = Option<char>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pattern {
    first: Box<[Slot]>,
    middle: Box<[Search]>,
    /// `None` if the pattern has no `%`.
    last: Option<Box<[Slot]>>,
}

impl Pattern {
    /// Compiles a pattern, or returns the reason to refuse it.
    pub(crate) fn new(text: &str, escape: Option<&str>) -> Result<Self, String> {
        if text.chars().nth(MAX_PATTERN_CHARS).is_some() {
            return Err(format!("the pattern is longer than {MAX_PATTERN_CHARS} characters"));
        }
        let escape = escape.map(str::parse::<char>).transpose();
        let escape = escape.map_err(|_| "the pattern's ESCAPE must be exactly one character")?;
        let mut runs = Vec::new();
        let mut run = Vec::new();
        let mut chars = text.chars();
        while let Some(c) = chars.next() {
            match c {
                _ if Some(c) == escape => {
                    let escaped =
                        chars.next().ok_or("the pattern ends with its escape character")?;
                    run.push(Some(escaped));
                }
                '%' => runs.push(std::mem::take(&mut run)),
                '_' => run.push(None),
                _ => run.push(Some(c)),
            }
        }
        let mut runs = runs.into_iter();
        let Some(first) = runs.next() else {
            return Ok(Self { first: run.into(), middle: Box::default(), last: None });
        };
        let middle = runs.filter(|run| !run.is_empty()).map(|run| Search::new(&run));
        let middle = middle.collect::<Result<_, _>>()?;
        Ok(Self { first: first.into(), middle, last: Some(run.into()) })
    }

    pub(crate) fn matches(&self, subject: &str) -> bool {
        let fits = |slot: &Slot, c: Option<char>| c.is_some() && (slot.is_none() || *slot == c);
        let mut chars = subject.chars();
        if !self.first.iter().all(|slot| fits(slot, chars.next())) {
            return false;
        }
        let Some(last) = &self.last else { return chars.as_str().is_empty() };
        last.iter().rev().all(|slot| fits(slot, chars.next_back()))
            && self.middle.iter().try_fold(chars.as_str(), |rest, run| run.skip(rest)).is_some()
    }

    pub(crate) fn size_bytes(&self) -> usize {
        size_of::<Self>()
            + size_of_val(&*self.first)
            + self.middle.iter().map(Search::size_bytes).sum::<usize>()
            + self.last.as_deref().map_or(0, size_of_val)
    }
}

/// A run between two `%`.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Search {
    Literal(Box<str>),
    /// The shift-and algorithm: a mask has a bit for each slot that accepts the character.
    Wildcards {
        masks: Box<[(char, u64)]>,
        default_mask: u64,
        last_bit: u64,
    },
}

impl Search {
    fn new(run: &[Slot]) -> Result<Self, String> {
        if let Some(literal) = run.iter().copied().collect::<Option<String>>() {
            return Ok(Self::Literal(literal.into()));
        }
        if run.len() > MAX_WILDCARD_RUN_CHARS {
            return Err(format!(
                "a part of the pattern between two `%` that contains `_` is longer than \
                 {MAX_WILDCARD_RUN_CHARS} characters"
            ));
        }
        let mut masks = BTreeMap::<char, u64>::new();
        let mut default_mask = 0;
        for (index, slot) in run.iter().enumerate() {
            match slot {
                Some(c) => *masks.entry(*c).or_default() |= 1 << index,
                None => default_mask |= 1 << index,
            }
        }
        let masks = masks.into_iter().map(|(c, mask)| (c, mask | default_mask)).collect();
        Ok(Self::Wildcards { masks, default_mask, last_bit: 1 << (run.len() - 1) })
    }

    /// Returns the text after the leftmost match.
    fn skip<'a>(&self, text: &'a str) -> Option<&'a str> {
        match self {
            Self::Literal(literal) => text.split_once(&**literal).map(|(_, rest)| rest),
            Self::Wildcards { masks, default_mask, last_bit } => {
                let mut state = 0;
                let mut chars = text.chars();
                while state & last_bit == 0 {
                    let found = masks.binary_search_by_key(&chars.next()?, |(c, _)| *c);
                    state = (state << 1 | 1) & found.map_or(*default_mask, |index| masks[index].1);
                }
                Some(chars.as_str())
            }
        }
    }

    fn size_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Literal(literal) => literal.len(),
                Self::Wildcards { masks, .. } => size_of_val(&**masks),
            }
    }
}
