//! Validates shovel and federation upstream parameters. The keys are those of RabbitMQ since 3.8,
//! plus `dest-mandatory`, and the error texts are RabbitMQ's.
// rabbitmq: rabbit_shovel_parameters, rabbit_federation_parameters

use super::ParameterValue;
use super::term::{term, term_pairs};
use crate::error::BrokerError;
use std::sync::Arc;

/// The parameter component of shovels.
pub(crate) const SHOVEL: &str = "shovel";

/// The parameter component of federation upstreams.
pub(crate) const UPSTREAM: &str = "federation-upstream";

/// The parameter component of federation upstream sets.
pub(crate) const UPSTREAM_SET: &str = "federation-upstream-set";

/// A key of a parameter object.
struct Key {
    name: &'static str,
    allowed: Allowed,
    required: bool,
}

/// The values that a key accepts.
enum Allowed {
    /// A non-negative number, or one of these keywords.
    DeleteAfter(&'static [&'static str]),
    Flag,
    Number,
    Object,
    OneOf(&'static [&'static str]),
    Seconds,
    Text,
    /// A broker URI, or a list of URIs to try in turn.
    Uris,
}

const fn key(name: &'static str, allowed: Allowed) -> Key {
    Key { name, allowed, required: false }
}

const fn required(name: &'static str, allowed: Allowed) -> Key {
    Key { name, allowed, required: true }
}

const ACK_MODES: &[&str] = &["no-ack", "on-publish", "on-confirm"];
const AMQP_1: &str = "amqp10";
const PROTOCOLS: &[&str] = &["amqp091", AMQP_1, "local"];

static SHOVELS: &[Key] = &[
    key("internal", Allowed::Flag),
    key("internal_owner", Allowed::Object),
    key("reconnect-delay", Allowed::Number),
    key("ack-mode", Allowed::OneOf(ACK_MODES)),
    key("src-protocol", Allowed::OneOf(PROTOCOLS)),
    key("dest-protocol", Allowed::OneOf(PROTOCOLS)),
];

static SOURCES: &[Key] = &[
    required("src-uri", Allowed::Uris),
    key("src-exchange", Allowed::Text),
    key("src-exchange-key", Allowed::Text),
    key("src-queue", Allowed::Text),
    key("src-queue-args", Allowed::Object),
    key("src-consumer-args", Allowed::Object),
    key("src-consumer-name", Allowed::Text),
    key("prefetch-count", Allowed::Number),
    key("src-prefetch-count", Allowed::Number),
    key("delete-after", Allowed::DeleteAfter(&["never", "queue-length"])),
    key("src-delete-after", Allowed::DeleteAfter(&["never", "queue-length"])),
    key("src-delete-after-duration", Allowed::Seconds),
    key("src-predeclared", Allowed::Flag),
];

static SOURCES_OF_AMQP_1: &[Key] = &[
    required("src-uri", Allowed::Uris),
    required("src-address", Allowed::Text),
    key("src-consumer-args", Allowed::Object),
    key("src-consumer-name", Allowed::Text),
    key("src-prefetch-count", Allowed::Number),
    key("src-delete-after", Allowed::DeleteAfter(&["never"])),
    key("src-delete-after-duration", Allowed::Seconds),
    key("src-predeclared", Allowed::Flag),
];

static DESTINATIONS: &[Key] = &[
    required("dest-uri", Allowed::Uris),
    key("dest-exchange", Allowed::Text),
    key("dest-exchange-key", Allowed::Text),
    key("dest-queue", Allowed::Text),
    key("dest-queue-args", Allowed::Object),
    key("add-forward-headers", Allowed::Flag),
    key("add-timestamp-header", Allowed::Flag),
    key("dest-add-forward-headers", Allowed::Flag),
    key("dest-add-timestamp-header", Allowed::Flag),
    key("publish-properties", Allowed::Object),
    key("dest-publish-properties", Allowed::Object),
    key("dest-mandatory", Allowed::Flag),
    key("dest-predeclared", Allowed::Flag),
];

