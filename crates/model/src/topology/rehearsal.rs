//! [`Rehearsal`]: matches the policy patterns that a command needs, without the topology's lock.
//!
//! The results go into the memo of the vhost's policies, where the command finds them when it is
//! applied. A command that was not rehearsed has the same effect, but matches under the lock.

use super::bounds::{self, MATCHING_MS};
use super::{Topology, Vhost, parameters};
use crate::auth::{Dialect, Pattern, PatternText};
use crate::command::{Command, PolicySpec, QueueChange, TopologyCommand};
use crate::error::BrokerError;
use crate::limits::DECLARE_MATCHING_DIVISOR;
use crate::policy::{Choice, Edit, Policy, PolicyOwner, PolicySet, Ranking, Subject};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The matching that one command needs. It does not borrow the topology.
#[doc(hidden)]
#[derive(Debug)]
pub struct Rehearsal {
    work: Work,
    /// The time after which [`Self::run_bounded`] refuses the command.
    bound: Option<Duration>,
    stopwatch: fn() -> Duration,
}

#[derive(Debug)]
enum Work {
    /// A new queue or exchange, and the policies that may be slow on its name.
    Declare(Subject, Vec<Arc<Ranking>>),
    /// A change of a policy, and the queues and exchanges with their present policies.
    Edit(Arc<Ranking>, Wanted, Vec<(Subject, Choice)>),
}

/// An [`Edit`] before its pattern is compiled.
#[derive(Debug)]
enum Wanted {
    Put(PolicyOwner, PolicySpec, Dialect),
    Remove(Arc<str>),
}

/// A rehearsal has exceeded its time.
struct Overdue;

impl Topology {
    /// Returns the matching that a command needs, unless that is certain to be fast. For a change
    /// of a policy, it copies the names in the vhost.
    #[doc(hidden)]
    #[must_use]
    pub fn rehearsal(&self, command: &TopologyCommand) -> Option<Rehearsal> {
        let dialect = match command {
            TopologyCommand::WithDialects { dialects, .. } => dialects[0],
            _ => Dialect::Ascii,
        };
        let work = match command.queue_change() {
            Some(change) => self.type_change_work(change)?,
            None => {
                let basic = command.basic()?.inner();
                self.declare_work(basic).or_else(|| self.edit_work(basic, dialect))?
            }
        };
        let divisor = if matches!(work, Work::Declare(..)) { DECLARE_MATCHING_DIVISOR } else { 1 };
        let bound = match self.bound(MATCHING_MS) {
            Some(ms) if self.is_bounded(command) => Some(Duration::from_millis(ms) / divisor),
            _ => None,
        };
        Some(Rehearsal { work, bound, stopwatch: self.capacity.stopwatch })
    }

    fn declare_work(&self, command: &Command) -> Option<Work> {
        let vhost = match command {
            Command::DeclareQueue(it) => self.vhost(&it.vhost)?,
            Command::DeclareExchange(it) => self.vhost(&it.vhost)?,
            _ => return None,
        };
        if ![&vhost.policies, &vhost.operator_policies].iter().any(may_be_slow) {
            return None;
        }
        let subject = match command {
            Command::DeclareQueue(it) if vhost.queue(&it.name).is_none() => {
                it.check_name().ok()?;
                Subject::queue(&it.name, vhost.queue_kind(it).ok()?)
            }
            Command::DeclareExchange(it) if vhost.exchange(&it.name).is_none() => {
                self.examine_exchange_declare(it).ok()?;
                Subject::exchange(&it.name)
            }
            _ => return None,
        };
        subject_work(vhost, subject)
    }

    /// A queue of another type may have other policies.
    fn type_change_work(&self, change: &QueueChange) -> Option<Work> {
        let vhost = self.vhost(&change.vhost)?;
        let kind = change.kind().ok()?;
        let queue = vhost.queue(&change.name).filter(|queue| queue.kind != kind)?;
        subject_work(vhost, Subject::queue(&queue.name, kind))
    }

    fn edit_work(&self, command: &Command, dialect: Dialect) -> Option<Work> {
        let (vhost, owner, wanted): (&Vhost, _, _) = match parameters::policy_of(command) {
            Some((owner, spec)) => {
                let vhost = self.vhost(&spec.vhost)?;
                let known = vhost.policy_set(owner).get(&spec.name);
                if known.is_some_and(|known| known.is_defined_by(&spec, dialect)) {
                    return None;
                }
                (vhost, owner, Wanted::Put(owner, spec, dialect))
            }
            None => {
                let (owner, vhost, name) = parameters::deleted_policy(command)?;
                let vhost = self.vhost(vhost)?;
                vhost.policy_set(owner).get(name)?;
                (vhost, owner, Wanted::Remove(Arc::clone(name)))
            }
        };
        let ranking = Arc::clone(vhost.policy_set(owner).ranking());
        Some(Work::Edit(ranking, wanted, vhost.subjects(owner).collect()))
    }
}

