//! `enable`, `disable` and `set`. Playbooks search their output for RabbitMQ's phrases, such as
//! `Plugin configuration unchanged`, to decide whether a task changed anything.

use super::enabled::{EnabledFile, warn};
use super::{Names, Options, Support, support};
use leveret_config::plugins::{opens_listener, with_dependencies};

/// A change of the list, with the plugins that the command names.
pub(super) enum Change {
    Enable(Names),
    Disable(Names),
    Set(Names),
}

impl Change {
    /// Updates the file and returns the lines of the report.
    pub(super) fn apply(&self, file: &EnabledFile, options: &Options) -> Vec<String> {
        let _lock = file.lock();
        let listed = file.try_read();
        let before = listed.as_ref().cloned().unwrap_or_default();
        let after = self.applied_to(&before);
        let stored = match listed {
            Ok(_) if after == before => Ok(()),
            // Only `set` may replace a list that cannot be read.
            Err(error) if !matches!(self, Self::Set(_)) => Err(error),
            _ => file.write(&after),
        };
        if let Err(error) = stored {
            warn(&error);
        }
        let mut lines =
            self.report(&with_dependencies(&before), &with_dependencies(&after), options);
        lines.extend(self.notes());
        lines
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
    fn report(&self, before: &Names, after: &Names, options: &Options) -> Vec<String> {
        let (node, mut lines) = (options.node(), Vec::new());
        let (added, removed) = (after - before, before - after);
        let (action, named, changed) = match self {
            Self::Enable(named) => ("Enabling", named, Some(("enabled", &added))),
            Self::Disable(named) => ("Disabling", named, Some(("disabled", &removed))),
            Self::Set(named) => ("Enabling", named, None),
        };
        if !options.is_quiet() {
            lines.push(format!("{action} plugins on node {node}:"));
            lines.extend(named.iter().cloned());
        }
        if after.is_empty() {
            lines.push("All plugins have been disabled.".to_owned());
        } else {
            lines.extend(section("configured", after));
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
        if options.offline {
            lines.push(summary(&[("set", after)]));
            let note = "Offline change; changes will take effect at broker restart.";
            lines.extend(changed.map(|_| note.to_owned()));
        } else {
            lines.push(summary(&[("started", &added), ("stopped", &removed)]));
        }
        lines
    }

    /// Names the plugins on which the command has not the effect that it has in RabbitMQ.
    fn notes(&self) -> impl Iterator<Item = String> {
        let (Self::Enable(named) | Self::Disable(named) | Self::Set(named)) = self;
        let disables = matches!(self, Self::Disable(_));
        named.iter().filter_map(move |name| match support(name) {
            Support::BuiltIn if opens_listener(name) => {
                Some(format!("{name}: takes effect when the broker starts"))
            }
            Support::BuiltIn => disables.then(|| format!("{name}: built in, stays available")),
            Support::Unneeded(advice) | Support::Missing(advice) => {
                (!disables).then(|| format!("{name}: not supported by leveret, ignored; {advice}"))
            }
        })
    }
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
