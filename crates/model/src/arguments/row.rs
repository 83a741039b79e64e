//! The columns of the argument table, and the `const` builder with which its rows are written.

use super::validate::Check;
use crate::settings::QueueKind;

/// One setting: a queue argument, a policy key, or both.
#[derive(Clone, Copy)]
pub(crate) struct Row {
    pub(crate) argument: Option<Argument>,
    pub(crate) policy: Option<PolicyKey>,
    pub(crate) merge: Merge,
}

/// A setting as an argument of `queue.declare`.
#[derive(Clone, Copy)]
pub(crate) struct Argument {
    pub(super) name: &'static str,
    /// The queue types that accept the argument, as a mask of [`kind_bit`]s.
    pub(super) kinds: u8,
    pub(super) check: Check,
    /// The queue types on which `check` runs. The others accept any value.
    pub(super) checked_kinds: u8,
    /// The queue types that compare the argument on a redeclare, each with the argument's position
    /// in that type's comparison order. The first difference is the one reported.
    pub(super) redeclare: &'static [(u8, u8)],
}

/// A setting as a key of a policy definition.
#[derive(Clone, Copy)]
pub(crate) struct PolicyKey {
    pub(crate) name: &'static str,
    /// The queue types that support the key, as a mask of [`kind_bit`]s.
    pub(crate) kinds: u8,
    pub(crate) allowed: Allowed,
    /// The end of RabbitMQ's error text `<value> is not <expected>`.
    pub(crate) expected: &'static str,
    /// Whether operator policies may set the key.
    pub(crate) operator: bool,
    /// Whether a cluster accepts the key only from feature level 1.
    pub(crate) since_level_1: bool,
}

/// The rule that picks the effective value when several of argument, policy and operator policy
/// set one. Unless a rule says otherwise, the operator policy overrides the policy.
// rabbitmq: policy merge strategies
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merge {
    /// The policies override the argument.
    PolicyWins,
    /// The argument overrides the policies.
    ArgumentWins,
    /// The policies win on a quorum queue, and the argument on the other types.
    PolicyWinsOnQuorum,
    /// The smallest of the three values wins.
    Smallest,
    /// Like `Smallest`, but on a stream the policies override the argument.
    SmallestUnlessStream,
    /// Like `Smallest`, but a negative value means unlimited and loses to any limit.
    SmallestNonNegative,
    /// The policy that asks for more replicas wins.
    MostReplicas,
    /// An operator policy without `ha-mode` only supplies a default for the policy.
    OperatorDefault,
}

impl Row {
    /// Starts the row of a queue argument.
    pub(super) const fn argument(name: &'static str, kinds: u8, check: Check) -> Self {
        let argument = Argument { name, kinds, check, checked_kinds: ALL_KINDS, redeclare: &[] };
        Self { argument: Some(argument), policy: None, merge: Merge::PolicyWins }
    }

    /// Starts the row of a policy key that has no queue argument.
    pub(super) const fn policy_only(
        name: &'static str,
        kinds: u8,
        allowed: Allowed,
        expected: &'static str,
    ) -> Self {
        let row = Self { argument: None, policy: None, merge: Merge::PolicyWins };
        row.policy(name, kinds, allowed, expected)
    }

    /// Sets [`Argument::checked_kinds`].
    pub(super) const fn checked_on(mut self, kinds: u8) -> Self {
        let Some(argument) = &mut self.argument else { panic!("the row has no argument") };
        argument.checked_kinds = kinds;
        self
    }

    /// Sets [`Argument::redeclare`].
    pub(super) const fn redeclare(mut self, positions: &'static [(u8, u8)]) -> Self {
        let Some(argument) = &mut self.argument else { panic!("the row has no argument") };
        argument.redeclare = positions;
        self
    }

    /// Adds the policy key.
    pub(super) const fn policy(
        mut self,
        name: &'static str,
        kinds: u8,
        allowed: Allowed,
        expected: &'static str,
    ) -> Self {
        self.policy = Some(PolicyKey {
            name,
            kinds,
            allowed,
            expected,
            operator: false,
            since_level_1: false,
        });
        self
    }

    /// Allows the policy key in operator policies.
    pub(super) const fn operator(mut self) -> Self {
        let Some(key) = &mut self.policy else { panic!("the row has no policy key") };
        key.operator = true;
        self
    }

    /// Sets [`PolicyKey::since_level_1`].
    pub(super) const fn since_level_1(mut self) -> Self {
        let Some(key) = &mut self.policy else { panic!("the row has no policy key") };
        key.since_level_1 = true;
        self
    }

    /// Sets the merge rule. The default is [`Merge::PolicyWins`].
    pub(super) const fn merge(mut self, merge: Merge) -> Self {
        self.merge = merge;
        self
    }

    /// Returns the name of the argument, or the policy key if the row has no argument.
    pub(crate) const fn name(&self) -> &'static str {
        match (&self.argument, &self.policy) {
            (Some(argument), _) => argument.name,
            (None, Some(key)) => key.name,
            (None, None) => "",
        }
    }
}

impl Argument {
    /// Returns whether queues of this type accept the argument.
    pub(super) fn applies_to(&self, kind: QueueKind) -> bool {
        self.kinds & kind_bit(kind) != 0
    }

    /// Returns the argument's position in the redeclare comparison of this queue type, or `None` if
    /// the type does not compare it.
    pub(super) fn redeclare_position(&self, kind: QueueKind) -> Option<u8> {
        let entry = self.redeclare.iter().find(|(kinds, _)| kinds & kind_bit(kind) != 0);
        entry.map(|(_, position)| *position)
    }
}

/// The values that a policy key accepts.
#[derive(Clone, Copy)]
pub(crate) enum Allowed {
    /// An integer with this minimum.
    AtLeast(i64),
    Between(u64, u64),
    OneOf(&'static [&'static str]),
    /// A string of 1 to 255 bytes.
    HeaderName,
    MaxAge,
    Text,
    /// `always` or `when-synced`, or the equivalent boolean.
    Promote,
    /// Any value at this stage; `validate_ha` checks the key together with related keys.
    Any,
}

/// The input of a setting in the web UI's forms.
#[cfg(test)]
#[derive(Clone, Copy, Debug)]
pub(super) enum Input {
    Boolean,
    Bytes,
    /// The values to offer. The first is preselected.
    Choice(&'static [&'static str]),
    Json,
    Ms,
    Number,
    Text,
}

pub(crate) const fn kind_bit(kind: QueueKind) -> u8 {
    1 << kind as u8
}

pub(crate) const ALL_KINDS: u8 =
    kind_bit(QueueKind::Classic) | kind_bit(QueueKind::Quorum) | kind_bit(QueueKind::Stream);