fn may_be_slow(set: &&PolicySet) -> bool {
    !set.is_light() || set.ranking().has_pending_edits()
}

/// Returns the matching that the choice of policies for a new subject needs.
fn subject_work(vhost: &Vhost, subject: Subject) -> Option<Work> {
    let sets = [&vhost.policies, &vhost.operator_policies];
    // Operator policies do not apply to exchanges.
    let sets = sets.into_iter().take(if subject.kind.is_some() { 2 } else { 1 });
    let is_due = |ranking: &&Arc<Ranking>| {
        ranking.rehearsed_declare(&subject).is_none() || !ranking.edits_lacking(&subject).is_empty()
    };
    let rankings = sets.filter(may_be_slow).map(PolicySet::ranking).filter(is_due);
    let rankings = Vec::from_iter(rankings.cloned());
    (!rankings.is_empty()).then_some(Work::Declare(subject, rankings))
}

impl Rehearsal {
    /// Does all the matching, for a command that can no longer be refused.
    pub fn run(&self) {
        let is_complete = self.attempt(None).is_ok();
        debug_assert!(is_complete, "a rehearsal without a bound cannot be overdue");
    }

    /// Does the matching, for a command that is about to be proposed.
    ///
    /// # Errors
    /// [`BrokerError::Validation`] if it exceeds the vhost's bound twice. Once may be the fault of
    /// a busy machine.
    pub fn run_bounded(&self) -> Result<(), BrokerError> {
        self.attempt(self.bound).or_else(|Overdue| self.attempt(self.bound)).map_err(|Overdue| {
            let ms = self.bound.unwrap_or_default().as_millis();
            let reason = format!("the vhost's policy patterns take more than {ms} ms to match");
            bounds::exceeded(&reason, MATCHING_MS)
        })
    }

    /// Returns whether the command deletes a policy.
    #[must_use]
    pub fn is_deletion(&self) -> bool {
        matches!(self.work, Work::Edit(_, Wanted::Remove(_), _))
    }

    fn attempt(&self, bound: Option<Duration>) -> Result<(), Overdue> {
        match &self.work {
            Work::Declare(subject, rankings) => {
                let mut timer = self.start(bound);
                for ranking in rankings {
                    let choice = ranking.choose(subject, &mut |it| timer.matches(it, subject));
                    timer.check()?;
                    for edit in ranking.edits_lacking(subject) {
                        let matches = &mut |it: &Policy| timer.matches(it, subject);
                        let after = ranking.choose_after(&edit, (subject, &choice), matches);
                        timer.check()?;
                        ranking.complete_edit(&edit, subject.clone(), after);
                    }
                    ranking.remember_declare(subject.clone(), choice);
                }
            }
            Work::Edit(ranking, wanted, subjects) => {
                // An invalid policy is refused when it is submitted or applied.
                let Some(edit) = wanted.compile(ranking) else { return Ok(()) };
                let mut subjects = subjects.clone();
                let mut choices = HashMap::new();
                ranking.retain_unrehearsed(&edit, &mut subjects);
                let mut timer = self.start(bound);
                for (subject, current) in subjects {
                    let matches = &mut |it: &Policy| timer.matches(it, &subject);
                    let choice = ranking.choose_after(&edit, (&subject, &current), matches);
                    timer.check().inspect_err(|Overdue| ranking.forget_edit(&edit))?;
                    choices.insert(subject, choice);
                }
                ranking.remember_edit(edit, choices);
            }
        }
        Ok(())
    }

    fn start(&self, bound: Option<Duration>) -> Timer {
        let deadline = bound.map(|bound| (self.stopwatch)().saturating_add(bound));
        Timer { stopwatch: self.stopwatch, deadline, is_overdue: false }
    }
}

impl Wanted {
    fn compile(&self, ranking: &Ranking) -> Option<Edit> {
        match self {
            Self::Remove(name) => Some(Edit { name: Arc::clone(name), new: None }),
            Self::Put(owner, spec, dialect) => {
                let new = ranking.rehearsed_policy(spec, *dialect).or_else(|| {
                    Pattern::check_budget(&PatternText::new(&spec.pattern, *dialect)).ok()?;
                    Policy::new(spec, *dialect, *owner).ok().map(Arc::new)
                })?;
                Some(Edit { name: Arc::clone(&spec.name), new: Some(new) })
            }
        }
    }
}

/// Matches patterns until a deadline.
struct Timer {
    stopwatch: fn() -> Duration,
    deadline: Option<Duration>,
    is_overdue: bool,
}

impl Timer {
    /// Matches a pattern. The result is meaningless if [`Self::check`] fails afterwards.
    fn matches(&mut self, policy: &Policy, subject: &Subject) -> bool {
        let is_match = subject.matcher()(policy);
        self.is_overdue |= self.deadline.is_some_and(|deadline| (self.stopwatch)() > deadline);
        // A match ends the search.
        is_match || self.is_overdue
    }

    fn check(&self) -> Result<(), Overdue> {
        if self.is_overdue { Err(Overdue) } else { Ok(()) }
    }
}
