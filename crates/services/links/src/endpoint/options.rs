//! The query parameters of an AMQP URI.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use leveret_client::handshake::Mechanism;
use leveret_model::parameter::uris;

use super::{STRAY_AT, STRAY_PASSWORD, amqp10, decode};

/// The default time limit for connecting, and again for the AMQP handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The default heartbeat interval in seconds, which is that of RabbitMQ's links.
const HEARTBEAT_SECONDS: u16 = 10;

/// The settings of a connection. For the three negotiated values, 0 accepts the broker's.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) heartbeat_seconds: u16,
    pub(crate) channel_max: u16,
    pub(crate) frame_max: u32,
    pub(crate) connect_timeout: Duration,
    pub(super) mechanisms: Vec<Mechanism>,
    pub(super) tls: TlsOptions,
    /// The parameters of AMQP 1.0, which are validated only for an end that uses it.
    pub(super) amqp10: BTreeMap<String, String>,
}

/// The TLS settings of a connection.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct TlsOptions {
    pub(super) cacertfile: Option<PathBuf>,
    pub(super) certfile: Option<PathBuf>,
    pub(super) keyfile: Option<PathBuf>,
    pub(super) key_password: Option<String>,
    pub(super) skips_verification: bool,
    pub(super) server_name: Option<String>,
    pub(super) omits_sni: bool,
    pub(super) last_valid: super::dial::LastValid,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            heartbeat_seconds: HEARTBEAT_SECONDS,
            channel_max: 0,
            frame_max: 0,
            connect_timeout: CONNECT_TIMEOUT,
            mechanisms: Vec::new(),
            tls: TlsOptions::default(),
            amqp10: BTreeMap::new(),
        }
    }
}

impl Options {
    /// Parses a query. As in RabbitMQ, unknown parameters are ignored and the first of a repeated
    /// parameter wins, except that `auth_mechanism` forms a list. A local URI may have invalid
    /// values, because RabbitMQ does not read its query.
    pub(super) fn parse(query: &str, is_local: bool) -> Result<Self, String> {
        let mut options = Self::default();
        for parameter in query.rsplit('&') {
            let (key, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let is_free_text = matches!(key, "cacertfile" | "certfile" | "keyfile" | "password");
            if parameter.contains('@') && !is_free_text {
                return Err(STRAY_AT.into());
            }
            if is_free_text && key != "password" && uris::has_password_parameter(value) {
                return Err(STRAY_PASSWORD.into());
            }
            if !value.is_empty()
                && let Err(error) = options.set(key, value)
                && !is_local
            {
                return Err(error);
            }
        }
        Ok(options)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let tls = &mut self.tls;
        match key {
            "heartbeat" => self.heartbeat_seconds = number(key, value)?,
            "channel_max" => self.channel_max = number(key, value)?,
            "frame_max" => self.frame_max = number(key, value)?,
            "connection_timeout" => {
                self.connect_timeout = match number::<u32>(key, value)? {
                    0 => CONNECT_TIMEOUT,
                    millis => Duration::from_millis(millis.into()),
                };
            }
            "auth_mechanism" => self.mechanisms.insert(0, mechanism(value)?),
            "cacertfile" => tls.cacertfile = Some(decode(value, key)?.into()),
            "certfile" => tls.certfile = Some(decode(value, key)?.into()),
            "keyfile" => tls.keyfile = Some(decode(value, key)?.into()),
            "password" => tls.key_password = Some(decode(value, key)?),
            "verify" => {
                tls.skips_verification = match value {
                    "verify_peer" => false,
                    "verify_none" => true,
                    _ => return Err("verify must be verify_peer or verify_none".into()),
                };
            }
            "server_name_indication" => {
                tls.omits_sni = value == "disable";
                let name = decode(value, key)?;
                tls.server_name = if tls.omits_sni { None } else { Some(name) };
            }
            _ if amqp10::KEYS.contains(&key) => {
                let value = decode(value, key).unwrap_or_else(|_| value.to_owned());
                self.amqp10.insert(key.to_owned(), value);
            }
            _ => {}
        }
        Ok(())
    }
}

fn number<T: FromStr>(key: &str, value: &str) -> Result<T, String> {
    value.parse().map_err(|_| format!("{key} is not a whole number in its range"))
}

fn mechanism(value: &str) -> Result<Mechanism, String> {
    let name = value.strip_prefix("amqp_auth_mechanisms:").unwrap_or(value);
    [Mechanism::Plain, Mechanism::AmqPlain, Mechanism::External]
        .into_iter()
        .find(|mechanism| mechanism.name().eq_ignore_ascii_case(name))
        .ok_or_else(|| "auth_mechanism must be plain, amqplain or external".into())
}
