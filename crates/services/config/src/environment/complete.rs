//! Completes the process environment with RabbitMQ's variables from other places:
//! `rabbitmq-env.conf`, secret files, Bitnami's names and the arguments of the Erlang runtime. The
//! rest of the loader then reads one name for each setting.

use super::script::{self, Certainty, Lookup};
use super::{Environment, PREFIX, arguments, bitnami};
use crate::error::ConfigError;
use crate::files::Files;
use crate::process::{VOLUME, host_name};
use std::path::{Path, PathBuf};

/// The variables that the image sets to RabbitMQ's defaults. Other sources override them.
pub const IMAGE_DEFAULTS: [(&str, &str); 2] = [
    ("RABBITMQ_CONFIG_FILE", "/etc/rabbitmq/rabbitmq.conf"),
    ("RABBITMQ_CONFIG_FILES", "/etc/rabbitmq/conf.d"),
];

/// The variables that take effect from `rabbitmq-env.conf`, besides [`arguments::VARIABLES`].
const IN_SCRIPT: [&str; 18] = [
    "ADVANCED_CONFIG_FILE",
    "CONFIG_FILE",
    "CONFIG_FILES",
    "DEFAULT_PASS",
    "DEFAULT_USER",
    "DEFAULT_VHOST",
    "DIST_PORT",
    "ENABLED_PLUGINS",
    "ENABLED_PLUGINS_FILE",
    "ERLANG_COOKIE",
    "LOG",
    "MNESIA_BASE",
    "MNESIA_DIR",
    "NODENAME",
    "NODE_IP_ADDRESS",
    "NODE_PORT",
    "PID_FILE",
    "USE_LONGNAME",
];

/// The variables whose value may be in the file named by the variable with the suffix `_FILE`.
const IN_FILES: [&str; 12] = [
    "CLUSTER_NODE_NAME",
    "DEFAULT_PASS",
    "DEFAULT_USER",
    "DEFAULT_VHOST",
    "ERLANG_COOKIE",
    "ERL_COOKIE",
    "MANAGEMENT_SSL_PASSWORD",
    "NODE_NAME",
    "PASSWORD",
    "SSL_PASSWORD",
    "USERNAME",
    "VHOST",
];

impl Environment {
    /// Returns the completed variables of RabbitMQ, and updates `all` to match. `given` is the main
    /// file if a flag names it.
    ///
    /// # Errors
    /// Fails if a file cannot be read or a needed value cannot be evaluated.
    pub(crate) fn complete(
        all: &mut Vec<(String, String)>,
        given: Option<&Path>,
        files: &Files,
    ) -> Result<Self, ConfigError> {
        let mut environment = Self::of(all);
        environment.given = given.map(Path::to_owned);
        if all.iter().any(|(name, _)| name == VOLUME) {
            for (name, default) in IMAGE_DEFAULTS {
                let name = &name[PREFIX.len()..];
                if environment.values.get(name).is_some_and(|value| value == default) {
                    environment.values.remove(name);
                    environment.is_image = true;
                }
            }
        }
        environment.alias("CONF_FILE", "CONFIG_FILE");
        environment.add_script(all, files)?;
        environment.add_secret_files(files)?;
        bitnami::complete(&mut environment, all, files);
        environment.add_node_arguments();
        for (name, value) in &environment.values {
            let name = format!("{PREFIX}{name}");
            all.retain(|(other, _)| *other != name);
            all.push((name, value.clone()));
        }
        environment.read.take();
        Ok(environment)
    }

    /// Sets a variable that is unset.
    pub(super) fn set_default(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.values.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
    }

    /// Renames the variable `other` to `name`, unless that is set.
    pub(super) fn alias(&mut self, other: &str, name: &str) {
        if let Some(value) = self.values.remove(other) {
            self.set_default(name, &value);
        }
    }

