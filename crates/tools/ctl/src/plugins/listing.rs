//! `list`. Ansible reads `-E -m`, and Puppet and Salt read `-e -m`.

use super::enabled::{Enabled, built_in};
use super::{Options, Support, support};
use crate::Failure;
use leveret_config::plugins::dependencies;
use serde_json::{Value, json};

/// The options of `list`. rabbitmq-plugins also takes them before the verb.
#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are rabbitmq-plugins' flags")]
pub(super) struct ListOptions {
    /// List only the explicitly enabled plugins.
    #[arg(short = 'E', long, global = true)]
    enabled: bool,
    /// List only the enabled plugins and their dependencies.
    #[arg(short = 'e', long, global = true)]
    implicitly_enabled: bool,
    /// List only names.
    #[arg(short, long, global = true)]
    minimal: bool,
    /// Also list dependencies and descriptions.
    #[arg(short, long, global = true)]
    verbose: bool,
}

/// One line of the list.
struct Plugin {
    name: String,
    /// The letter in the text, and the word in JSON.
    state: (char, &'static str),
    support: Support,
    is_running: bool,
}

impl ListOptions {
    // rabbitmq: the output of rabbitmq-plugins 4.3
    pub(super) fn lines(
        &self,
        enabled: &Enabled,
        pattern: &str,
        options: &Options,
    ) -> Result<Vec<String>, Failure> {
        let plugins = self.select(enabled, pattern)?;
        if options.is_json() {
            return Ok(vec![self.to_json(&plugins).to_string()]);
        }
        let mut lines = Vec::new();
        if !options.is_quiet() {
            lines.push(format!("Listing plugins with pattern \"{pattern}\" ..."));
        }
        if !options.is_quiet() && !self.minimal {
            lines.extend([
                " Configured: E = explicitly enabled; e = implicitly enabled".to_owned(),
                format!(" | Status: * = running on {} whenever it is up", options.node()),
                " |/".to_owned(),
            ]);
        }
        let width = plugins.iter().map(|plugin| plugin.name.len()).max().unwrap_or_default();
        for plugin in &plugins {
            let name = &plugin.name;
            let version = plugin.version();
            let running = if plugin.is_running { '*' } else { ' ' };
            let marks = format!("[{}{running}]", plugin.state.0);
            if self.minimal {
                lines.push(name.clone());
            } else if self.verbose {
                lines.extend([
                    format!("{marks} {name}"),
                    format!("     Version:     \t{version}"),
                    format!("     Dependencies:\t[{}]", dependencies(name).join(",")),
                    format!("     Description: \t{}", plugin.description()),
                ]);
            } else {
                lines.push(format!("{marks} {name:width$} {version}"));
            }
        }
        Ok(lines)
    }

    fn select(&self, enabled: &Enabled, pattern: &str) -> Result<Vec<Plugin>, Failure> {
        let invalid = |error| Failure::usage(format!("invalid pattern: {error}"));
        let regex = fancy_regex::Regex::new(pattern).map_err(invalid)?;
        let names = if self.implicitly_enabled {
            enabled.all.clone()
        } else if self.enabled {
            enabled.explicit.clone()
        } else {
            &enabled.all | &built_in()
        };
        let mut plugins = Vec::new();
        let running = enabled.running();
        for name in names {
            let state = if enabled.explicit.contains(&name) {
                ('E', "enabled")
            } else if enabled.all.contains(&name) {
                ('e', "implicit")
            } else {
                (' ', "not_enabled")
            };
            if regex.is_match(&name).map_err(invalid)? {
                plugins.push(Plugin {
                    support: support(&name),
                    is_running: running.contains(&name),
                    name,
                    state,
                });
            }
        }
        Ok(plugins)
    }

    fn to_json(&self, plugins: &[Plugin]) -> Value {
        let format = match (self.minimal, self.verbose) {
            (true, _) => "minimal",
            (false, true) => "verbose",
            (false, false) => "normal",
        };
        let to_json = |plugin: &Plugin| {
            let mut fields = json!({"name": plugin.name});
            if !self.minimal {
                let is_running = plugin.is_running;
                fields["enabled"] = plugin.state.1.into();
                fields["running"] = is_running.into();
                fields["version"] = plugin.version().into();
                fields["running_version"] = if is_running { plugin.version() } else { "" }.into();
            }
            if format == "verbose" {
                fields["dependencies"] = json!(dependencies(&plugin.name));
                fields["description"] = plugin.description().into();
            }
            fields
        };
        let plugins: Value = plugins.iter().map(to_json).collect();
        json!({"status": "running", "format": format, "plugins": plugins})
    }
}

impl Plugin {
    fn version(&self) -> &'static str {
        if self.support.is_built_in() { env!("CARGO_PKG_VERSION") } else { "unsupported" }
    }

    fn description(&self) -> String {
        match self.support {
            Support::BuiltIn => "Built into leveret".to_owned(),
            Support::Unneeded(advice) | Support::Missing(advice) => {
                format!("Not supported by leveret; {advice}")
            }
        }
    }
}
