//! `enable`, `disable` and `set`. Playbooks search their output for RabbitMQ's phrases, such as
//! `Plugin configuration unchanged`, to decide whether a task changed anything.

use super::broker::Broker;
use super::enabled::{Enabled, EnabledFile, built_in, warn, with_port};
use super::{Names, Options, Support, support};
use crate::control_api::{PluginChange, PluginListener, PluginOutcome};
use leveret_config::plugins::{opens_listener, with_dependencies};

/// A change of the list, with the plugins that the command names.
pub(super) enum Change {
    Enable(Names),
    Disable(Names),
    Set(Names),
}

impl Change {
    /// Updates the file and the broker, and returns the lines of the report.
    ///
    /// # Errors
    /// Fails if the broker refuses the change. The file is then restored, because the next start
    /// would fail for the same reason.
    pub(super) fn apply(
        &self,
        file: &EnabledFile,
        broker: Option<&Broker>,
        options: &Options,
    ) -> anyhow::Result<Vec<String>> {
        let _lock = file.lock();
        let listed = file.try_read();
        let before = listed.as_ref().cloned().unwrap_or_default();
        let after = self.applied_to(&before);
        let is_written = match listed {
            Ok(_) if after == before => Ok(false),
            // Only `set` may replace a list that cannot be read.
            Err(error) if !matches!(self, Self::Set(_)) => Err(error),
            _ => file.write(&after).map(|()| true),
        };
        let is_written = is_written.inspect_err(warn).unwrap_or(false);
        let outcome = broker.map(|broker| broker.change(&self.of_listeners(&before, &after)));
        let outcome = outcome.transpose().map_err(|error| {
            if is_written && let Err(unwritten) = file.write(&before) {
                warn(&unwritten);
                return error.context("the broker has refused the change, which stays in the list");
            }
            error.context("the plugins are unchanged")
        })?;
        let before = with_dependencies(&before);
        let after = with_dependencies(&after);
        let mut lines = self.report(&before, &after, outcome.as_ref(), options);
        lines.extend(outcome.iter().flat_map(listener_notes));
        lines.extend(self.notes(outcome.as_ref()));
        Ok(lines)
    }

    /// Returns the request to the broker. A named plugin counts even if the list is unchanged,
    /// because the broker may differ from it, as after `--offline`.
    fn of_listeners(&self, before: &Names, after: &Names) -> PluginChange {
        let ports = with_port();
        let needed = with_dependencies(after);
        let (enabled, disabled) = match self {
            Self::Enable(named) => (with_dependencies(named), Names::new()),
            Self::Disable(named) => {
                let needs_named = |name: &&String| !with_dependencies([*name]).is_disjoint(named);
                (Names::new(), ports.iter().filter(needs_named).cloned().collect())
            }
            Self::Set(_) => {
                let by_variables = Enabled::with_variables(Names::new()).all;
                let mut omitted = &(before | &by_variables) - &needed;
                // The management API and the metrics need no plugin, so lists leave them out.
                omitted.retain(|name| opens_listener(name));
                (needed.clone(), omitted)
            }
        };
        let unneeded = &with_dependencies(before) - &needed;
        PluginChange {
            enabled: &enabled & &ports,
            disabled: &disabled & &ports,
            unneeded: &unneeded & &ports,
        }
    }

    fn applied_to(&self, listed: &Names) -> Names {
        match self {
            Self::Enable(named) => listed | named,
            // rabbitmq: a plugin that needs a disabled one is disabled with it
            Self::Disable(named) => {
                let stays = |name: &&String| with_dependencies([*name]).is_disjoint(named);
                listed.iter().filter(stays).cloned().collect()
            }
            Self::Set(named) => named.clone(),
        }
    }

