//! Errors that carry one of rabbitmqctl's exit codes, so that scripts can distinguish them.

use std::process::ExitCode;

/// Exit code for an invalid command line (`EX_USAGE` in sysexits.h).
pub const USAGE: u8 = 64;
/// The exit code after a second interrupt, as a shell reports an interrupted command.
pub(crate) const INTERRUPTED: u8 = 130;
/// `EX_DATAERR`: the object does not exist, or a value is wrong.
const BAD_DATA: u8 = 65;
/// `EX_NOUSER`: the user does not exist.
const NO_USER: u8 = 67;
/// `EX_UNAVAILABLE`: the broker is unreachable or does not support the operation.
const UNAVAILABLE: u8 = 69;
/// `EX_SOFTWARE`: the broker refused the request.
const REFUSED: u8 = 70;
/// `EX_TEMPFAIL`: the command did not finish in time.
const TIMED_OUT: u8 = 75;

/// An error with a specific exit code.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    code: u8,
    text: String,
}

impl Failure {
    pub(crate) fn usage(text: impl Into<String>) -> Self {
        Self { code: USAGE, text: text.into() }
    }

    pub(crate) fn bad_data(text: impl Into<String>) -> Self {
        Self { code: BAD_DATA, text: text.into() }
    }

    pub(crate) fn unavailable(text: impl Into<String>) -> Self {
        Self { code: UNAVAILABLE, text: text.into() }
    }

    pub(crate) fn refused(text: impl Into<String>) -> Self {
        Self { code: REFUSED, text: text.into() }
    }

    pub(crate) fn timed_out(text: impl Into<String>) -> Self {
        Self { code: TIMED_OUT, text: text.into() }
    }

    /// Gives the broker's refusal of a health check the exit code of a failed check.
    pub(crate) fn check_failed(mut error: anyhow::Error) -> anyhow::Error {
        if let Some(failure) = error.downcast_mut::<Self>().filter(|it| it.code == REFUSED) {
            failure.code = UNAVAILABLE;
        }
        error
    }

    /// Builds the error for a 404 response, naming the object in the request path.
    // rabbitmq: rabbitmqctl's error texts
    pub(crate) fn not_found(path: &str) -> Self {
        let path = path.split_once('?').map_or(path, |(path, _)| path);
        let decode = |part| percent_encoding::percent_decode_str(part).decode_utf8_lossy();
        let parts: Vec<_> = path.trim_start_matches("/api/").split('/').map(decode).collect();
        let parts: Vec<&str> = parts.iter().map(|part| &**part).collect();
        let (code, text) = match parts[..] {
            ["users" | "user-limits", user, ..] => {
                (NO_USER, format!("User \"{user}\" does not exist"))
            }
            ["nodes", node, ..] => (BAD_DATA, format!("Node {node} does not exist")),
            ["connections", name] => (BAD_DATA, format!("Connection {name} does not exist")),
            ["leveret", "queues", vhost, name, ..] => {
                (BAD_DATA, format!("there is no such queue: '{name}' in virtual host '{vhost}'"))
            }
            ["leveret", kind @ ("streams" | "super-streams"), vhost, name, ..] => {
                let kind = kind.trim_end_matches('s').replace('-', " ");
                (BAD_DATA, format!("there is no such {kind}: '{name}' in virtual host '{vhost}'"))
            }
            ["queues" | "exchanges" | "policies" | "operator-policies", vhost, name, ..] => {
                let kind = parts[0].trim_end_matches('s').replace("policie", "policy");
                let text = format!("there is no such {kind}: '{name}' in virtual host '{vhost}'");
                (BAD_DATA, text)
            }
            ["vhosts", vhost, ..] | ["leveret", "mqtt", vhost, ..] | [_, vhost] => {
                (BAD_DATA, format!("Virtual host '{vhost}' does not exist"))
            }
            _ => (BAD_DATA, format!("not found: {path}")),
        };
        Self { code, text }
    }

    /// Returns the exit code for an error: its own if it is a [`Failure`], otherwise 1.
    pub fn code_of(error: &anyhow::Error) -> ExitCode {
        error.downcast_ref::<Self>().map_or(ExitCode::FAILURE, |failure| failure.code.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_found_error_names_the_object() {
        for (path, code, text) in [
            ("/api/queues/%2Fnope", BAD_DATA, "Virtual host '/nope' does not exist"),
            ("/api/vhosts/a/permissions", BAD_DATA, "Virtual host 'a' does not exist"),
            ("/api/leveret/mqtt/a/clients?page=1", BAD_DATA, "Virtual host 'a' does not exist"),
            ("/api/user-limits/anna/max-channels", NO_USER, "User \"anna\" does not exist"),
            (
                "/api/queues/%2F/jobs?if-empty=false",
                BAD_DATA,
                "there is no such queue: 'jobs' in virtual host '/'",
            ),
            (
                "/api/operator-policies/a/b",
                BAD_DATA,
                "there is no such operator-policy: 'b' in virtual host 'a'",
            ),
        ] {
            let not_found = Failure::not_found(path);
            assert_eq!((not_found.code, &*not_found.text), (code, text));
        }
    }
}