static DESTINATIONS_OF_AMQP_1: &[Key] = &[
    required("dest-uri", Allowed::Uris),
    required("dest-address", Allowed::Text),
    key("dest-add-forward-headers", Allowed::Flag),
    key("dest-add-timestamp-header", Allowed::Flag),
    key("dest-application-properties", Allowed::Object),
    key("dest-message-annotations", Allowed::Object),
    key("dest-properties", Allowed::Object),
    key("dest-predeclared", Allowed::Flag),
];

static UPSTREAMS: &[Key] = &[required("uri", Allowed::Uris)];

static MEMBERS_OF_SETS: &[Key] = &[required("upstream", Allowed::Text)];

/// The optional keys of an upstream, which a member of an upstream set may also have.
static UPSTREAM_OPTIONS: &[Key] = &[
    key("exchange", Allowed::Text),
    key("queue", Allowed::Text),
    key("consumer-tag", Allowed::Text),
    key("prefetch-count", Allowed::Number),
    key("reconnect-delay", Allowed::Number),
    key("max-hops", Allowed::Number),
    key("expires", Allowed::Number),
    key("message-ttl", Allowed::Number),
    key("trust-user-id", Allowed::Flag),
    key("ack-mode", Allowed::OneOf(ACK_MODES)),
    key("resource-cleanup-mode", Allowed::OneOf(&["default", "never"])),
    key("ha-policy", Allowed::Text),
    key("queue-type", Allowed::OneOf(&["classic", "quorum"])),
    key("bind-nowait", Allowed::Flag),
    key("channel-use-mode", Allowed::OneOf(&["multiple", "single"])),
];

pub(crate) type Object = [(Arc<str>, ParameterValue)];

/// Validates a shovel or federation parameter. Other components are accepted.
///
/// # Errors
/// [`BrokerError::Validation`] with one line per problem.
pub fn check(component: &str, name: &str, value: &ParameterValue) -> Result<(), BrokerError> {
    if !super::owner::is_owned(component) {
        return Ok(());
    }
    // The error texts quote parts of the value.
    let value = &super::uris::without_secrets(value);
    let errors = match component {
        SHOVEL => shovel(name, value),
        UPSTREAM => object(value).map(|value| fields(name, value, &[UPSTREAMS, UPSTREAM_OPTIONS])),
        _ => upstream_set(name, value),
    };
    match errors.unwrap_or_else(|error| vec![error]) {
        errors if errors.is_empty() => Ok(()),
        errors => Err(BrokerError::Validation(errors.join("\n").into())),
    }
}

fn shovel(name: &str, value: &ParameterValue) -> Result<Vec<String>, String> {
    let value = object(value)?;
    let has = |key: &str| value.iter().any(|(name, _)| &**name == key);
    let is_amqp_1 = |key: &str| {
        let protocol = value.iter().find(|(name, _)| &**name == key);
        protocol.is_some_and(|(_, protocol)| protocol.as_str() == Some(AMQP_1))
    };
    let mut errors = Vec::new();
    let source = if is_amqp_1("src-protocol") {
        SOURCES_OF_AMQP_1
    } else {
        match (has("src-exchange"), has("src-queue")) {
            (false, false) => errors.push("Must specify 'src-exchange' or 'src-queue'".into()),
            (true, true) => errors.push("Cannot specify 'src-exchange' and 'src-queue'".into()),
            _ => {}
        }
        SOURCES
    };
    let destination = if is_amqp_1("dest-protocol") {
        DESTINATIONS_OF_AMQP_1
    } else {
        if has("dest-exchange") && has("dest-queue") {
            errors.push("Cannot specify 'dest-exchange' and 'dest-queue'".into());
        }
        DESTINATIONS
    };
    errors.extend(fields(name, value, &[SHOVELS, source, destination]));
    Ok(errors)
}

fn upstream_set(name: &str, value: &ParameterValue) -> Result<Vec<String>, String> {
    let members = value.as_list().ok_or_else(|| type_error("value", "list", value))?;
    let mut errors = Vec::new();
    for member in members {
        errors.extend(fields(name, object(member)?, &[MEMBERS_OF_SETS, UPSTREAM_OPTIONS]));
    }
    Ok(errors)
}

