//! The permissions of a bearer token, as scopes of RabbitMQ's OAuth 2 plugin: `read:VHOST/NAME`,
//! `write:VHOST/NAME/KEY`, `configure:VHOST/NAME` and `tag:TAG`. `*` is a wildcard, `{vhost}`
//! stands for the name of the vhost, and the other parts may be percent-encoded.
// rabbitmq: rabbit_oauth2_scope

use super::{Decisions, WallClockOffset};
use crate::error::Permission;
use crate::time::Timestamp;
use percent_encoding::percent_decode_str;
use std::sync::Arc;

/// The permissions of a token login. They replace the stored permissions of the user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    scopes: Vec<Scope>,
    /// The original scopes, from which another node can rebuild the grant.
    text: String,
    /// The expiry time. `None` never expires.
    pub expires_at: Option<Timestamp>,
    /// Set if `expires_at` is a time of the wall clock instead of the process clock.
    wall_clock: Option<WallClockOffset>,
    /// The external backend that decides instead of the scopes.
    decisions: Option<Arc<Decisions>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Scope {
    permission: Permission,
    vhost: Glob,
    name: Glob,
    /// The allowed routing keys on a topic exchange. `None` allows no key.
    key: Option<Glob>,
}

impl Grant {
    /// Parses scopes into a grant and user tags. Unrecognised scopes are ignored.
    pub fn from_scopes<'a>(
        scopes: impl IntoIterator<Item = &'a str>,
        expires_at: Option<Timestamp>,
    ) -> (Self, Vec<Arc<str>>) {
        let mut grant = Self { expires_at, ..Self::default() };
        let mut tags = Vec::new();
        for scope in scopes {
            grant.text.push_str(scope);
            grant.text.push(' ');
            match scope.split_once(':') {
                Some(("tag", tag)) => tags.push(Arc::from(tag)),
                Some((permission, rest)) => grant.scopes.extend(Scope::parse(permission, rest)),
                None => {}
            }
        }
        (grant, tags)
    }

    /// Makes `expires_at` a time of the wall clock, so that it follows corrections of that clock.
    #[must_use]
    pub fn on_wall_clock(self, offset: WallClockOffset) -> Self {
        Self { wall_clock: Some(offset), ..self }
    }

    /// Returns the expiry time on the process clock.
    #[must_use]
    pub fn deadline(&self) -> Option<Timestamp> {
        let lead_ms = self.wall_clock.as_ref().map_or(0, WallClockOffset::ms);
        Some(Timestamp(self.expires_at?.0.saturating_sub_signed(lead_ms)))
    }

    /// Returns whether one part of a scope, with its wildcards and escapes, matches `text`.
    #[must_use]
    pub fn pattern_matches(pattern: &str, text: &str) -> bool {
        Glob::parse(pattern).matches(text, "")
    }

    /// Returns all scopes, including tag scopes, separated by spaces. [`Grant::from_scopes`]
    /// rebuilds the grant from them.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether any scope matches the vhost, which grants access to it.
    #[must_use]
    pub fn allows_vhost(&self, vhost: &str) -> bool {
        self.scopes.iter().any(|scope| scope.vhost.matches(vhost, vhost))
    }

    /// Returns whether the grant has this permission on a queue or exchange.
    #[must_use]
    pub fn allows(&self, permission: Permission, vhost: &str, name: &str) -> bool {
        self.matching_scopes(permission, vhost, name).next().is_some()
    }

    /// Returns whether the grant has this permission for a routing key of a topic exchange. This
    /// needs a scope with a key pattern.
    // rabbitmq: seen with 4.3
    #[must_use]
    pub fn allows_key(&self, permission: Permission, vhost: &str, name: &str, key: &str) -> bool {
        self.matching_scopes(permission, vhost, name)
            .any(|scope| scope.key.as_ref().is_some_and(|pattern| pattern.matches(key, vhost)))
    }

    pub(super) fn delegated(decisions: Decisions) -> Self {
        Self { decisions: Some(Arc::new(decisions)), ..Self::default() }
    }

    pub(super) fn decisions(&self) -> Option<&Arc<Decisions>> {
        self.decisions.as_ref()
    }

    fn matching_scopes<'a>(
        &'a self,
        permission: Permission,
        vhost: &'a str,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Scope> {
        self.scopes.iter().filter(move |scope| {
            scope.permission == permission
                && scope.vhost.matches(vhost, vhost)
                && scope.name.matches(name, vhost)
        })
    }
}

impl Scope {
    fn parse(permission: &str, rest: &str) -> Option<Self> {
        let permission = match permission {
            "configure" => Permission::Configure,
            "read" => Permission::Read,
            "write" => Permission::Write,
            _ => return None,
        };
        let mut parts = rest.splitn(3, '/');
        let vhost = parts.next()?;
        let name = parts.next()?;
        let key = parts.next().map(Glob::parse);
        Some(Self { permission, vhost: Glob::parse(vhost), name: Glob::parse(name), key })
    }
}

/// A pattern with `*` wildcards, stored as the parts between them.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Glob(Vec<Literal>);

impl Glob {
    fn parse(pattern: &str) -> Self {
        Self(pattern.split('*').map(Literal::parse).collect())
    }

