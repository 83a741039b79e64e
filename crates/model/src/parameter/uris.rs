//! The broker URIs in shovel and upstream parameters: their credentials, and the local vhosts that
//! they name.

use super::ParameterValue;
use super::links::{SHOVEL, UPSTREAM};
use percent_encoding::percent_decode_str;
use std::net::Ipv6Addr;

pub use crate::renamed::uris::*;

/// Returns a value for events and error texts, without the credentials and query of any URI. A
/// malformed URI may lose more than that.
#[doc(hidden)]
#[must_use]
pub fn without_secrets(value: &ParameterValue) -> ParameterValue {
    let mut value = value.clone();
    redact(&mut value, false);
    value
}

/// Returns the vhosts that the URIs without a host name in a parameter of `vhost` lead to.
// rabbitmq: amqp_uri, direct connections
#[must_use]
pub fn local_vhosts(component: &str, vhost: &str, value: &ParameterValue) -> Vec<String> {
    let (keys, default): (&[&str], _) = match component {
        SHOVEL => (&["src-uri", "dest-uri"], "/"),
        UPSTREAM => (&["uri"], vhost),
        _ => return Vec::new(),
    };
    let values = keys.iter().filter_map(|key| value.get(key));
    let uris =
        values.flat_map(|value| value.as_list().unwrap_or_else(|| std::slice::from_ref(value)));
    uris.filter_map(|uri| local_vhost(uri.as_str()?, default)).collect()
}

fn local_vhost(uri: &str, default: &str) -> Option<String> {
    let (authority, path, query) = split(uri.split_once("://")?.1);
    if path_may_have_password(path, query) {
        return None;
    }
    let is_local = authority.is_empty() || authority.ends_with('@');
    let named = percent_decode_str(path.strip_prefix('/').unwrap_or(path)).decode_utf8_lossy();
    is_local.then(|| if named.is_empty() { default.to_owned() } else { named.into_owned() })
}

/// `is_uri` says that the key announces a URI, whatever the text looks like.
fn redact(value: &mut ParameterValue, is_uri: bool) {
    match value {
        ParameterValue::String(text) if is_uri || text.contains("://") => {
            *text = without_credentials(text).into();
        }
        ParameterValue::List(values) => values.iter_mut().for_each(|value| redact(value, is_uri)),
        ParameterValue::Object(fields) => {
            for (key, value) in fields {
                redact(value, is_uri || key.ends_with("uri") || key.ends_with("uris"));
            }
        }
        _ => {}
    }
}

/// Returns a URI without its credentials and query. Of a URI whose password may be in the place of
/// the host, the port or the vhost, only the scheme remains.
#[must_use]
pub fn without_credentials(uri: &str) -> String {
    let is_scheme = |scheme: &str| scheme.chars().all(|letter| letter.is_ascii_alphanumeric());
    let start = uri.find("://").filter(|at| is_scheme(&uri[..*at])).map_or(0, |at| at + 3);
    let (scheme, rest) = uri.split_at(start);
    let (authority, path, query) = split(rest);
    let address = authority.rsplit('@').next().unwrap_or_default();
    // An `@` after the authority may end a password that has an unencoded `/`, `?` or `#`.
    let has_stray_at = query.contains('@') || (!authority.is_empty() && path.contains('@'));
    if has_stray_at || !is_address(address) || path_may_have_password(path, query) {
        return format!("{scheme}***");
    }
    format!("{scheme}{address}{path}")
}

/// Returns whether a path looks like a misplaced login, query or second URI. Links refuse such a
/// path, because brokers quote the name of an unknown vhost in errors and logs.
#[must_use]
pub fn path_may_have_password(path: &str, query: &str) -> bool {
    let continues = path.contains('@') || query.contains('@') || path.matches('/').count() > 1;
    (path.contains(':') && continues) || has_password_parameter(path)
}

/// Returns whether a part of a URI has swallowed the query parameter `password`.
#[must_use]
pub fn has_password_parameter(part: &str) -> bool {
    percent_decode_str(part).decode_utf8_lossy().to_ascii_lowercase().contains("password=")
}

/// Returns whether a text has the form `HOST` or `HOST:PORT`. The host may be empty.
#[must_use]
pub fn is_address(text: &str) -> bool {
    let (host, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, port)) if host.parse::<Ipv6Addr>().is_ok() => ("", port),
        _ => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let is_plain = |letter: char| letter.is_alphanumeric() || "-._~".contains(letter);
    let is_port = |port: &str| port.parse::<u16>().is_ok();
    percent_decode_str(host).decode_utf8_lossy().chars().all(is_plain)
        && (port.is_empty() || port.strip_prefix(':').is_some_and(is_port))
}

/// Splits the text after the scheme into the authority, the path, and the query with the fragment.
fn split(rest: &str) -> (&str, &str, &str) {
    let (rest, query) = rest.split_once(['?', '#']).unwrap_or((rest, ""));
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    (authority, path, query)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(key: &str, value: ParameterValue) -> ParameterValue {
        ParameterValue::Object(vec![(key.into(), value)])
    }

    #[test]
    fn credentials_and_queries_are_removed() {
        for (uri, expected) in [
            ("amqp://", "amqp://"),
            ("amqp://me:secret@there:1/v", "amqp://there:1/v"),
            ("amqp://me:se/cr@et@there", "amqp://***"),
            ("amqp://me:secret@[::1]:1/a:b", "amqp://[::1]:1/a:b"),
            ("amqp:///a@b#secret", "amqp:///a@b"),
            ("amqp://me:secret", "amqp://***"),
            ("amqp://me:123456/v", "amqp://***"),
            ("amqp://me%3Asecret%40there", "amqp://***"),
            ("amqp:///me:secret@there", "amqp://***"),
            ("amqp://there&password=secret", "amqp://***"),
            ("amqp://there/v&password=secret", "amqp://***"),
            ("amqp://there/v%3FPassword%3Dsecret", "amqp://***"),
            ("amqp://there/v amqp://me:secret", "amqp://***"),
            ("amqp:me:secret", "***"),
            ("amqps://there?password=secret", "amqps://there"),
            ("amqps://there?password=se@cret", "amqps://***"),
            ("amqp://me:se?cret@there", "amqp://***"),
            ("me:secret@there", "there"),
            ("me:se://cret@there", "***"),
        ] {
            let list = |uri: &str| object("src-uri", ParameterValue::List(vec![uri.into()]));
            assert_eq!(without_secrets(&list(uri)), list(expected));
        }
        let name = object("src-queue", "a@b?".into());
        assert_eq!(without_secrets(&name), name);
    }

    #[test]
    fn only_uris_without_a_host_are_local() {
        let uris = ["amqp://", "amqp:///a%2Fb?x=/", "amqp://me:pw@/c", "amqp://me:pw@there/d"];
        let uris = ParameterValue::List(uris.map(Into::into).into());
        assert_eq!(local_vhosts(SHOVEL, "v", &object("dest-uri", uris.clone())), ["/", "a/b", "c"]);
        assert_eq!(local_vhosts(UPSTREAM, "v", &object("uri", uris)), ["v", "a/b", "c"]);
        for uri in ["amqp:///me:secret@there", "amqp:///me:se?cret@there", "amqp:///&password=x"] {
            assert!(local_vhosts(UPSTREAM, "v", &object("uri", uri.into())).is_empty(), "{uri}");
        }
    }
}
