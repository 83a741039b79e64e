//! Topology commands below feature level 2, and the released entry points that take them.
//!
//! Those levels have only [`Command`], so they fold three things into its existing fields:
//!
//! | data | older form | module |
//! |---|---|---|
//! | the `x-federation-upstream` type | a fanout with a marker argument | [`exchange`] |
//! | a link's owner | a key in the user's JSON | [`owner`] |
//! | a pattern's dialect | a rewritten pattern | [`pattern`] |
//!
//! They also accept other topic permissions; see [`variables`].
//!
//! *Invariant:* a converted command has the effect that the older form has in releases 0.1.0 and
//! 0.2.0, and a command that one of them applied converts back to the same bytes.

mod exchange;
pub(crate) mod owner;
mod pattern;
#[cfg(test)]
mod tests;
mod variables;

use crate::auth::{Dialect, Dialects};
use crate::command::{Applied, Command, LinkSpec, TopologyCommand};
use crate::error::BrokerError;
use crate::event::Event;
use crate::event::changes::AppliedCommand;
use crate::exchange::rules;
use crate::parameter::ParameterValue;
use crate::parameter::owner::is_owned;
use crate::time::Timestamp;
use crate::topology::Topology;
use crate::topology::parameters::{PATTERN, is_policy};
use std::sync::Arc;

impl TopologyCommand {
    /// Converts a command of feature level 0 or 1, or one that was given to a released function.
    #[must_use]
    pub fn from_legacy(mut command: Command) -> Self {
        match inner_mut(&mut command) {
            Command::DeclareExchange(declare) => declare.convert_from_legacy(),
            Command::PutParameter { vhost, component, name, value } if is_owned(component) => {
                let vhost = vhost.clone();
                let component = component.clone();
                let name = name.clone();
                let (value, ownership) = owner::read(value);
                let put = Self::put_parameter(vhost, component, name, value, ownership);
                return command.actor().into_iter().fold(put, Self::by);
            }
            _ => {}
        }
        let mut dialects = Dialect::ALL_ASCII;
        for (text, dialect) in patterns_mut(&mut command).into_iter().zip(&mut dialects) {
            let (source, found) = pattern::read(text);
            (*text, *dialect) = (source.into(), found);
        }
        if let Command::SetTopicPermission(spec) = inner_mut(&mut command) {
            variables::keep_refused(spec, dialects);
        }
        Self::with_dialects(command, dialects)
    }

    /// Returns the command in the form of feature levels 0 and 1.
    ///
    /// # Errors
    /// [`BrokerError::Validation`] for a command that has no such form.
    pub fn into_legacy(self) -> Result<Command, BrokerError> {
        Ok(match self {
            Self::Basic(command) => write(command, Dialect::ALL_ASCII)?,
            Self::By { user, command } => command.into_legacy()?.by(&user),
            Self::WithDialects { command, dialects } => write(command, dialects)?,
            Self::PutLink(LinkSpec { vhost, component, name, value, ownership }) => {
                let value = owner::write(&value, &ownership);
                Command::PutParameter { vhost, component, name, value }
            }
            Self::SetPause(_) => {
                let text = "pausing a queue needs feature level 2";
                return Err(BrokerError::Validation(text.into()));
            }
            Self::SetArguments(_) => {
                let text = "changing arguments needs feature level 2";
                return Err(BrokerError::Validation(text.into()));
            }
            Self::ChangeQueue(_) => {
                let text = "changing a queue needs feature level 3";
                return Err(BrokerError::Validation(text.into()));
            }
            Self::Create(_) => {
                let text = "creating several objects at once needs feature level 3";
                return Err(BrokerError::Validation(text.into()));
            }
            Self::ClaimQueue(_) | Self::IfUnclaimed { .. } => {
                let text = "a claim to a queue needs feature level 4";
                return Err(BrokerError::Validation(text.into()));
            }
            Self::SetLinkProgress(_) => {
                let text = "the progress of a link needs feature level 2";
                return Err(BrokerError::Validation(text.into()));
            }
        })
    }
}

fn write(mut command: Command, dialects: Dialects) -> Result<Command, BrokerError> {
    match inner_mut(&mut command) {
        Command::SetTopicPermission(spec) => variables::check(spec, dialects)?,
        Command::DeclareExchange(declare) if &*declare.kind == rules::TYPE => {
            let text = format!("the exchange type {} needs feature level 2", rules::TYPE);
            return Err(BrokerError::Validation(text.into()));
        }
        Command::DeclareExchange(declare) => declare.convert_to_legacy(),
        // A key in the user's JSON must not be read back as an owner.
        Command::PutParameter { component, value, .. } if is_owned(component) => {
            *value = owner::without(value);
        }
        _ => {}
    }
    Ok(translate_patterns(command, dialects))
}

