//! The policy keys that select federation upstreams.
// rabbitmq: rabbit_federation_parameters, validate_policy

use crate::auth::Pattern;
use crate::error::BrokerError;
use crate::parameter::ParameterValue;
use std::sync::Arc;

/// The key that selects one upstream by name.
pub const UPSTREAM: &str = "federation-upstream";

/// The key that selects the upstreams whose names match a regular expression.
pub const UPSTREAM_PATTERN: &str = "federation-upstream-pattern";

/// The key that selects an upstream set, or `all`.
pub const UPSTREAM_SET: &str = "federation-upstream-set";

/// All keys that select upstreams.
pub const KEYS: [&str; 3] = [UPSTREAM, UPSTREAM_PATTERN, UPSTREAM_SET];

/// Rejects a definition with more than one of the keys, or with a malformed pattern. Release 0.1.0
/// stored both, so Raft apply must not call this.
pub(crate) fn check(definition: &[(Arc<str>, ParameterValue)]) -> Result<(), BrokerError> {
    let mut given = definition.iter().filter(|(key, _)| KEYS.contains(&&**key));
    let text = match (given.next(), given.next()) {
        (Some(_), Some(_)) => {
            format!("cannot specify {UPSTREAM}, {UPSTREAM_SET} or {UPSTREAM_PATTERN} together")
        }
        (Some((key, ParameterValue::String(source))), None) if &**key == UPSTREAM_PATTERN => {
            match Pattern::new(source) {
                Err(BrokerError::InvalidPattern { reason, at, .. }) => format!(
                    "could not compile pattern {source} to a regular expression. \
                     Error: {{\"{reason}\",{at}}}"
                ),
                other => return other.map(drop),
            }
        }
        _ => return Ok(()),
    };
    Err(BrokerError::Validation(text.into()))
}
