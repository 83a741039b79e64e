//! Finds restrictions in environment variables that leveret does not read: those of RabbitMQ's
//! images, those in `rabbitmq-env.conf`, and misspelt ones of its own.

use super::{
    IsRedundant, NEVER, Unsupported, erlang, is_wildcard, read_if_present, replaces_guest,
};
use crate::config::ConfigError;
use crate::config::environment::{Environment, PREFIX};
use crate::config::load::distance;
use std::path::{Path, PathBuf};

/// The shell script beside `rabbitmq.conf` that sets RabbitMQ's variables.
const ENV_FILE: &str = "rabbitmq-env.conf";

/// The words that mark one of leveret's variables as a matter of access.
const ACCESS_WORDS: [&str; 9] =
    ["AUTH", "AUTHENTICATION", "LDAP", "LOOPBACK", "OAUTH2", "PROXIES", "PROXY", "SSL", "TLS"];

/// The greatest edit distance at which an unknown variable counts as a misspelt known one.
const TYPO_DISTANCE_MAX: usize = 2;

/// Examines RabbitMQ's unread variables and `rabbitmq-env.conf`.
pub(super) fn scan(
    found: &mut Unsupported,
    main_file: Option<&Path>,
    environment: &Environment,
) -> Result<(), ConfigError> {
    for (name, value) in environment.unread() {
        examine(found, name, value, "environment", unread_restriction(name, value))?;
    }
    // Of patterns, only a final `/*.conf` is expanded.
    if environment
        .directory()
        .is_some_and(|path| path.to_string_lossy().contains(['*', '?', '[', '{']))
    {
        found.add("RABBITMQ_CONFIG_FILES", "environment; expected a file or a directory", NEVER);
    }
    let beside = || main_file.map(|file| file.with_file_name(ENV_FILE));
    let Some(path) = environment.get("CONF_ENV_FILE").map(PathBuf::from).or_else(beside) else {
        return Ok(());
    };
    let assignments = assignments(&read_if_present(&path)?.unwrap_or_default());
    let origin = path.display().to_string();
    if !assignments.is_empty() {
        found.warnings.push(format!("{origin} is not read; set its variables in the environment"));
    }
    // rabbitmq: the environment overrides the file
    for (name, value) in assignments.iter().filter(|(name, _)| environment.get(name).is_none()) {
        let restriction = match name.as_str() {
            "ADVANCED_CONFIG_FILE" => {
                erlang::scan_file(found, &erlang::with_extension(value))?;
                None
            }
            "CONFIG_FILE" => {
                let is_read = |file: &Path| {
                    file == Path::new(value) || file.with_extension("") == Path::new(value)
                };
                (!main_file.is_some_and(is_read)).then_some(NEVER)
            }
            "CONFIG_FILES" => Some(NEVER),
            "NODE_IP_ADDRESS" => (!is_wildcard(value)).then_some(NEVER),
            _ => unread_restriction(name, value),
        };
        examine(found, name, value, &origin, restriction)?;
    }
    Ok(())
}

/// Returns whether an unknown variable with leveret's prefix was probably meant to restrict access.
pub(super) fn is_misspelt_restriction(name: &str, value: &str, nearest: Option<&str>) -> bool {
    let is_about_access = |name: &str| name.split('_').any(|word| ACCESS_WORDS.contains(&word));
    let meant = nearest.filter(|known| distance(name, known) <= TYPO_DISTANCE_MAX);
    !is_service_link(name, value) && (is_about_access(name) || meant.is_some_and(is_about_access))
}

fn examine(
    found: &mut Unsupported,
    name: &str,
    value: &str,
    origin: &str,
    restriction: Option<IsRedundant>,
) -> Result<(), ConfigError> {
    let variable = format!("{PREFIX}{name}");
    if let Some(is_redundant) = restriction {
        found.add(&variable, origin, is_redundant);
    }
    if matches!(name, "SERVER_ADDITIONAL_ERL_ARGS" | "SERVER_ERL_ARGS" | "SERVER_START_ARGS") {
        erlang::scan_arguments(found, value, &variable)?;
    }
    Ok(())
}

/// Classifies a variable of RabbitMQ's or Bitnami's image. Returns `None` if it is harmless.
fn unread_restriction(name: &str, value: &str) -> Option<IsRedundant> {
    let lower = value.to_ascii_lowercase();
    let is_off = matches!(lower.as_str(), "false" | "no" | "off" | "0" | "none" | "verify_none");
    let starts = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
    let (restricts, is_redundant): (bool, IsRedundant) = match name {
        _ if value.is_empty() || is_service_link(name, value) => return None,
        // Applications that share an environment file with the broker use these names too.
        _ if starts(&["USERNAME", "PASSWORD", "DEFAULT_USER", "DEFAULT_PASS"]) => {
            (value != "guest", replaces_guest)
        }
        "DEFINITIONS_FILE" | "LOAD_DEFINITIONS" | "SECURE_PASSWORD" => (!is_off, replaces_guest),
        "MANAGEMENT_ALLOW_WEB_ACCESS" => {
            (is_off, |config| config.auth.loopback_users.contains(&config.auth.default_user))
        }
        "MANAGEMENT_BIND_IP" => (!is_wildcard(value), NEVER),
        _ if starts(&["ENABLE_LDAP", "LDAP_", "MANAGEMENT_SSL_", "SSL_"]) => {
            (!is_off && !name.contains("_PORT"), NEVER)
        }
        _ => return None,
    };
    restricts.then_some(is_redundant)
}

/// Returns whether Kubernetes set the variable for a service with a name such as `leveret-tls`.
fn is_service_link(name: &str, value: &str) -> bool {
    let mut after_port = name.split("_PORT_").skip(1);
    name.contains("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || after_port.any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
        || (name.ends_with("_PORT") && value.contains("://"))
}

/// Returns the variables that a shell script assigns, without RabbitMQ's prefix.
fn assignments(script: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut lines = script.lines().map(str::trim);
    while let Some(line) = lines.next() {
        let line = line.strip_prefix("export ").unwrap_or(line).trim_start();
        let Some((name, value)) = line.split_once('=') else { continue };
        if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            continue;
        }
        let mut value = value.split_once(" #").map_or(value, |(before, _)| before).to_owned();
        let has_open_quote = |text: &str| text.matches(['"', '\'']).count() % 2 == 1;
        let mut is_open = has_open_quote(&value);
        while (is_open || value.ends_with('\\'))
            && let Some(next) = lines.next()
        {
            is_open ^= has_open_quote(next);
            value.extend([" ", next]);
        }
        let value = value.trim().trim_matches(['"', '\'']).to_owned();
        found.push((name.strip_prefix(PREFIX).unwrap_or(name).to_owned(), value));
    }
    found
}
