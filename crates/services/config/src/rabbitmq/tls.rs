//! Translates the TLS keys of `rabbitmq.conf`. There, each listener has its own settings and
//! inherits none, so the result keeps AMQP's client verification away from the HTTP listeners.

use super::keys::assign;
use crate::table::{leaf, put};
use crate::tls::CRL_SOURCE_HTTP;
use std::collections::BTreeMap;
use toml::{Table, Value};

/// The key prefix of each listener, and its section.
const LISTENERS: [(&str, &str); 7] = [
    ("management.listener.ssl_opts.", "management.tls"),
    ("management.ssl.", "management.tls"),
    ("prometheus.ssl.", "prometheus.tls"),
    ("ssl_options.", AMQP),
    ("web_amqp.ssl.", "web_amqp.tls"),
    ("web_mqtt.ssl.", "web_mqtt.tls"),
    ("web_stomp.ssl.", "web_stomp.tls"),
];

const AMQP: &str = "amqp.tls";

/// The keys of a listener. `$` matches any segment.
const LISTENER_KEYS: [&str; 15] = [
    "cacertfile",
    "certfile",
    "ciphers.$",
    "crl_check",
    "crl_sources.$",
    "crl_sources.$.path",
    "crl_sources.$.timeout",
    "depth",
    "fail_if_no_peer_cert",
    "honor_cipher_order",
    "keyfile",
    "password",
    "reuse_sessions",
    "verify",
    "versions.$",
];

const LOGIN_KEYS: [&str; 3] =
    ["ssl_cert_login_from", "ssl_cert_login_san_index", "ssl_cert_login_san_type"];

const SAN_TYPE: &str = "amqp.cert_login_san.type";

/// Returns the patterns of all keys that [`TlsKeys`] translates.
pub(super) fn patterns() -> impl Iterator<Item = String> {
    let listeners =
        LISTENERS.iter().flat_map(|(prefix, _)| LISTENER_KEYS.map(|key| format!("{prefix}{key}")));
    listeners.chain(LOGIN_KEYS.map(str::to_owned))
}

/// The position of a list entry: numbers in numeric order, then names.
type Position = (u64, String);

/// The TLS settings that are complete only after the last key.
#[derive(Debug, Default)]
pub(super) struct TlsKeys {
    /// The entries of each list, by the list's path.
    lists: BTreeMap<String, BTreeMap<Position, String>>,
    /// Whether `ssl_cert_login_from` selects a subject alternative name.
    logs_in_by_san: bool,
}

impl TlsKeys {
    /// Adds a setting that matches one of [`patterns`]. Settings must arrive in key order. `known`
    /// has an example value of each leveret key.
    ///
    /// # Errors
    /// Returns the reason why the value is invalid.
    pub(super) fn add(
        &mut self,
        table: &mut Table,
        known: &Table,
        key: &str,
        value: &str,
    ) -> Result<(), String> {
        let mut set = |path: &str, value: &str| assign(table, known, path, value);
        let listener =
            LISTENERS.iter().find_map(|(prefix, to)| Some((*to, key.strip_prefix(prefix)?)));
        let Some((section, name)) = listener else {
            return match (key, value) {
                ("ssl_cert_login_from", "subject_alternative_name" | "subject_alt_name") => {
                    self.logs_in_by_san = true;
                    set(SAN_TYPE, "dns")
                }
                ("ssl_cert_login_from", _) => set("tls.cert_login_from", value),
                ("ssl_cert_login_san_index", _) => set("amqp.cert_login_san.index", value),
                _ if self.logs_in_by_san => set(SAN_TYPE, value),
                _ => Ok(()),
            };
        };
        let own = |name: &str| format!("{section}.{name}");
        match name.split('.').collect::<Vec<_>>().as_slice() {
            // These keys sort after `ssl_options`, whose files they must not replace.
            ["cacertfile" | "certfile" | "keyfile"] if section.starts_with("web_") => {
                set(&own(name), value)
            }
            ["cacertfile" | "certfile" | "keyfile"] => {
                if section != AMQP {
                    set(&own(name), value)?;
                }
                // The key of another listener does not fit this certificate.
                if name == "certfile"
                    && let Some(Value::Table(shared)) = table.get_mut("tls")
                {
                    shared.remove("keyfile");
                }
                // A listener without files uses those of another. `ssl_options` sorts last and
                // wins.
                assign(table, known, &format!("tls.{name}"), value)
            }
            ["verify" | "fail_if_no_peer_cert"] if section == AMQP => {
                set(&format!("tls.{name}"), value)
            }
            ["crl_check"] => match value {
                "true" => set(&own(name), "chain"),
                "false" => set(&own(name), "off"),
                "peer" | "best_effort" => set(&own(name), value),
                _ => Err("expected true, false, peer or best_effort".to_owned()),
            },
            ["crl_sources", at] => match value {
                "http" => self.push(own("crl_sources"), at, CRL_SOURCE_HTTP),
                // The key `path` follows and replaces the empty entry.
                "dir" => self.push(own("crl_sources"), at, ""),
                _ => Err("expected http or dir".to_owned()),
            },
            ["crl_sources", at, "path"] => self.push(own("crl_sources"), at, value),
            ["crl_sources", _, "timeout"] => set(&own("crl_timeout"), value),
            [list @ ("ciphers" | "versions"), at, ..] => self.push(own(list), at, value),
            _ => set(&own(name), value),
        }
    }

    fn push(&mut self, path: String, at: &str, value: &str) -> Result<(), String> {
        let position = (at.parse().unwrap_or(u64::MAX), at.to_owned());
        let entry = self.lists.entry(path).or_default().entry(position).or_default();
        if !entry.is_empty() {
            return Err(format!("entry {at} is already {entry}"));
        }
        value.clone_into(entry);
        Ok(())
    }

    /// Writes the lists and RabbitMQ's defaults. The HTTP listeners must be in `table`.
    pub(super) fn finish(self, table: &mut Table) {
        for (path, entries) in self.lists {
            put(table, &path, Value::Array(entries.into_values().map(Value::String).collect()));
        }
        let verifies_peer = |table: &Table, section: &str| {
            leaf(table, &format!("{section}.verify")).and_then(Value::as_str) == Some("verify_peer")
        };
        for section in ["management", "prometheus", "web_amqp", "web_mqtt", "web_stomp"] {
            let is_enabled = leaf(table, &format!("{section}.tls_listen")).is_some();
            if is_enabled && verifies_peer(table, "tls") {
                put_default(table, &format!("{section}.tls.verify"), "verify_none".into());
            }
        }
        // rabbitmq: since Erlang 26, verify_peer demands a certificate by default
        for section in [
            "tls",
            "management.tls",
            "prometheus.tls",
            "web_amqp.tls",
            "web_mqtt.tls",
            "web_stomp.tls",
        ] {
            if verifies_peer(table, section) {
                put_default(table, &format!("{section}.fail_if_no_peer_cert"), true.into());
            }
        }
    }
}

fn put_default(table: &mut Table, path: &str, value: Value) {
    if leaf(table, path).is_none() {
        put(table, path, value);
    }
}

#[cfg(test)]
mod tests;
