//! [`PolicySet`]: the policies of a vhost, and the choice of one for each queue and exchange.
//!
//! A set remembers the choices that were [rehearsed](crate::topology::Rehearsal) without the
//! topology's lock. A remembered choice equals the computed one, so the memo affects only speed.

use super::Policy;
use super::spec::{ApplyTo, PolicySpec};
use crate::arguments::kind_bit;
use crate::auth::{Dialect, Weight};
use crate::limits::{POLICY_STATES_INLINE_MAX, REHEARSED_EDITS_MAX, REHEARSED_NAMES_MAX};
use crate::settings::QueueKind;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The policy of a queue or an exchange.
pub(crate) type Choice = Option<Arc<Policy>>;

/// The properties of a queue or an exchange that decide its policy.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Subject {
    pub(crate) name: Arc<str>,
    /// `None` for an exchange.
    pub(crate) kind: Option<QueueKind>,
}

/// The policies of a vhost by name, and by rank: highest priority first, then by name.
#[derive(Debug, Default)]
pub(crate) struct PolicySet {
    by_name: BTreeMap<Arc<str>, Arc<Policy>>,
    ranking: Arc<Ranking>,
    /// The sum of the policies' weights.
    weight: Weight,
}

/// One version of a set's policies, with the choices that were rehearsed for it.
#[derive(Debug, Default)]
pub(crate) struct Ranking {
    ranked: Vec<Arc<Policy>>,
    memo: Mutex<Memo>,
}

#[derive(Debug, Default)]
struct Memo {
    /// The choices for names that are about to be declared.
    declares: HashMap<Subject, Choice>,
    /// Oldest first.
    edits: VecDeque<PendingEdit>,
}

/// An edit that is about to be applied, with the choices after it.
#[derive(Debug)]
struct PendingEdit {
    edit: Edit,
    choices: HashMap<Subject, Choice>,
    /// Whether the declares have been forgotten once since it was rehearsed.
    is_old: bool,
}

/// The addition, replacement or removal of one policy.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Edit {
    pub(crate) name: Arc<str>,
    pub(crate) new: Choice,
}