pub(crate) fn object(value: &ParameterValue) -> Result<&Object, String> {
    match value {
        ParameterValue::Object(fields) => Ok(fields),
        // Erlang cannot distinguish an empty object from an empty list.
        ParameterValue::List(values) if values.is_empty() => Ok(&[]),
        other => Err(type_error("value", "a map", other)),
    }
}

/// Validates an object against `keys` and returns the error messages.
// rabbitmq: rabbit_parameter_validation proplist
fn fields(name: &str, value: &Object, keys: &[&[Key]]) -> Vec<String> {
    let keys = || keys.iter().copied().flatten();
    let is_known = |name: &str| keys().any(|key| key.name == name);
    let unknown: Vec<_> = value.iter().filter(|(name, _)| !is_known(name)).collect();
    let mut errors = Vec::new();
    if !unknown.is_empty() {
        errors.push(format!("Unrecognised terms {} in {name}", term_pairs(&unknown)));
    }
    errors.extend(keys().filter_map(
        |key| match value.iter().find(|(name, _)| &**name == key.name) {
            Some((_, value)) => key.check(value),
            None => key.required.then(|| format!("Key \"{}\" not found in {name}", key.name)),
        },
    ));
    errors
}

impl Key {
    fn check(&self, value: &ParameterValue) -> Option<String> {
        let (is_valid, expected) = match self.allowed {
            Allowed::DeleteAfter(words) => {
                let is_valid = number(value).is_some_and(|n| n >= 0.0) || is_one_of(value, words);
                (is_valid, format!("a number greater than or equal to 0 or one of {}", list(words)))
            }
            Allowed::Flag => (value.as_bool().is_some(), "boolean".to_owned()),
            Allowed::Number => (number(value).is_some(), "a number".to_owned()),
            Allowed::Object => (object(value).is_ok(), "a map".to_owned()),
            Allowed::OneOf(words) => (is_one_of(value, words), format!("one of {}", list(words))),
            Allowed::Seconds => {
                let is_valid = value.as_i64().is_some_and(|seconds| seconds > 0);
                (is_valid, "a positive integer (seconds)".to_owned())
            }
            Allowed::Text => (value.as_str().is_some(), "binary".to_owned()),
            Allowed::Uris => return uris(self.name, value),
        };
        (!is_valid).then(|| type_error(self.name, &expected, value))
    }
}

/// Formats the error for a value of the wrong type.
pub(crate) fn type_error(name: &str, expected: &str, value: &ParameterValue) -> String {
    format!("{name} should be {expected}, actually was {}", term(value))
}

fn number(value: &ParameterValue) -> Option<f64> {
    match value {
        ParameterValue::Integer(value) => Some(*value as f64),
        ParameterValue::Float(value) => Some(*value),
        _ => None,
    }
}

fn is_one_of(value: &ParameterValue, words: &[&str]) -> bool {
    value.as_str().is_some_and(|word| words.contains(&word))
}

/// Formats keywords as an Erlang list.
fn list(words: &[&str]) -> String {
    term(&ParameterValue::List(words.iter().map(|word| (*word).into()).collect()))
}

