//! The keys that are newer than [`Config`].
//!
//! `Config` and its sections are released structs with public fields, so they cannot grow. A new
//! key is a field of [`Additions`] at the path that it has in the file. The layers are merged as
//! one table, which [`split`] then divides between the two types.

use super::amqp10::Amqp10;
use super::auth_backends::LdapTls;
use super::model::{CertLoginFrom, Cluster, ClusterTls, Config, Tls};
use super::mqtt::Mqtt;
use super::service_bus::ServiceBus;
use super::sign_on::WebOAuth;
use super::stomp::Stomp;
use super::table::merge;
use super::tls_section::{Verify, set_example};
use super::values::Secret;
use super::web_section::{WebListener, WebStomp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use std::path::PathBuf;
use std::sync::LazyLock;
use toml::{Table, Value};

/// The keys that [`Config`] lacks. They take effect at a start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Additions {
    /// Whether a new broker starts empty beside RabbitMQ's data although its default user has the
    /// default password and may log in from any address. It deletes nothing.
    pub ignore_rabbitmq_data: bool,
    pub management: Management,
    pub auth: Auth,
    /// AMQP 1.0, which shares the listeners and the other settings of `[amqp]`.
    pub amqp10: Amqp10,
    /// AMQP 1.0 over WebSocket, which is VMware's plugin `rabbitmq_web_amqp`.
    pub web_amqp: WebListener,
    /// Azure Service Bus clients, on the listeners of `[amqp]`. It is off without a key.
    pub service_bus: ServiceBus,
    /// STOMP, which is RabbitMQ's plugin `rabbitmq_stomp`. Except for the listeners, its keys also
    /// apply over WebSocket.
    pub stomp: Stomp,
    /// STOMP over WebSocket, which is RabbitMQ's plugin `rabbitmq_web_stomp`.
    pub web_stomp: WebStomp,
    /// MQTT, which is RabbitMQ's plugin `rabbitmq_mqtt`.
    pub mqtt: Mqtt,
    /// MQTT over WebSocket, which is RabbitMQ's plugin `rabbitmq_web_mqtt`.
    pub web_mqtt: WebListener,
}

/// The newer keys of `[auth]`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Auth {
    pub ldap: Ldap,
    pub oauth2: OAuth2,
}

/// The newer keys of `[auth.oauth2]`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct OAuth2 {
    /// Treatment of a token without a user claim: `admit` logs it in as `unknown`, a name that owns
    /// no connections or jobs, and `refuse` rejects it.
    pub nameless_tokens: NamelessTokens,
}

/// The treatment of a token without a user claim.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NamelessTokens {
    #[default]
    Admit,
    Refuse,
}

/// The newer keys of `[auth.ldap]`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Ldap {
    pub ssl_options: LdapTls,
}

/// The newer keys of `[management]`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Management {
    /// Single sign-on for the web UI. It requires `[auth.oauth2]`, which verifies the tokens.
    pub oauth: WebOAuth,
}

impl Additions {
    /// Returns the whole configuration for display, with its secrets masked. Unlike a TOML table,
    /// the result keeps the keys in the order of their fields.
    pub fn shown_with(&self, config: &Config) -> Result<Json, toml::ser::Error> {
        let mut masked = self.clone();
        masked.management.oauth.redact();
        let secrets = [
            &mut masked.web_stomp.listener.tls.password,
            &mut masked.mqtt.anonymous_pass,
            &mut masked.stomp.default_pass,
            &mut masked.web_mqtt.tls.password,
            &mut masked.amqp10.anonymous_pass,
            &mut masked.web_amqp.tls.password,
        ];
        let keys = masked.service_bus.keys.values_mut().map(|it| &mut it.key);
        for secret in secrets.into_iter().chain(keys).filter(|secret| !secret.0.is_empty()) {
            *secret = Secret("***".to_owned());
        }
        let mut shown = Json::Null;
        for part in [serde_json::to_value(config.without_secrets()), serde_json::to_value(masked)] {
            append(&mut shown, part.map_err(<toml::ser::Error as serde::ser::Error>::custom)?);
        }
        Ok(shown)
    }
}

/// Merges `part` into `whole`, without the unset keys, which TOML cannot express.
fn append(whole: &mut Json, part: Json) {
    let Json::Object(fields) = part else {
        *whole = part;
        return;
    };
    if whole.is_null() {
        *whole = Json::Object(serde_json::Map::new());
    }
    for (key, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
        append(&mut whole[key], value);
    }
}

/// Returns the keys of [`Additions`] with their defaults.
pub(super) fn defaults() -> Table {
    Table::try_from(Additions::default()).unwrap_or_default()
}

/// Like [`defaults`], with an example value for each optional key.
fn examples() -> Table {
    let mut example = Additions::default();
    set_example(&mut example.web_stomp.listener.tls);
    set_example(&mut example.web_mqtt.tls);
    set_example(&mut example.web_amqp.tls);
    Table::try_from(example).unwrap_or_default()
}

/// Deserialises a whole configuration.
pub(super) fn split(mut table: Table) -> Result<(Config, Additions), toml::de::Error> {
    let added = take(&mut table);
    Ok((table.try_into()?, added.try_into()?))
}

/// Removes the keys of [`Additions`] from a table, and returns them.
pub(super) fn take(table: &mut Table) -> Table {
    static KEYS: LazyLock<[Table; 2]> =
        LazyLock::new(|| [defaults(), Table::try_from(Config::default()).unwrap_or_default()]);
    take_below(table, &KEYS[0], &KEYS[1])
}

fn take_below(table: &mut Table, added: &Table, released: &Table) -> Table {
    let mut taken = Table::new();
    for (key, default) in added {
        match (default, released.get(key), table.get_mut(key)) {
            (Value::Table(added), Some(Value::Table(released)), Some(Value::Table(section))) => {
                let inner = take_below(section, added, released);
                taken.extend((!inner.is_empty()).then(|| (key.clone(), inner.into())));
            }
            (_, Some(_), _) => {}
            (_, None, _) => taken.extend(table.remove(key).map(|value| (key.clone(), value))),
        }
    }
    taken
}

/// Adds the properties that `schema` lacks from `added`, the JSON Schema of [`Additions`].
pub(super) fn extend_schema(schema: &mut Json, added: &Json) {
    for (key, property) in added["properties"].as_object().into_iter().flatten() {
        match &mut schema["properties"][key] {
            missing @ Json::Null => *missing = property.clone(),
            section => extend_schema(section, property),
        }
    }
}

/// Returns every key with an example value of its type.
pub(super) fn known_keys() -> Table {
    let mut example = Config {
        tls: Tls {
            certfile: Some(PathBuf::new()),
            keyfile: Some(PathBuf::new()),
            cacertfile: Some(PathBuf::new()),
            verify: Verify::VerifyNone,
            fail_if_no_peer_cert: false,
            cert_login_from: CertLoginFrom::DistinguishedName,
        },
        cluster: Cluster {
            tls: ClusterTls {
                certfile: Some(PathBuf::new()),
                keyfile: Some(PathBuf::new()),
                cacertfile: Some(PathBuf::new()),
            },
            ..Cluster::default()
        },
        ..Config::default()
    };
    super::tls::set_examples(&mut example);
    let mut known = Table::try_from(example).unwrap_or_default();
    merge(&mut known, examples());
    known
}
