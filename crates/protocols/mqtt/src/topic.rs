//! Topic names and filters, and the routing keys, binding keys and queue names that they map to.
//!
//! A key is the topic with dots for slashes, as in RabbitMQ. That loses the levels of a topic that
//! contains dots, so such a topic has a second key with dots and slashes swapped, which reaches
//! only MQTT subscribers. Bindings may thus match too much, and deliveries are matched again.

pub(crate) mod tree;

use std::sync::Arc;

use leveret_model::limits::NAME_BYTES_MAX;
use leveret_model::names::MQTT_QUEUE_PREFIX;
use smallvec::SmallVec;

use crate::fault::Fault;
use crate::limits::TOPIC_SEPARATORS_MAX;

const SHARE: &str = "$share";
const SESSION_SUFFIX: &str = "qos1";

/// The longest client id whose queue has a valid name.
pub(crate) const CLIENT_ID_BYTES_MAX: usize =
    NAME_BYTES_MAX - MQTT_QUEUE_PREFIX.len() - SESSION_SUFFIX.len();

/// Validates a topic name. Hot path.
#[inline]
pub(crate) fn check_name(topic: &str) -> Result<&str, Fault> {
    if topic.bytes().fold(topic.is_empty(), |any, byte| any | matches!(byte, b'+' | b'#')) {
        return Err(Fault::protocol("a topic name is empty or contains a wildcard"));
    }
    check_depth(topic)
}

/// Validates a topic filter, which may be that of a shared subscription.
pub(crate) fn check_filter(filter: &str) -> Result<&str, Fault> {
    let mut own = filter;
    if filter.split('/').next() == Some(SHARE) {
        let group = filter.split('/').nth(1).unwrap_or_default();
        let is_named = !group.is_empty() && !group.contains(['+', '#']);
        own = if is_named { shared_filter(filter).unwrap_or_default() } else { Default::default() };
    }
    let is_level = |level: &str| level == "+" || !level.contains(['+', '#']);
    let (before, last) = own.rsplit_once('/').unwrap_or(("", own));
    if own.is_empty() || !before.split('/').all(is_level) || !(last == "#" || is_level(last)) {
        return Err(Fault::malformed("invalid topic filter"));
    }
    check_depth(filter)
}

#[inline]
fn check_depth(topic: &str) -> Result<&str, Fault> {
    if topic.len() > TOPIC_SEPARATORS_MAX && topic.matches('/').count() > TOPIC_SEPARATORS_MAX {
        return Err(Fault::malformed("a topic has too many levels"));
    }
    Ok(topic)
}

/// Returns the filter within `$share/GROUP/FILTER`, or `None` for an ordinary filter.
pub(crate) fn shared_filter(filter: &str) -> Option<&str> {
    Some(filter.strip_prefix(SHARE)?.strip_prefix('/')?.split_once('/')?.1)
}

/// Returns whether a filter matches a topic name. Hot path.
// spec: 4.7
#[inline]
pub(crate) fn matches(filter: &[u8], topic: &[u8]) -> bool {
    !hides(filter, topic) && matches_levels(filter, topic)
}

/// Like [`matches`], without the exception for `$`, which the exchange does not know.
#[inline]
pub(crate) fn matches_levels(filter: &[u8], topic: &[u8]) -> bool {
    let is_separator = |byte: &u8| *byte == b'/';
    filter == topic || match_levels(filter.split(is_separator), topic.split(is_separator), b"+")
}

/// Returns whether a filter matches the routing key of a message from another protocol.
pub(crate) fn matches_key(filter: &[u8], key: &[u8]) -> bool {
    let words = filter.split(|byte| matches!(byte, b'/' | b'.'));
    !hides(filter, key) && match_levels(words, key.split(|byte| *byte == b'.'), b"*")
}

/// Returns the binding keys of a filter, written as filters. They match the topics that the
/// exchange routes by those keys, which the filter itself need not match.
pub(crate) fn binding_filters(filter: &Arc<str>) -> SmallVec<[Arc<str>; 2]> {
    if is_plain(filter) {
        return SmallVec::from_iter([Arc::clone(filter)]);
    }
    let as_filter = |key: Arc<[u8]>| {
        let swapped: Vec<_> = swap_separators(&key).collect();
        let text = String::from_utf8_lossy(&swapped);
        let levels = text.split('/').map(|level| if level == "*" { "+" } else { level });
        levels.collect::<Vec<_>>().join("/").into()
    };
    binding_keys(filter).into_iter().map(as_filter).collect()
}

/// Writes a key as a topic with one level for each word, and the reverse.
#[inline]
pub(crate) fn swap_separators(key: &[u8]) -> impl Iterator<Item = u8> {
    key.iter().map(|byte| match byte {
        b'.' => b'/',
        b'/' => b'.',
        other => *other,
    })
}

/// Returns whether a filter's binding key determines it.
pub(crate) fn is_plain(filter: &str) -> bool {
    filter.len() <= NAME_BYTES_MAX && !filter.contains(['.', '*'])
}

/// A leading wildcard does not match a topic that begins with `$`.
fn hides(filter: &[u8], topic: &[u8]) -> bool {
    matches!((filter, topic), ([b'+' | b'#', ..], [b'$', ..]))
}

