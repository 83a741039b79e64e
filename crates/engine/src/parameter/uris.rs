//! The broker URIs in shovel and upstream parameters: their credentials, and the local vhosts that
//! they name.

use super::ParameterValue;
use super::links::{SHOVEL, UPSTREAM};
use super::owner;
use percent_encoding::percent_decode_str;

/// Returns a value for events and error texts: without its owner, and without the credentials and
/// query of any URI. A malformed URI may lose more than that.
#[must_use]
pub fn redacted(value: &ParameterValue) -> ParameterValue {
    let mut value = owner::without(value);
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
    let rest = uri.split_once("://")?.1.split(['?', '#']).next()?;
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let is_local = authority.is_empty() || authority.ends_with('@');
    let named = percent_decode_str(path).decode_utf8_lossy();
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

fn without_credentials(uri: &str) -> String {
    let is_scheme = |scheme: &str| scheme.chars().all(|letter| letter.is_ascii_alphanumeric());
    let start = uri.find("://").filter(|at| is_scheme(&uri[..*at])).map_or(0, |at| at + 3);
    let (scheme, rest) = uri.split_at(start);
    // An `@` after a `?` may be in the user's password or in that of a key file.
    let (before_query, query) = rest.split_once('?').unwrap_or((rest, ""));
    let address = before_query.rsplit('@').next().filter(|_| !query.contains('@'));
    format!("{scheme}{}", address.unwrap_or("***"))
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
            ("amqp://me:se/cr@et@there", "amqp://there"),
            ("amqps://there?password=secret", "amqps://there"),
            ("amqps://there?password=se@cret", "amqps://***"),
            ("amqp://me:se?cret@there", "amqp://***"),
            ("me:secret@there", "there"),
            ("me:se://cret@there", "there"),
        ] {
            let list = |uri: &str| object("src-uri", ParameterValue::List(vec![uri.into()]));
            assert_eq!(redacted(&list(uri)), list(expected));
        }
        let name = object("src-queue", "a@b?".into());
        assert_eq!(redacted(&name), name);
    }

    #[test]
    fn only_uris_without_a_host_are_local() {
        let uris = ["amqp://", "amqp:///a%2Fb?x=/", "amqp://me:pw@/c", "amqp://me:pw@there/d"];
        let uris = ParameterValue::List(uris.map(Into::into).into());
        assert_eq!(local_vhosts(SHOVEL, "v", &object("dest-uri", uris.clone())), ["/", "a/b", "c"]);
        assert_eq!(local_vhosts(UPSTREAM, "v", &object("uri", uris)), ["v", "a/b", "c"]);
    }
}