    // rabbitmq: the environment overrides the file, whose names need no prefix
    fn add_script(&mut self, all: &[(String, String)], files: &Files) -> Result<(), ConfigError> {
        let named = self.get("CONF_ENV_FILE").map(PathBuf::from);
        let path = named.or_else(|| self.find("rabbitmq-env.conf", files));
        let Some(path) = path.filter(|path| files.is_file(path)) else { return Ok(()) };
        let file = files.read(&path)?;
        let bad = |line, reason| ConfigError::BadLine { path: file.path.clone(), line, reason };
        let place = |line: &usize| format!("{}:{line}", file.path.display());
        let script = script::evaluate(&file.text, &Process(all))
            .map_err(|(line, reason)| bad(line, reason.to_owned()))?;
        let mut ignored = Vec::new();
        // The last assignment counts.
        for assignment in script.assignments.iter().rev() {
            let upper = assignment.name.to_ascii_uppercase();
            let name = upper.strip_prefix(PREFIX).unwrap_or(&upper);
            let is_arguments = arguments::VARIABLES.contains(&name);
            if !is_arguments && !IN_SCRIPT.contains(&name) {
                ignored.insert(0, assignment.name.as_str());
                // Other names may be those of helper variables.
                if name != upper {
                    self.set_default(name, &assignment.value);
                }
                continue;
            }
            match assignment.certainty {
                _ if self.values.contains_key(name) => {}
                Certainty::Known => self.set_default(name, &assignment.value),
                // A command usually supplies a path for `-pa`.
                Certainty::Partial if is_arguments => self.set_default(name, &assignment.value),
                Certainty::Partial | Certainty::Conditional => {
                    let reason = format!(
                        "{name} depends on a command or a condition, which leveret does not run; \
                         set {PREFIX}{name} in the environment"
                    );
                    return Err(bad(assignment.line, reason));
                }
            }
        }
        ignored.retain(|name| !self.values.contains_key(name.trim_start_matches(PREFIX)));
        if !ignored.is_empty() {
            let path = file.path.display();
            let names = ignored.join(", ");
            self.notes.push(format!("{path}: these variables have no effect in leveret: {names}"));
        }
        let commands = script.commands.iter().map(place);
        self.notes.extend(commands.map(|place| format!("{place}: this command is not run")));
        self.unread_scripts = script.sourcing.iter().map(place).collect();
        self.script = Some(file.path);
        Ok(())
    }

    fn add_secret_files(&mut self, files: &Files) -> Result<(), ConfigError> {
        for name in IN_FILES {
            let Some(path) = self.values.remove(&format!("{name}_FILE")) else { continue };
            let is_bitnami = !name.starts_with("DEFAULT_");
            match files.read(Path::new(&path)) {
                Ok(file) => {
                    // In Bitnami's image the file overrides the variable.
                    if is_bitnami {
                        self.values.remove(name);
                    }
                    let line = file.text.lines().next().unwrap_or_default();
                    if line.is_empty() && name.contains("PASS") && !name.contains("SSL") {
                        let reason = format!("{PREFIX}{name}_FILE names an empty password");
                        return Err(ConfigError::BadLine { path: file.path, line: 1, reason });
                    }
                    self.set_default(name, line);
                }
                // An application that shares its variables with the broker may own the file.
                Err(error) if is_bitnami && self.values.contains_key("DEFAULT_PASS") => {
                    self.notes.push(format!("ignoring {PREFIX}{name}_FILE: {error}"));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn add_node_arguments(&mut self) {
        for argument in self.arguments() {
            let Some(word) = argument.words.first() else { continue };
            match argument.flag.as_str() {
                "-setcookie" => self.set_default("ERLANG_COOKIE", arguments::unquoted(word)),
                "-name" | "-sname" => self.set_default("NODENAME", arguments::unquoted(word)),
                _ => {}
            }
        }
    }
}

/// The environment that a script runs in.
struct Process<'a>(&'a [(String, String)]);

impl Lookup for Process<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        let set = self.0.iter().find(|(other, _)| other == name).map(|(_, value)| value.clone());
        if set.is_none() && name == "HOSTNAME" {
            return self.output("hostname");
        }
        set
    }

    fn output(&self, command: &str) -> Option<String> {
        let own = rustix::system::uname().nodename().to_string_lossy().into_owned();
        match command.trim_start_matches("/usr").trim_start_matches("/bin/") {
            "hostname" => Some(own),
            "hostname -s" | "hostname --short" => Some(host_name()),
            "hostname -f" | "hostname --fqdn" => {
                // The first name on the host's line is the canonical one.
                let hosts = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
                let mut lines = hosts.lines().filter(|line| !line.starts_with('#'));
                let line = lines.find(|line| line.split_whitespace().any(|name| name == own));
                Some(line.and_then(|line| line.split_whitespace().nth(1)).unwrap_or(&own).into())
            }
            _ => None,
        }
    }
}