    fn matches(&self, text: &str, vhost: &str) -> bool {
        let Some((first, rest)) = self.0.split_first() else { return false };
        let Some(mut text) = first.strip_from(text.as_bytes(), vhost) else { return false };
        let Some((last, middle)) = rest.split_last() else { return text.is_empty() };
        for part in middle {
            let after = (0..=text.len()).find_map(|at| part.strip_from(&text[at..], vhost));
            let Some(after) = after else { return false };
            text = after;
        }
        let start = text.len().checked_sub(last.len(vhost));
        start.is_some_and(|at| last.strip_from(&text[at..], vhost).is_some())
    }
}

/// Text without wildcards, stored as the percent-decoded pieces between each `{vhost}`. The name of
/// the vhost is compared as it is, so a `*` in it is no wildcard.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Literal(Vec<Vec<u8>>);

impl Literal {
    fn parse(text: &str) -> Self {
        Self(text.split("{vhost}").map(|piece| percent_decode_str(piece).collect()).collect())
    }

    fn len(&self, vhost: &str) -> usize {
        self.0.iter().map(|piece| piece.len() + vhost.len()).sum::<usize>() - vhost.len()
    }

    /// Returns the rest of `text` if it starts with this literal.
    fn strip_from<'a>(&self, text: &'a [u8], vhost: &str) -> Option<&'a [u8]> {
        let (first, rest) = self.0.split_first()?;
        rest.iter().try_fold(text.strip_prefix(&**first)?, |text, piece| {
            text.strip_prefix(vhost.as_bytes())?.strip_prefix(&**piece)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(scopes: &[&str]) -> Grant {
        Grant::from_scopes(scopes.iter().copied(), None).0
    }

    #[test]
    fn scope_grants_one_permission_on_matching_resources() {
        let grant =
            grant(&["read:%2F/orders-*", "write:*/exchange/user.*.created", "configure:v/*"]);
        for (permission, vhost, name, allowed) in [
            (Permission::Read, "/", "orders-1", true),
            (Permission::Read, "/", "orders", false),
            (Permission::Read, "v", "orders-1", false),
            (Permission::Write, "/", "orders-1", false),
            (Permission::Write, "any", "exchange", true),
            (Permission::Configure, "v", "", true),
            (Permission::Configure, "vv", "q", false),
        ] {
            assert_eq!(
                grant.allows(permission, vhost, name),
                allowed,
                "{permission} {vhost} {name}"
            );
        }
        assert!(grant.allows_vhost("anything"), "by the second scope");
    }

    #[test]
    fn topic_keys_require_a_scope_with_a_key_pattern() {
        let grant = grant(&["write:*/x/user.*.created", "write:*/y"]);
        let writes = |name, key| grant.allows_key(Permission::Write, "/", name, key);
        assert!(writes("x", "user.5.created") && !writes("x", "user.5.gone"));
        assert!(!writes("y", "anything"));
        assert!(!writes("z", "user.5.created"));
    }

    #[test]
    fn tag_scopes_become_tags_and_unknown_scopes_are_ignored() {
        let scopes =
            ["tag:administrator", "openid", "read:novhost", "delete:a/b", "tag:monitoring"];
        let (grant, tags) = Grant::from_scopes(scopes, Some(Timestamp(5)));
        assert_eq!(tags, ["administrator".into(), "monitoring".into()]);
        assert!(!grant.allows_vhost("/"));
        assert_eq!(grant.expires_at, Some(Timestamp(5)));
        assert_eq!(
            Grant::from_scopes(grant.text().split_whitespace(), grant.expires_at),
            (grant, tags)
        );
    }

    #[test]
    fn glob_wildcards_match_in_order() {
        for (pattern, text, matches) in [
            ("*", "", true),
            ("a*b*c", "a-b-c", true),
            ("a*b*c", "abc", true),
            ("a*b*c", "acb", false),
            ("a*a", "a", false),
            ("%2a", "*", true),
            ("%2a", "a", false),
            ("%zz", "%zz", true),
            ("", "", true),
        ] {
            assert_eq!(Grant::pattern_matches(pattern, text), matches, "{pattern} {text}");
        }
    }

    #[test]
    fn vhost_variable_is_the_literal_name_of_the_vhost() {
        let grant = grant(&["write:*/x-{vhost}/*.{vhost}.*-{vhost}", "read:*/%7Bvhost%7D"]);
        let writes = |vhost, name, key| grant.allows_key(Permission::Write, vhost, name, key);
        assert!(writes("v", "x-v", "a.v.b-v") && writes("*", "x-*", ".*.-*"));
        assert!(!writes("v", "x-w", "a.v.b-v") && !writes("v", "x-v", "a.v.b-w"));
        assert!(!writes("*", "x-v", ".*.-*"));
        assert!(!grant.allows(Permission::Read, "v", "v"), "escaped braces are no variable");
    }

    #[test]
    fn deadline_follows_corrections_of_the_wall_clock() {
        let offset = WallClockOffset::default();
        let grant = Grant::from_scopes([], Some(Timestamp(900))).0.on_wall_clock(offset.clone());
        for (lead_ms, deadline) in [(0, 900), (600, 300), (-100, 1000), (1000, 0)] {
            offset.set_ms(lead_ms);
            assert_eq!(grant.deadline(), Some(Timestamp(deadline)));
        }
    }
}