fn translate_patterns(mut command: Command, dialects: Dialects) -> Command {
    for (text, dialect) in patterns_mut(&mut command).into_iter().zip(dialects) {
        *text = dialect.translate(text).into();
    }
    command
}

/// Returns the patterns of a command, in the order of [`Dialects`].
fn patterns_mut(command: &mut Command) -> Vec<&mut Arc<str>> {
    match inner_mut(command) {
        Command::SetPermission(spec) => vec![&mut spec.configure, &mut spec.write, &mut spec.read],
        Command::SetTopicPermission(spec) => vec![&mut spec.write, &mut spec.read],
        Command::PutPolicy(spec) | Command::PutOperatorPolicy(spec) => vec![&mut spec.pattern],
        Command::PutParameter { component, value: ParameterValue::Object(fields), .. }
            if is_policy(component) =>
        {
            match fields.iter_mut().find(|(key, _)| &**key == PATTERN) {
                Some((_, ParameterValue::String(text))) => vec![text],
                _ => Vec::new(),
            }
        }
        _ => Vec::new(),
    }
}

fn inner_mut(command: &mut Command) -> &mut Command {
    match command {
        Command::By { command, .. }
        | Command::InEpoch { command, .. }
        | Command::Mirrored { command, .. } => inner_mut(command),
        inner => inner,
    }
}

impl Command {
    /// Converts the command's patterns, as a user wrote them, to their
    /// [stored form](crate::auth::Pattern::stored_form). Call it before passing a permission or a
    /// policy to a function that takes a [`Command`].
    #[must_use]
    pub fn with_stored_patterns(self) -> Self {
        translate_patterns(self, Dialect::ALL_ASCII)
    }
}

impl AppliedCommand<'_> {
    /// Returns the command's events, in order.
    #[must_use]
    pub fn events(&self) -> Vec<Event> {
        let command = TopologyCommand::from_legacy(self.command.clone());
        command.events(self.applied, self.topology, self.node)
    }
}

impl Topology {
    /// Submits a command that originates on this node.
    ///
    /// Returns `Some` if the command was transient or changed nothing, and has been applied.
    /// Returns `None` if it changes the durable topology: the caller proposes it to Raft, and calls
    /// [`Topology::apply_committed`] once it is committed.
    ///
    /// # Errors
    /// Any error that RabbitMQ would return, except for permissions, which the caller checks
    /// ([`Topology::check`]). The topology is then unchanged.
    pub fn submit(
        &mut self,
        command: &Command,
        _now: Timestamp,
    ) -> Result<Option<Applied>, BrokerError> {
        let command = TopologyCommand::from_legacy(command.clone());
        let applied = self.submit_command(&command)?;
        if applied.is_none() {
            self.reserve_names(&command).keep();
        }
        Ok(applied)
    }

    /// Applies a committed command atomically.
    ///
    /// # Errors
    /// If earlier commands have made this one invalid. The topology is then unchanged.
    pub fn apply_committed(
        &mut self,
        command: &Command,
        _now: Timestamp,
    ) -> Result<Applied, BrokerError> {
        let command = TopologyCommand::from_legacy(command.clone());
        self.release_names_of(&command);
        self.execute_command(&command)
    }

    /// Submits a command and commits it immediately, for a topology without a Raft log.
    ///
    /// # Errors
    /// As [`Topology::submit`].
    pub fn apply(&mut self, command: &Command, _now: Timestamp) -> Result<Applied, BrokerError> {
        self.apply_command(&TopologyCommand::from_legacy(command.clone()))
    }

    /// Applies a transient command from a peer.
    ///
    /// # Errors
    /// If the command conflicts with the local state, for example because the name is taken.
    pub fn apply_from_peer(
        &mut self,
        command: &Command,
        _now: Timestamp,
    ) -> Result<Applied, BrokerError> {
        self.execute_command(&TopologyCommand::from_legacy(command.clone()))
    }

    /// Returns the commands that rebuild the durable topology from an empty one, in dependency
    /// order.
    ///
    /// # Panics
    /// If the topology has an object that no [`Command`] can create.
    #[must_use]
    pub fn snapshot_commands(&self) -> Vec<Command> {
        let mut commands = self.snapshot();
        // These are not part of the topology that this function has always returned.
        commands.retain(|command| {
            !matches!(command, TopologyCommand::SetLinkProgress(_) | TopologyCommand::SetPause(_))
        });
        let commands: Result<_, _> =
            commands.into_iter().map(TopologyCommand::into_legacy).collect();
        commands.unwrap_or_else(|error| panic!("cannot take a snapshot as commands: {error}"))
    }
}
