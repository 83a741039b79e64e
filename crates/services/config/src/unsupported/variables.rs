//! Finds restrictions in environment variables that leveret does not read: those of RabbitMQ's
//! images and misspelt ones of its own. Also covers the parts of `rabbitmq-env.conf` and of the
//! Erlang runtime's flags that cannot be applied.

use super::{IsRedundant, NEVER, Unsupported, replaces_guest};
use crate::environment::{Environment, PREFIX};
use crate::spelling::distance;
use std::path::Path;

/// The words that mark one of leveret's variables as a matter of access.
const ACCESS_WORDS: [&str; 9] =
    ["AUTH", "AUTHENTICATION", "LDAP", "LOOPBACK", "OAUTH2", "PROXIES", "PROXY", "SSL", "TLS"];

/// The greatest edit distance at which an unknown variable counts as a misspelt known one.
const TYPO_DISTANCE_MAX: usize = 2;

/// Examines RabbitMQ's variables after all others have been read.
pub(super) fn scan(found: &mut Unsupported, environment: &Environment) {
    for (name, value) in environment.unread() {
        if let Some(is_redundant) = unread_restriction(name, value) {
            found.add(&format!("{PREFIX}{name}"), "environment", is_redundant);
        }
    }
    if let Some(pattern) = environment.get("CONFIG_FILES") {
        let directory = Path::new(pattern).parent().map(Path::to_string_lossy).unwrap_or_default();
        if pattern.contains(['[', '{']) || directory.contains(['*', '?']) {
            let origin = "environment; only * and ? in the file name are expanded";
            found.add("RABBITMQ_CONFIG_FILES", origin, NEVER);
        }
    }
    for place in environment.unread_scripts() {
        found.add("source", &format!("{place}; the included script is not read"), NEVER);
    }
    for argument in environment.arguments() {
        let origin = format!("{PREFIX}{}", argument.variable);
        match argument.flag.as_str() {
            "-args_file" => found.add("args_file", &origin, NEVER),
            "-proto_dist" if argument.words.iter().any(|protocol| protocol.contains("_tls")) => {
                found.add("proto_dist", &format!("{origin}; set cluster.tls"), |config| {
                    config.cluster.listen.is_empty() || config.cluster.tls.certfile.is_some()
                });
            }
            _ => {}
        }
    }
}

/// Returns whether an unknown variable with leveret's prefix was probably meant to restrict access.
pub(super) fn is_misspelt_restriction(name: &str, value: &str, nearest: Option<&str>) -> bool {
    let is_about_access = |name: &str| name.split('_').any(|word| ACCESS_WORDS.contains(&word));
    let meant = nearest.filter(|known| distance(name, known) <= TYPO_DISTANCE_MAX);
    !is_service_link(name, value) && (is_about_access(name) || meant.is_some_and(is_about_access))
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
        _ if starts(&["LDAP_"]) => {
            let uses_ldap: IsRedundant =
                |config| config.auth.backends.iter().any(|entry| entry.contains("ldap"));
            (!is_off && !name.contains("_PORT"), uses_ldap)
        }
        _ if starts(&["MANAGEMENT_SSL_", "SSL_"]) => (!is_off && !name.contains("_PORT"), NEVER),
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
