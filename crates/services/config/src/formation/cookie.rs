//! Finds the Erlang cookie, which serves as the cluster secret.

use super::{SECRET_MIN, Variables};
use crate::process::VOLUME;
use std::io::ErrorKind;
use std::path::Path;

const FILE_NAME: &str = ".erlang.cookie";

/// The home directory of RabbitMQ's account, for commands that run under another one.
const RABBITMQ_HOME: &str = "/var/lib/rabbitmq";

/// An Erlang cookie.
pub(super) struct Cookie {
    value: String,
    /// Whether a setting has it, and not a file that another Erlang program may have left.
    pub(super) is_explicit: bool,
}

impl Cookie {
    /// Returns the cluster secret. A cookie that is too short for one gets a prefix.
    pub(super) fn into_secret(self, warnings: &mut Vec<String>) -> String {
        if self.value.chars().count() >= SECRET_MIN {
            return self.value;
        }
        warnings.push(format!(
            "the Erlang cookie has fewer than {SECRET_MIN} characters and is easy to guess; it gives \
             full control of this broker through the cluster port, so use a longer one"
        ));
        format!("erlang-cookie:{}", self.value)
    }
}

/// Returns the cookie from the configuration, the environment or a file, in that order.
pub(super) fn find(
    configured: Option<String>,
    variables: Variables<'_>,
    warnings: &mut Vec<String>,
) -> Option<Cookie> {
    let variable =
        ["RABBITMQ_ERLANG_COOKIE", "RABBITMQ_ERL_COOKIE"].map(|name| variables.get(name));
    let mut settings = configured.as_deref().into_iter().chain(variable.into_iter().flatten());
    if let Some(value) = settings.find_map(clean) {
        return Some(Cookie { value, is_explicit: true });
    }
    let homes = [variables.get("HOME"), Some(variables.get(VOLUME).unwrap_or(RABBITMQ_HOME))];
    homes.into_iter().flatten().find_map(|home| {
        let path = Path::new(home).join(FILE_NAME);
        match std::fs::read(&path) {
            Ok(bytes) => clean(&leveret_text::decode_text(&bytes))
                .map(|value| Cookie { value, is_explicit: false }),
            Err(error) => {
                if error.kind() != ErrorKind::NotFound && path.exists() {
                    warnings.push(format!("cannot read {}: {error}", path.display()));
                }
                None
            }
        }
    })
}

/// Removes what an editor adds to a cookie.
fn clean(text: &str) -> Option<String> {
    Some(text.trim_start_matches('\u{feff}').trim().to_owned()).filter(|text| !text.is_empty())
}