    /// Describes the change between two sets that include their dependencies.
    // rabbitmq: the output of rabbitmq-plugins 4.3
    fn report(
        &self,
        before: &Names,
        after: &Names,
        outcome: Option<&PluginOutcome>,
        options: &Options,
    ) -> Vec<String> {
        let node = options.node();
        let mut lines = Vec::new();
        let mut added = after - before;
        let mut removed = before - after;
        if let Some(outcome) = outcome {
            added.extend(outcome.opened.iter().map(|listener| listener.plugin.clone()));
            removed.extend(outcome.closed.iter().map(|listener| listener.plugin.clone()));
        }
        let (action, named, changed) = match self {
            Self::Enable(named) => ("Enabling", named, Some(("enabled", &added))),
            Self::Disable(named) => ("Disabling", named, Some(("disabled", &removed))),
            Self::Set(named) => ("Enabling", named, None),
        };
        if !options.is_quiet() {
            lines.push(format!("{action} plugins on node {node}:"));
            lines.extend(named.iter().cloned());
        }
        if after.is_empty() && added.is_empty() {
            lines.push("All plugins have been disabled.".to_owned());
        } else {
            lines.extend(section("configured", &(after | &added)));
        }
        lines.push(format!("Applying plugin configuration to {node}..."));
        if let Some((participle, plugins)) = changed {
            if plugins.is_empty() {
                lines.push("Plugin configuration unchanged.".to_owned());
                return lines;
            }
            lines.extend(section(participle, plugins));
            lines.push(String::new());
        }
        if let Some(outcome) = outcome {
            let not_listening = &with_port() - &outcome.listening;
            let started = &(&added & &built_in()) - &not_listening;
            let stopped = &(&removed & &built_in()) - &outcome.listening;
            lines.push(summary(&[("started", &started), ("stopped", &stopped)]));
        } else {
            lines.push(summary(&[("set", after)]));
            let note = "Offline change; changes will take effect at broker restart.";
            lines.extend(changed.map(|_| note.to_owned()));
        }
        lines
    }

    /// Names the plugins on which the command has not the effect that it has in RabbitMQ.
    fn notes(&self, outcome: Option<&PluginOutcome>) -> Vec<String> {
        let (Self::Enable(named) | Self::Disable(named) | Self::Set(named)) = self;
        let disables = matches!(self, Self::Disable(_));
        let ports = with_port();
        let note = |name: &String| match (support(name), outcome) {
            (Support::BuiltIn, Some(outcome)) if ports.contains(name) => {
                let lacks_port = !disables && !outcome.listening.contains(name);
                lacks_port.then(|| match &outcome.postponed {
                    Some(reason) => {
                        format!("{name}: takes effect when the broker starts; {reason}")
                    }
                    None => format!("{name}: opens no port, because its `listen` is empty"),
                })
            }
            (Support::BuiltIn, None) if opens_listener(name) => {
                Some(format!("{name}: takes effect when the broker starts"))
            }
            (Support::BuiltIn, _) => disables.then(|| format!("{name}: built in, stays available")),
            (Support::Unneeded(advice) | Support::Missing(advice), _) => {
                (!disables).then(|| format!("{name}: not supported by leveret, ignored; {advice}"))
            }
        };
        named.iter().filter_map(note).collect()
    }
}

/// Names each port that has opened or closed, and says if the next start undoes that.
fn listener_notes(outcome: &PluginOutcome) -> Vec<String> {
    let mut lines = Vec::new();
    for PluginListener { plugin, address, opens_at_start, .. } in &outcome.opened {
        let mut line = format!("{plugin}: listening on {address}");
        if outcome.is_in_maintenance && opens_listener(plugin) {
            line += " once maintenance mode ends";
        }
        if !opens_at_start {
            line += ", until the broker restarts: the list that it reads lacks the plugin";
        }
        lines.push(line);
    }
    for PluginListener { plugin, address, key, opens_at_start } in &outcome.closed {
        lines.push(if *opens_at_start {
            format!(
                "{plugin}: closed {address} until the broker restarts; `{key} = []` keeps it closed"
            )
        } else {
            format!("{plugin}: closed {address}")
        });
    }
    lines
}

fn section(participle: &str, plugins: &Names) -> Vec<String> {
    let heading = format!("The following plugins have been {participle}:");
    std::iter::once(heading).chain(plugins.iter().map(|name| format!("  {name}"))).collect()
}

fn summary(counts: &[(&str, &Names)]) -> String {
    let counts = counts.iter().filter(|(_, plugins)| !plugins.is_empty());
    let parts: Vec<_> = counts.map(|(verb, it)| format!("{verb} {} plugins", it.len())).collect();
    if parts.is_empty() { "nothing to do.".to_owned() } else { parts.join(" and ") + "." }
}
