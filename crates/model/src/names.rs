//! Queue and exchange names: stripping, reserved prefixes and generated names.

use crate::error::{BrokerError, ResourceKind, ResourceName};
use crate::limits::NAME_BYTES_MAX;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use std::borrow::Cow;
use std::sync::Arc;

pub use crate::renamed::names::*;

/// The pseudo-queue of direct reply-to, and the prefix of reply addresses.
pub const REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// The name of the default exchange in permission checks and in the HTTP API.
pub const DEFAULT_EXCHANGE_ALIAS: &str = "amq.default";

/// The stream with a vhost's retained MQTT messages, sessions and wills.
#[doc(hidden)]
pub const MQTT_STORE: &str = "amq.mqtt.store";

/// The prefix of the queues of MQTT subscriptions.
#[doc(hidden)]
pub const MQTT_QUEUE_PREFIX: &str = "mqtt-subscription-";

/// The prefix of the backing queue of a delayed message exchange. The exchange name follows it.
pub(crate) const DELAYED_QUEUE_PREFIX: &str = "amq.delayed.";

/// The same for a recent history exchange.
pub(crate) const HISTORY_QUEUE_PREFIX: &str = "amq.history.";

/// The same for a topic, whose queue has its scheduled messages.
pub(crate) const SCHEDULE_QUEUE_PREFIX: &str = "amq.scheduled.";

const RESERVED_PREFIX: &str = "amq.";

/// Removes carriage returns and line feeds from a name that a client sent.
// rabbitmq: names are stripped, not refused
#[must_use]
pub fn strip(name: &str) -> Cow<'_, str> {
    if name.contains(['\r', '\n']) {
        Cow::Owned(name.chars().filter(|c| !matches!(c, '\r' | '\n')).collect())
    } else {
        Cow::Borrowed(name)
    }
}

/// Returns the delayed message exchange that this queue backs, if any.
pub(crate) fn delayed_exchange_of(queue: &str) -> Option<&str> {
    queue.strip_prefix(DELAYED_QUEUE_PREFIX)
}

/// Returns the recent history exchange that this queue backs, if any.
pub(crate) fn history_exchange_of(queue: &str) -> Option<&str> {
    queue.strip_prefix(HISTORY_QUEUE_PREFIX)
}

/// Returns the topic whose scheduled messages this queue holds, if any.
pub(crate) fn scheduling_topic_of(queue: &str) -> Option<&str> {
    queue.strip_prefix(SCHEDULE_QUEUE_PREFIX)
}

/// Returns the exchange of any type that this queue backs, if any.
pub(crate) fn backed_exchange_of(queue: &str) -> Option<&str> {
    delayed_exchange_of(queue)
        .or_else(|| history_exchange_of(queue))
        .or_else(|| scheduling_topic_of(queue))
}

/// Generates the name of a server-named queue: `amq.gen-` and 22 characters.
// rabbitmq: server-named queues
#[must_use]
pub fn server_named(random: [u8; 16]) -> String {
    generated("amq.gen-", random)
}

/// Generates a consumer tag: `amq.ctag-` and 22 characters.
#[must_use]
pub fn consumer_tag(random: [u8; 16]) -> String {
    generated("amq.ctag-", random)
}

/// Returns whether the text after [`REPLY_TO`] and a dot has the form of a generated reply address:
/// its last part is 16 bytes in base64, either padded or URL-safe. The node parses the address.
#[must_use]
pub fn is_reply_token(token: &str) -> bool {
    secret_of(token).is_some()
}

/// Returns the secret of a reply address in `vhost`: 12 of the random bytes, and a checksum of
/// those and the vhost. Any node can then check the vhost of an address, and changing the checksum
/// yields an address that does not exist.
#[must_use]
pub fn reply_secret(mut random: [u8; 16], vhost: &str) -> [u8; 16] {
    let (kept, checksum) = random.split_at_mut(12);
    // FNV-1a, because all builds must agree on it.
    let hash =
        vhost.as_bytes().iter().chain(&*kept).fold(0x811c_9dc5_u32, |hash, byte| {
            (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
        });
    checksum.copy_from_slice(&hash.to_be_bytes());
    random
}

/// Returns the 16 bytes in the last part of a token, in either base64 alphabet.
pub(crate) fn secret_of(token: &str) -> Option<[u8; 16]> {
    let text = token.as_bytes().rsplit(|byte| *byte == b'.').next().unwrap_or_default();
    [&STANDARD, &URL_SAFE_NO_PAD].into_iter().find_map(|alphabet| {
        let mut secret = [0; 18];
        let len = alphabet.decode_slice(text, &mut secret).ok()?;
        secret[..len].try_into().ok()
    })
}

fn generated(prefix: &str, random: [u8; 16]) -> String {
    let mut name = String::with_capacity(prefix.len() + 22);
    name.push_str(prefix);
    URL_SAFE_NO_PAD.encode_string(random, &mut name);
    name
}

/// Returns whether a name is reserved for the broker.
#[must_use]
pub fn is_reserved(name: &str) -> bool {
    name.starts_with(RESERVED_PREFIX)
}

/// Checks that a client may declare a queue or exchange with this name.
///
/// # Errors
/// [`BrokerError::ReservedName`] and [`BrokerError::NameTooLong`].
pub fn check(kind: ResourceKind, vhost: &Arc<str>, name: &str) -> Result<(), BrokerError> {
    if is_reserved(name) {
        return Err(BrokerError::ReservedName(ResourceName {
            kind,
            vhost: vhost.clone(),
            name: name.into(),
        }));
    }
    check_length(kind, name)
}

pub(crate) fn check_length(kind: ResourceKind, name: &str) -> Result<(), BrokerError> {
    if name.len() > NAME_BYTES_MAX { Err(BrokerError::NameTooLong(kind)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_are_stripped() {
        assert_eq!(strip("a\r\nb\n"), "ab");
        assert!(matches!(strip("ab"), Cow::Borrowed("ab")));
    }

    #[test]
    fn generated_names_have_rabbitmqs_shape() {
        assert_eq!(server_named([0xff; 16]), "amq.gen-_____________________w");
        assert_eq!(server_named([0; 16]).len(), "amq.gen-".len() + 22);
    }

    #[test]
    fn malformed_reply_tokens_are_rejected() {
        let random = URL_SAFE_NO_PAD.encode([7; 16]);
        assert!(is_reply_token(&random) && is_reply_token(&format!("3.{random}")));
        assert!(is_reply_token(&format!("0.{}", STANDARD.encode([0xff; 16]))));
        for nonsense in ["", "x", "0.eA==", "nonsense", &random[1..], "3."] {
            assert!(!is_reply_token(nonsense), "{nonsense}");
        }
    }

    #[test]
    fn reserved_names_are_refused() {
        let vhost = "/".into();
        for name in ["amq.", "amq.x"] {
            let error = check(ResourceKind::Queue, &vhost, name).unwrap_err();
            let text = format!("queue name '{name}' contains reserved prefix 'amq.*'");
            assert_eq!(error.explain(), text);
        }
        for name in ["amq", "amqx", "", "AMQ.x"] {
            assert_eq!(check(ResourceKind::Queue, &vhost, name), Ok(()));
        }
        assert!(check(ResourceKind::Queue, &vhost, &"q".repeat(256)).is_err());
    }
}
