//! The tree of levels that a sorted collection of topics or filters forms. Hot path.
//!
//! The names below one node are adjacent in byte order, so a search descends or skips a subtree by
//! seeking. The tree thus needs no memory of its own, however deep the names are, a position in it
//! is a name that survives any change, and the collection still lists its names from a prefix.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use smallvec::SmallVec;

/// The number of filters up to which comparing each is faster than seeking.
const LINEAR_FILTERS_MAX: usize = 8;

/// The character after the separator. `a0` is the first name after all that begin with `a/`.
const AFTER_SEPARATOR: char = '0';

/// The first name after all that begin with `$`.
const AFTER_HIDDEN: &str = "%";

/// Values under topics or filters, in the byte order of those names.
pub(crate) trait TopicTree {
    type Value;

    fn n_entries(&self) -> usize;

    /// Returns the entries whose names are not less than `from`, in order.
    fn entries_from<'a>(
        &'a self,
        from: &str,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Self::Value)> + use<'a, Self>;

    /// Visits the topics from `from` on that match a filter, in order. Each topic that is examined
    /// costs one of `budget`.
    ///
    /// Returns the topic at which to continue, if the budget has run out or `visit` declines it.
    fn visit_topics(
        &self,
        filter: &str,
        from: &str,
        budget: &mut usize,
        mut visit: impl FnMut(&Arc<str>, &Self::Value) -> ControlFlow<()>,
    ) -> Option<Arc<str>> {
        let mut entries = self.entries_from(from.max(super::literal_prefix(filter)));
        loop {
            let (topic, value) = entries.next()?;
            if *budget == 0 {
                return Some(Arc::clone(topic));
            }
            *budget -= 1;
            match compare(filter, topic) {
                Comparison::Match if visit(topic, value).is_break() => {
                    return Some(Arc::clone(topic));
                }
                Comparison::Match | Comparison::TooShort => {}
                Comparison::SkipTo(next) => entries = self.entries_from(&next),
                Comparison::BeyondAll => return None,
            }
        }
    }

    /// Visits the filters that match a topic level by level, whether or not it begins with `$`.
    #[inline]
    fn visit_filters<'a>(&'a self, topic: &[u8], mut visit: impl FnMut(&'a Self::Value)) {
        if self.n_entries() > LINEAR_FILTERS_MAX {
            return descend(self, &mut Path::new(), Some(topic), &mut visit);
        }
        for (filter, value) in self.entries_from("") {
            if super::matches_levels(filter.as_bytes(), topic) {
                visit(value);
            }
        }
    }
}

impl<T> TopicTree for BTreeMap<Arc<str>, T> {
    type Value = T;

    fn n_entries(&self) -> usize {
        self.len()
    }

    fn entries_from<'a>(
        &'a self,
        from: &str,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a T)> + use<'a, T> {
        self.range::<str, _>((Bound::Included(from), Bound::Unbounded))
    }
}

/// The slice must be sorted. It may have a name more than once.
impl<T> TopicTree for [(Arc<str>, T)] {
    type Value = T;

    #[inline]
    fn n_entries(&self) -> usize {
        self.len()
    }

    #[inline]
    fn entries_from<'a>(
        &'a self,
        from: &str,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a T)> + use<'a, T> {
        let first =
            if from.is_empty() { 0 } else { self.partition_point(|(name, _)| **name < *from) };
        self[first..].iter().map(|(name, value)| (name, value))
    }
}

/// The place of a topic among those that match a filter.
enum Comparison {
    Match,
    /// Only topics below it can match.
    TooShort,
    /// No topic matches between it and this name.
    SkipTo(String),
    BeyondAll,
}

fn compare(filter: &str, topic: &str) -> Comparison {
    if super::hides(filter.as_bytes(), topic.as_bytes()) {
        return Comparison::SkipTo(AFTER_HIDDEN.to_owned());
    }
    // The offset of the topic's next level.
    let mut start = 0;
    for wanted in filter.split('/') {
        if wanted == "#" {
            return Comparison::Match;
        }
        let Some((parent, rest)) = topic.split_at_checked(start) else {
            return Comparison::TooShort;
        };
        let level = rest.split('/').next().unwrap_or(rest);
        if wanted != "+" && wanted != level {
            // Other names can sort between a level and its children, as in `a`, `a-b`, `a/b`.
            let candidates = [format!("{parent}{wanted}"), format!("{parent}{wanted}/")];
            let next = candidates.into_iter().find(|candidate| topic < candidate.as_str());
            return next.map_or_else(|| skip_subtree(parent), Comparison::SkipTo);
        }
        start += level.len() + 1;
    }
    topic.get(..start).map_or(Comparison::Match, skip_subtree)
}

/// `parent` ends with a separator, or is empty for the root.
fn skip_subtree(parent: &str) -> Comparison {
    match parent.strip_suffix('/') {
        Some(name) => Comparison::SkipTo(format!("{name}{AFTER_SEPARATOR}")),
        None => Comparison::BeyondAll,
    }
}

/// The levels of a filter so far.
type Path = SmallVec<[u8; 256]>;

/// Visits the matching filters that begin with `path`, which ends with a separator or is empty.
/// `rest` has the levels of the topic that `path` does not cover.
fn descend<'a, T: TopicTree + ?Sized>(
    tree: &'a T,
    path: &mut Path,
    rest: Option<&[u8]>,
    visit: &mut impl FnMut(&'a T::Value),
) {
    if below(tree, path).next().is_none() {
        return;
    }
    let parent_len = path.len();
    path.push(b'#');
    below(tree, path).for_each(|(_, value)| visit(value));
    let Some(rest) = rest else { return };
    let mut parts = rest.splitn(2, |byte| *byte == b'/');
    let level = parts.next().unwrap_or(rest);
    let deeper = parts.next();
    // The routing key of another protocol can have a wildcard as a word.
    let literal = Some(level).filter(|level| !matches!(level, [b'+' | b'#']));
    for branch in literal.into_iter().chain([&b"+"[..]]) {
        path.truncate(parent_len);
        path.extend_from_slice(branch);
        if deeper.is_none() {
            let equal = below(tree, path).take_while(|(name, _)| name.len() == path.len());
            equal.for_each(|(_, value)| visit(value));
        }
        path.push(b'/');
        descend(tree, path, deeper, visit);
    }
}

/// Returns the entries whose names begin with `prefix`.
fn below<'a, T: TopicTree + ?Sized>(
    tree: &'a T,
    prefix: &[u8],
) -> impl Iterator<Item = (&'a Arc<str>, &'a T::Value)> {
    let entries = str::from_utf8(prefix).ok().map(|prefix| tree.entries_from(prefix));
    entries.into_iter().flatten().take_while(move |(name, _)| name.as_bytes().starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_examines_the_branches_of_the_filter_and_not_all_topics() {
        let name = |n: usize| format!("fleet/site-{}/device-{}/{}", n / 10 % 10, n / 10, n % 10);
        let topics: BTreeMap<Arc<str>, ()> = (0..20_000).map(|n| (name(n).into(), ())).collect();
        for (filter, n_expected) in [
            ("fleet/+/device-17/#", 10),
            ("+/+/device-1/3", 1),
            ("fleet/+", 0),
            ("+/site-3/+", 0),
            ("other/#", 0),
        ] {
            let mut budget = if filter == "+/site-3/+" { 210 } else { 60 };
            let mut n_found = 0;
            let rest = topics.visit_topics(filter, "", &mut budget, |_, ()| {
                n_found += 1;
                ControlFlow::Continue(())
            });
            assert_eq!((rest, n_found), (None, n_expected), "{filter}");
        }
    }
}
