//! Turns an operator's patch of a queue's arguments into a [`QueueChange`].

use super::{check_changeable, refusal};
use crate::arguments::{QUEUE_TYPE, same_value, table};
use crate::command::{QueueChange, QueueDeclare};
use crate::error::{BrokerError, term};
use crate::limits::FORMER_ARGUMENTS_MAX;
use crate::queue_meta::QueueMeta;
use crate::queue_meta::history::{FormerArguments, QueueHistory};
use crate::settings::QueueKind;
use crate::time::Timestamp;
use crate::topology::Topology;
use leveret_codec::{Table, Value};
use std::sync::Arc;

/// A value of `x-queue-type` that only a patch has: a classic queue that a policy mirrors.
pub const MIRRORED: &str = "mirrored";

/// The arguments to set, and with `None` those to remove.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ArgumentPatch(pub Vec<(String, Option<Value>)>);

/// The author of a change.
#[derive(Clone, Copy, Debug)]
pub enum Requester<'a> {
    /// This user. Applications may go on declaring the former arguments.
    Operator(&'a Arc<str>),
    /// The broker, for a queue that only it declares.
    Broker,
}

impl ArgumentPatch {
    /// Returns the patch's entry for an argument. The last one counts.
    pub(super) fn get(&self, name: &str) -> Option<&Option<Value>> {
        self.0.iter().rfind(|(own, _)| own == name).map(|(_, value)| value)
    }

    pub(super) fn asks_for_mirrors(&self) -> bool {
        self.get(QUEUE_TYPE).and_then(|value| value.as_ref()?.as_str()) == Some(MIRRORED)
    }

    /// Applies the patch. An equivalent value leaves the existing one, with its integer width.
    fn apply_to(&self, arguments: &mut Table) {
        for (name, value) in &self.0 {
            match value {
                Some(value) if arguments.get(name).is_some_and(|old| same_value(old, value)) => {}
                Some(value) => arguments.insert(name.clone(), value.clone()),
                None => arguments.remove(name),
            }
        }
    }
}

impl Topology {
    /// Returns the change that a patch asks for. It drops the present arguments that a new type
    /// lacks. If the queue already has the result, the change
    /// [keeps its arguments](QueueChange::changes_arguments), and need not be proposed.
    ///
    /// # Errors
    /// The queue cannot be changed in this way, or an argument is invalid.
    #[doc(hidden)]
    pub fn queue_change(
        &self,
        queue: &QueueMeta,
        patch: &ArgumentPatch,
        requester: Requester<'_>,
        now: Timestamp,
    ) -> Result<QueueChange, BrokerError> {
        let kind = self.patched_kind(queue, patch)?;
        check_changeable(queue, kind)?;
        let mut arguments = queue.arguments.clone();
        if kind != queue.kind {
            arguments.0.retain(|(name, _)| table::is_accepted(name, kind));
        }
        patch.apply_to(&mut arguments);
        match queue.arguments.get(QUEUE_TYPE) {
            _ if kind != queue.kind => arguments.insert(QUEUE_TYPE, kind.name()),
            Some(present) => arguments.insert(QUEUE_TYPE, present.clone()),
            None => arguments.remove(QUEUE_TYPE),
        }
        let history = self.history_of(queue).cloned().unwrap_or_default();
        let mut change = QueueChange::of_history(queue, history);
        if differing_names(&queue.arguments, &arguments).is_empty() {
            return Ok(change);
        }
        change.arguments = arguments;
        note_change(&mut change.history, queue, &change.arguments, kind, now);
        if let Requester::Operator(user) = requester {
            remember_arguments(&mut change.history, queue, user)?;
        }
        self.admit_queue_change(&change)?;
        Ok(change)
    }

    /// Returns the type after a patch. Removing `x-queue-type` selects the vhost's default.
    fn patched_kind(
        &self,
        queue: &QueueMeta,
        patch: &ArgumentPatch,
    ) -> Result<QueueKind, BrokerError> {
        let Some(value) = patch.get(QUEUE_TYPE) else { return Ok(queue.kind) };
        if patch.asks_for_mirrors() {
            return Ok(QueueKind::Classic);
        }
        let arguments = Table(Vec::from_iter(value.clone().map(|kind| (QUEUE_TYPE.into(), kind))));
        let declare = QueueDeclare { arguments, ..queue.declaration() };
        self.require_vhost(&queue.vhost)?.queue_kind(&declare)
    }
}

impl QueueChange {
    /// Describes the change for the timeline.
    pub(crate) fn summary(&self) -> String {
        let before = match &self.expected {
            Some(before) if self.changes_arguments() => before,
            _ => {
                let fate =
                    if self.history.former.is_empty() { "no longer accepted" } else { "imported" };
                return format!("its former arguments are {fate}");
            }
        };
        let describe = |name: &str| match self.arguments.get(name) {
            Some(value) => format!("{name} was set to {}", text_of(value)),
            None => format!("{name} was removed"),
        };
        let names = differing_names(before, &self.arguments);
        Vec::from_iter(names.into_iter().map(describe)).join(", ")
    }
}

/// Records a change from `queue` to these arguments and this type.
fn note_change(
    history: &mut QueueHistory,
    queue: &QueueMeta,
    arguments: &Table,
    kind: QueueKind,
    now: Timestamp,
) {
    let rules = &mut history.backlog;
    rules.changed_at = now.max(rules.changed_at.plus(1));
    if differing_names(&queue.arguments, arguments).contains(&table::MESSAGE_TTL.name()) {
        rules.ttl_changed_at = Some(rules.changed_at);
    }
    if kind != queue.kind {
        let max_priority = queue.settings.max_priority.unwrap_or(0);
        rules.classic_max_priority = (kind == QueueKind::Quorum).then_some(max_priority);
    }
    let mut present = arguments.clone();
    present.insert(QUEUE_TYPE, kind.name());
    history.former.retain(|former| !differing_names(&former.arguments, &present).is_empty());
}

/// Adds the arguments that `queue` is about to lose to its former ones.
fn remember_arguments(
    history: &mut QueueHistory,
    queue: &QueueMeta,
    user: &Arc<str>,
) -> Result<(), BrokerError> {
    if history.former.len() >= FORMER_ARGUMENTS_MAX {
        let reason = format!(
            "it already accepts {FORMER_ARGUMENTS_MAX} sets of former arguments; end that with \
             `leveret queue former-arguments NAME --end`"
        );
        return Err(refusal(queue, reason));
    }
    history.former.push(FormerArguments {
        arguments: queue.display_arguments(),
        replaced_at: history.backlog.changed_at,
        replaced_by: Arc::clone(user),
    });
    Ok(())
}

/// Returns the names of the arguments that two tables do not have with equivalent values.
fn differing_names<'a>(before: &'a Table, after: &'a Table) -> Vec<&'a str> {
    let is_new =
        |(name, value): &(&str, &Value)| before.get(name).is_none_or(|old| !same_value(old, value));
    let removed = before.iter().filter(|(name, _)| !after.contains_key(name));
    after.iter().filter(is_new).chain(removed).map(|(name, _)| name).collect()
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| term::plain(value), |text| format!("'{text}'"))
}