/// Validates URIs. The error does not quote a URI, because it usually contains a password.
fn uris(name: &str, value: &ParameterValue) -> Option<String> {
    let uris = match value {
        ParameterValue::List(uris) => uris,
        ParameterValue::String(_) => std::slice::from_ref(value),
        other => return Some(type_error(name, "list", other)),
    };
    uris.iter().find_map(|uri| {
        let Some(uri) = uri.as_str() else {
            return Some(format!("{name} should be a URI or a list of URIs"));
        };
        let scheme = uri.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        match scheme.as_deref() {
            Some("amqp" | "amqps") => None,
            Some(other) => {
                Some(format!("{name} is not a valid URI: {{unexpected_uri_scheme,\"{other}\"}}"))
            }
            None => Some(format!("{name} is not a valid URI: {{unable_to_parse_uri,no_scheme}}")),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object_of(fields: &[(&str, ParameterValue)]) -> ParameterValue {
        let fields = fields.iter().map(|(key, value)| ((*key).into(), value.clone()));
        ParameterValue::Object(fields.collect())
    }

    /// Validates `base` plus the fields in `more`, and asserts the error text, which is empty for a
    /// valid value.
    fn expect(
        component: &str,
        base: &ParameterValue,
        more: &[(&str, ParameterValue)],
        expected_error: &str,
    ) {
        let mut fields = base.as_object().unwrap().to_vec();
        fields.extend(object_of(more).as_object().unwrap().iter().cloned());
        let actual = match check(component, "n", &ParameterValue::Object(fields)) {
            Ok(()) => String::new(),
            Err(BrokerError::Validation(text)) => text.to_string(),
            Err(other) => panic!("{other:?}"),
        };
        assert_eq!(actual, expected_error, "{more:?}");
    }

    #[test]
    fn shovel_requires_source_and_destination() {
        let nothing = object_of(&[]);
        expect(
            SHOVEL,
            &nothing,
            &[],
            "Must specify 'src-exchange' or 'src-queue'\nKey \"src-uri\" not found in n\n\
             Key \"dest-uri\" not found in n",
        );
        let good = object_of(&[
            ("src-uri", "amqp://".into()),
            ("src-queue", "a".into()),
            ("dest-uri", ParameterValue::List(vec!["amqps://b".into(), "amqp://c".into()])),
            ("dest-queue", "b".into()),
        ]);
        for (key, value, expected_error) in [
            ("src-delete-after", "queue-length".into(), ""),
            ("src-delete-after", 7.into(), ""),
            ("ack-mode", "on-confirm".into(), ""),
            ("dest-publish-properties", object_of(&[("delivery_mode", 2.into())]), ""),
            ("src-exchange", "x".into(), "Cannot specify 'src-exchange' and 'src-queue'"),
            ("dest-exchange", "x".into(), "Cannot specify 'dest-exchange' and 'dest-queue'"),
            ("colour", 1.into(), "Unrecognised terms [{<<\"colour\">>,1}] in n"),
            (
                "src-prefetch-count",
                "many".into(),
                "src-prefetch-count should be a number, actually was <<\"many\">>",
            ),
            (
                "ack-mode",
                "maybe".into(),
                "ack-mode should be one of [<<\"no-ack\">>,<<\"on-publish\">>,<<\"on-confirm\">>], \
                 actually was <<\"maybe\">>",
            ),
        ] {
            expect(SHOVEL, &good, &[(key, value)], expected_error);
        }
    }

    #[test]
    fn amqp_1_shovel_requires_addresses() {
        let shovel = object_of(&[
            ("src-protocol", AMQP_1.into()),
            ("src-uri", "amqp://a".into()),
            ("dest-uri", "amqp://b".into()),
        ]);
        expect(SHOVEL, &shovel, &[], "Key \"src-address\" not found in n");
        expect(SHOVEL, &shovel, &[("src-address", "/queues/q".into())], "");
    }

    #[test]
    fn upstream_requires_an_amqp_uri() {
        let nothing = object_of(&[]);
        for (uri, expected_error) in [
            ("amqp://guest:secret@there".into(), ""),
            (5.into(), "uri should be list, actually was 5"),
            ("there".into(), "uri is not a valid URI: {unable_to_parse_uri,no_scheme}"),
            (
                ParameterValue::List(vec!["amqp://a".into(), "http://me:secret@b".into()]),
                "uri is not a valid URI: {unexpected_uri_scheme,\"http\"}",
            ),
        ] {
            expect(UPSTREAM, &nothing, &[("uri", uri)], expected_error);
        }
        let upstreams = |members| check(UPSTREAM_SET, "n", &ParameterValue::List(members));
        assert!(upstreams(vec![object_of(&[("upstream", "a".into())])]).is_ok());
        assert!(upstreams(vec![object_of(&[("uri", "amqp://".into())])]).is_err());
        assert!(check(UPSTREAM, "n", &"amqp://".into()).is_err());
        assert!(check(UPSTREAM_SET, "n", &nothing).is_err());
    }
}