impl PolicySet {
    /// Applies an edit. Returns the choices that were rehearsed for it, and the ranking before it.
    pub(crate) fn apply(&mut self, edit: &Edit) -> (HashMap<Subject, Choice>, Arc<Ranking>) {
        let weigh = |it: &Policy| it.as_written().weigh(it.pattern.dialect());
        let mut ranked = self.ranking.ranked.clone();
        if let Some(old) = self.by_name.remove(&edit.name) {
            self.weight -= weigh(&old);
            ranked.retain(|policy| policy.name != edit.name);
        }
        if let Some(new) = &edit.new {
            self.weight += weigh(new);
            self.by_name.insert(Arc::clone(&edit.name), Arc::clone(new));
            ranked.insert(ranked.partition_point(|it| it.outranks(new)), Arc::clone(new));
        }
        let after = Arc::new(Ranking { ranked, memo: Mutex::default() });
        let before = std::mem::replace(&mut self.ranking, after);
        let rehearsed = before.memo().choices_after(edit).map(std::mem::take);
        (rehearsed.unwrap_or_default(), before)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Arc<Policy>> {
        self.by_name.get(name)
    }

    pub(crate) fn by_name(&self) -> &BTreeMap<Arc<str>, Arc<Policy>> {
        &self.by_name
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Policy>> {
        self.by_name.values()
    }

    pub(crate) fn ranking(&self) -> &Arc<Ranking> {
        &self.ranking
    }

    /// Returns the estimated memory of the policies.
    pub(crate) fn bytes(&self) -> u64 {
        self.weight.bytes
    }

    /// Returns whether choosing a policy for one name is certain to be fast.
    pub(crate) fn is_light(&self) -> bool {
        self.weight.states <= POLICY_STATES_INLINE_MAX
    }

    /// Returns the policy of a new queue or exchange.
    pub(crate) fn choose(&self, subject: &Subject) -> Choice {
        let rehearsed = (!self.is_light()).then(|| self.ranking.rehearsed_declare(subject));
        rehearsed.flatten().unwrap_or_else(|| self.ranking.choose(subject, &mut subject.matcher()))
    }
}

impl Ranking {
    /// Returns the first policy that applies. `matches` says whether a pattern matches the name.
    pub(crate) fn choose(
        &self,
        subject: &Subject,
        matches: &mut impl FnMut(&Policy) -> bool,
    ) -> Choice {
        self.ranked.iter().find(|policy| policy.admits(subject) && matches(policy)).cloned()
    }

    /// Returns the policy after `edit` of a subject that has the `current` one under this ranking.
    /// The policies that outrank `current` are known not to apply, so they are not matched again.
    pub(crate) fn choose_after(
        &self,
        edit: &Edit,
        (subject, current): (&Subject, &Choice),
        matches: &mut impl FnMut(&Policy) -> bool,
    ) -> Choice {
        let new = edit.new.as_ref().filter(|new| new.admits(subject));
        let Some(old) = current.as_ref().filter(|current| current.name == edit.name) else {
            let wins = |new: &&Arc<Policy>| current.as_ref().is_none_or(|it| new.outranks(it));
            return new.filter(|new| wins(new) && matches(new)).or(current.as_ref()).cloned();
        };
        let new = new.filter(|new| new.pattern == old.pattern || matches(new));
        let below = self.ranked.iter().skip(self.ranked.partition_point(|it| !old.outranks(it)));
        let mut rivals = below.take_while(|it| new.is_none_or(|new| it.outranks(new)));
        rivals.find(|it| it.admits(subject) && matches(it)).or(new).cloned()
    }

    pub(crate) fn rehearsed_declare(&self, subject: &Subject) -> Option<Choice> {
        self.memo().declares.get(subject).cloned()
    }

    pub(crate) fn remember_declare(&self, subject: Subject, choice: Choice) {
        let Memo { declares, edits } = &mut *self.memo();
        if declares.len() >= REHEARSED_NAMES_MAX {
            declares.clear();
            // An edit that is never applied must not collect the names of declares for ever.
            edits.retain_mut(|pending| !std::mem::replace(&mut pending.is_old, true));
        }
        declares.insert(subject, choice);
    }

    pub(crate) fn has_pending_edits(&self) -> bool {
        !self.memo().edits.is_empty()
    }

    /// Returns the rehearsed edits that lack a choice for this subject.
    pub(crate) fn edits_lacking(&self, subject: &Subject) -> Vec<Edit> {
        let memo = self.memo();
        let lacking = memo.edits.iter().filter(|it| !it.choices.contains_key(subject));
        lacking.map(|it| it.edit.clone()).collect()
    }

    /// Adds a choice to a rehearsed edit, unless that has been forgotten.
    pub(crate) fn complete_edit(&self, edit: &Edit, subject: Subject, choice: Choice) {
        if let Some(known) = self.memo().choices_after(edit) {
            known.insert(subject, choice);
        }
    }

    pub(crate) fn forget_edit(&self, edit: &Edit) {
        self.memo().edits.retain(|pending| pending.edit != *edit);
    }

    /// Returns the compiled policy of a rehearsed edit.
    pub(crate) fn rehearsed_policy(&self, spec: &PolicySpec, dialect: Dialect) -> Choice {
        let memo = self.memo();
        let mut all = memo.edits.iter().filter_map(|pending| pending.edit.new.as_ref());
        all.find(|policy| policy.is_defined_by(spec, dialect)).cloned()
    }

    /// Removes the subjects whose choice after `edit` is remembered.
    pub(crate) fn retain_unrehearsed(&self, edit: &Edit, subjects: &mut Vec<(Subject, Choice)>) {
        if let Some(known) = self.memo().choices_after(edit) {
            subjects.retain(|(subject, _)| !known.contains_key(subject));
        }
    }

    pub(crate) fn remember_edit(&self, edit: Edit, choices: HashMap<Subject, Choice>) {
        let mut memo = self.memo();
        if let Some(known) = memo.choices_after(&edit) {
            return known.extend(choices);
        }
        if memo.edits.len() >= REHEARSED_EDITS_MAX {
            memo.edits.pop_front();
        }
        memo.edits.push_back(PendingEdit { edit, choices, is_old: false });
    }

    /// Locks the memo. Each entry is correct by itself, so a panic cannot have damaged it.
    fn memo(&self) -> MutexGuard<'_, Memo> {
        self.memo.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Memo {
    fn choices_after(&mut self, edit: &Edit) -> Option<&mut HashMap<Subject, Choice>> {
        self.edits
            .iter_mut()
            .find(|pending| pending.edit == *edit)
            .map(|pending| &mut pending.choices)
    }
}

impl Subject {
    pub(crate) fn queue(name: &Arc<str>, kind: QueueKind) -> Self {
        Self { name: Arc::clone(name), kind: Some(kind) }
    }

    pub(crate) fn exchange(name: &Arc<str>) -> Self {
        Self { name: Arc::clone(name), kind: None }
    }

    /// Returns a function that matches a policy's pattern against the name.
    pub(crate) fn matcher(&self) -> impl FnMut(&Policy) -> bool {
        |policy| {
            #[cfg(test)]
            N_MATCHES.set(N_MATCHES.get() + 1);
            policy.pattern.matches(&self.name)
        }
    }
}

#[cfg(test)]
thread_local! {
    /// The number of patterns that this thread has matched.
    pub(crate) static N_MATCHES: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

impl Policy {
    /// Returns whether `spec` would compile to this policy.
    pub(crate) fn is_defined_by(&self, spec: &PolicySpec, dialect: Dialect) -> bool {
        self.name == spec.name && self.pattern.dialect() == dialect && self.as_written() == *spec
    }

    /// Returns whether the policy applies to a subject if its pattern matches.
    fn admits(&self, subject: &Subject) -> bool {
        match subject.kind {
            Some(kind) => self.queue_kinds & kind_bit(kind) != 0,
            None => matches!(self.apply_to, ApplyTo::All | ApplyTo::Exchanges),
        }
    }

    fn outranks(&self, other: &Self) -> bool {
        (Reverse(self.priority), &self.name) < (Reverse(other.priority), &other.name)
    }
}
