//! Collects a token's scopes from its claims, and resolves their aliases and variables.
//!
//! Users can often edit claims such as their name, so a claim's value is percent-encoded when it
//! replaces a variable. It can then add no wildcard, separator, variable or further scope.
// rabbitmq: rabbit_auth_backend_oauth2, rabbit_oauth2_rar

use super::audience::Audience;
use leveret_model::Timestamp;
use leveret_model::auth::{Grant, TokenError};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of distinct scopes that apply to this broker, as in RabbitMQ. A token with
/// more is refused, because permission checks scan them.
pub(super) const SCOPES_MAX: usize = 2048;

/// The maximum bytes of those scopes with their variables replaced. A token with more is refused.
pub(super) const SCOPE_BYTES_MAX: usize = 96 * 1024;

/// The scopes of Keycloak's requesting party tokens.
const PERMISSIONS_PATH: &str = "authorization.permissions.scopes";

const PERMISSIONS: [&str; 3] = ["configure", "read", "write"];

/// The tags that `authorization_details` can grant.
const DETAIL_TAGS: [&str; 4] = ["administrator", "management", "monitoring", "policymaker"];

/// The bytes that could split a scope in [`Grant::text`]. Non-ASCII bytes are always encoded.
const SEPARATORS: &AsciiSet = &CONTROLS.add(b' ');

/// Returns the permissions and tags that the claims grant.
pub(super) fn grant(
    audience: &Audience,
    claims: &Value,
    expires_at: Timestamp,
) -> Result<(Grant, Vec<Arc<str>>), TokenError> {
    let mut found: BTreeSet<String> = strings(&claims["scope"]).map(str::to_owned).collect();
    for path in audience.scope_claims.iter().map(String::as_str).chain([PERMISSIONS_PATH]) {
        collect(claims, path, &audience.id, &mut found);
    }
    let aliased = found.iter().filter_map(|scope| audience.scope_aliases.get(scope));
    let all = found.iter().map(String::as_str).chain(aliased.flat_map(|s| s.split_whitespace()));
    let mut scopes = Scopes { claims, resolved: BTreeSet::new(), bytes: 0 };
    for scope in all.filter_map(|scope| scope.strip_prefix(&*audience.scope_prefix)) {
        scopes.add(scope)?;
    }
    let details = claims["authorization_details"].as_array().into_iter().flatten();
    let wanted = &*audience.details_type;
    for detail in details.filter(|detail| !wanted.is_empty() && detail["type"] == wanted) {
        scopes.add_detail(detail, &audience.id)?;
    }
    Ok(Grant::from_scopes(scopes.resolved.iter().map(String::as_str), Some(expires_at)))
}

/// Returns the words of a string, or the strings of a list. Those are not split, because a role's
/// name may contain spaces.
pub(super) fn strings(value: &Value) -> impl Iterator<Item = &str> {
    let words = value.as_str().into_iter().flat_map(|text| text.split(' '));
    let items = value.as_array().into_iter().flatten().filter_map(Value::as_str);
    words.chain(items).filter(|text| !text.is_empty())
}

/// Adds the scopes at a dotted path, which passes through lists. A claim's name may itself contain
/// dots, as Auth0's do. The JSON parser's depth limit bounds the recursion.
fn collect(value: &Value, path: &str, audience: &str, found: &mut BTreeSet<String>) {
    for item in value.as_array().into_iter().flatten() {
        collect(item, path, audience, found);
    }
    for (name, member) in value.as_object().into_iter().flatten() {
        let Some(rest) = path.strip_prefix(name.as_str()) else { continue };
        if let Some(rest) = rest.strip_prefix('.') {
            collect(member, rest, audience, found);
        } else if rest.is_empty() {
            found.extend(strings(member).map(str::to_owned));
            // An object holds unprefixed scopes by audience.
            found.extend(strings(&member[audience]).map(|scope| format!("{audience}.{scope}")));
        }
    }
}

/// The scopes that apply to this broker, without their prefix.
struct Scopes<'a> {
    claims: &'a Value,
    resolved: BTreeSet<String>,
    bytes: usize,
}

impl Scopes<'_> {
    /// Adds a scope, unless it is neither a permission nor a tag.
    fn add(&mut self, scope: &str) -> Result<(), TokenError> {
        let resolved = match scope.split_once(':') {
            Some(("tag", tag)) if !tag.contains(char::is_whitespace) => Some(scope.to_owned()),
            Some((permission, _)) if PERMISSIONS.contains(&permission) => self.resolve(scope)?,
            _ => None,
        };
        if let Some(scope) = resolved.filter(|scope| !self.resolved.contains(scope)) {
            self.bytes += scope.len();
            self.resolved.insert(scope);
        }
        if self.resolved.len() > SCOPES_MAX || self.bytes > SCOPE_BYTES_MAX {
            return Err(TokenError::Malformed);
        }
        Ok(())
    }

    /// Replaces each `{CLAIM}`, and leaves `{vhost}` to the grant. Returns `None` if a claim is
    /// missing, empty or not a string, because the rest of the pattern could match too much.
    fn resolve(&self, scope: &str) -> Result<Option<String>, TokenError> {
        let mut resolved = String::new();
        let mut rest = scope;
        while let Some((before, after)) = rest.split_once('{') {
            let Some((name, after)) = after.split_once('}') else { return Ok(None) };
            resolved.extend(utf8_percent_encode(before, SEPARATORS));
            match self.claims[name].as_str() {
                _ if name == "vhost" => resolved.push_str("{vhost}"),
                None | Some("") => return Ok(None),
                Some(value) => resolved.extend(utf8_percent_encode(value, NON_ALPHANUMERIC)),
            }
            if resolved.len() > SCOPE_BYTES_MAX {
                return Err(TokenError::Malformed);
            }
            rest = after;
        }
        resolved.extend(utf8_percent_encode(rest, SEPARATORS));
        Ok(Some(resolved))
    }

    /// Adds the scopes of one entry of `authorization_details`.
    // spec: RFC 9396
    fn add_detail(&mut self, detail: &Value, audience: &str) -> Result<(), TokenError> {
        let items = |name: &str| match &detail[name] {
            Value::Array(list) => list.iter().filter_map(Value::as_str).collect(),
            single => BTreeSet::from_iter(single.as_str()),
        };
        let actions = items("actions");
        for resource in items("locations").iter().filter_map(|at| resource(at, audience)) {
            for permission in PERMISSIONS.iter().filter(|name| actions.contains(*name)) {
                self.add(&format!("{permission}:{resource}"))?;
            }
            for tag in DETAIL_TAGS.iter().filter(|name| actions.contains(*name)) {
                self.add(&format!("tag:{tag}"))?;
            }
        }
        Ok(())
    }
}

/// Converts a location such as `cluster:prod/vhost:v/queue:q` to `VHOST/NAME/KEY`. Returns `None`
/// if it is for another cluster, or names both a queue and a different exchange.
fn resource(location: &str, audience: &str) -> Option<String> {
    let part = |name| location.rsplit('/').find_map(|part| part.strip_prefix(name));
    let name = match (part("queue:"), part("exchange:")) {
        (Some(queue), Some(exchange)) if queue != exchange => return None,
        (queue, exchange) => queue.or(exchange),
    };
    let [vhost, name, key] = [part("vhost:"), name, part("routing-key:")].map(|p| p.unwrap_or("*"));
    Grant::pattern_matches(part("cluster:")?, audience).then(|| format!("{vhost}/{name}/{key}"))
}

#[cfg(test)]
mod tests;