/// `any` matches one level, as `+` does.
#[inline]
fn match_levels<'a>(
    filter: impl Iterator<Item = &'a [u8]>,
    mut topic: impl Iterator<Item = &'a [u8]>,
    any: &[u8],
) -> bool {
    for wanted in filter {
        if wanted == b"#" {
            return true;
        }
        if !topic.next().is_some_and(|level| wanted == level || wanted == b"+" || wanted == any) {
            return false;
        }
    }
    topic.next().is_none()
}

/// Returns the text with which all topics that match a filter begin.
pub(crate) fn literal_prefix(filter: &str) -> &str {
    let Some((before, _)) = filter.split_once(['+', '#']) else { return filter };
    before.strip_suffix('/').unwrap_or(before)
}

/// Returns the bytes of the key of a topic or filter.
#[inline]
pub(crate) fn key(topic: &[u8]) -> impl Iterator<Item = u8> {
    topic.iter().map(|byte| match byte {
        b'/' => b'.',
        b'+' => b'*',
        other => *other,
    })
}

/// Returns the bytes of the key that has one word for each level.
pub(crate) fn level_key(topic: &[u8]) -> impl Iterator<Item = u8> {
    topic.iter().zip(key(topic)).map(|(byte, mapped)| if *byte == b'.' { b'/' } else { mapped })
}

/// Returns the binding keys of a filter.
pub(crate) fn binding_keys(filter: &str) -> SmallVec<[Arc<[u8]>; 2]> {
    let mut keys = SmallVec::new();
    keys.push(shorten(key(filter.as_bytes()).collect()));
    if filter.contains('.') && filter.contains('+') {
        keys.push(shorten(level_key(filter.as_bytes()).collect()));
    }
    keys.dedup();
    keys
}

/// Returns the keys for which a subscription to a filter needs the topic permission to read.
pub(crate) fn read_permission_keys(filter: &str) -> Vec<Vec<u8>> {
    let mut keys: Vec<Vec<u8>> = vec![key(filter.as_bytes()).collect()];
    // The binding of a long filter is wider than the filter.
    keys.extend(binding_keys(filter).first().map(|bound| bound.to_vec()));
    keys.dedup();
    keys
}

/// Replaces the words of a binding key that exceed AMQP's limit with `#`.
fn shorten(mut key: Vec<u8>) -> Arc<[u8]> {
    if key.len() > NAME_BYTES_MAX {
        let last_dot = key[..NAME_BYTES_MAX - 1].iter().rposition(|byte| *byte == b'.');
        key.truncate(last_dot.map_or(0, |at| at + 1));
        key.push(b'#');
    }
    key.into()
}

/// Returns the filter of a binding that RabbitMQ or an operator has created.
pub(crate) fn filter_of_key(key: &[u8]) -> String {
    let key = String::from_utf8_lossy(key);
    key.split('.').map(|word| if word == "*" { "+" } else { word }).collect::<Vec<_>>().join("/")
}

/// Returns the name of a session's queue.
// rabbitmq: the queue of QoS 1 subscriptions
pub(crate) fn session_queue(client_id: &str) -> Arc<str> {
    format!("{MQTT_QUEUE_PREFIX}{client_id}{SESSION_SUFFIX}").into()
}

/// Returns the name of the queue of `$share/GROUP/FILTER`. No session's queue has its suffix.
pub(crate) fn shared_queue(filter: &str) -> Arc<str> {
    format!("{MQTT_QUEUE_PREFIX}{filter}-shared").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_match_levels_and_keys_match_words() {
        for (filter, topic, is_match) in [
            ("a/#", "a", true),
            ("a/+", "a/", true),
            ("a/+", "a", false),
            ("a/+", "a/1.2", true),
            ("a/*", "a/b", false),
            ("a.b", "a/b", false),
            ("#", "$SYS/x", false),
            ("$SYS/#", "$SYS/x", true),
        ] {
            assert_eq!(matches(filter.as_bytes(), topic.as_bytes()), is_match, "{filter} {topic}");
        }
        assert!(matches_key(b"v1.0/+", b"v1.0.a") && !matches_key(b"a/+", b"a.1.2"));
    }

    #[test]
    fn misplaced_wildcards_and_incomplete_shares_are_refused() {
        for filter in ["", "a/#/b", "a+", "a#", "$share", "$share/g", "$share/g/", "$share/+/a"] {
            assert!(check_filter(filter).is_err(), "{filter}");
        }
        for filter in ["#", "/", "+/+/#", "$shared", "$share/g/#"] {
            assert!(check_filter(filter).is_ok(), "{filter}");
        }
        let depths = [TOPIC_SEPARATORS_MAX, TOPIC_SEPARATORS_MAX + 1];
        assert_eq!(depths.map(|n| check_name(&"/".repeat(n)).is_ok()), [true, false]);
    }

    #[test]
    fn dotted_filter_has_a_second_key_and_a_long_one_is_cut() {
        let keys = |filter: &str| Vec::from_iter(binding_keys(filter).iter().map(|it| it.to_vec()));
        assert_eq!(keys("a/+/#"), [b"a.*.#"]);
        assert_eq!(keys("v1.0/+"), [b"v1.0.*", b"v1/0.*"]);
        assert_eq!(keys(&format!("a/{}", "x".repeat(300))), [b"a.#"]);
    }
}
