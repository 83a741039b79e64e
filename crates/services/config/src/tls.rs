//! Combines the TLS settings of each listener with the defaults of `[tls]`.

use super::error::ConfigError;
use super::model::{Config, Tls};
use super::tls_section::Verify;
use std::path::{Path, PathBuf};

pub use super::tls_section::{CRL_SOURCE_HTTP, CrlCheck, ListenerTls, SanLogin, SanType};

/// The service behind a TLS listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsService {
    Amqp,
    Management,
    Prometheus,
}

/// The full names of a section's keys, for errors.
#[derive(Debug)]
pub struct KeyNames {
    pub(super) listen: &'static str,
    /// The start of all the section's keys.
    pub prefix: &'static str,
    pub(super) certfile: &'static str,
    pub(super) keyfile: &'static str,
    pub password: &'static str,
    pub(super) cacertfile: &'static str,
    pub(super) fail_if_no_peer_cert: &'static str,
    pub(super) versions: &'static str,
    pub(super) ciphers: &'static str,
    pub crl_sources: &'static str,
    /// The prefix of the same settings in `rabbitmq.conf`.
    pub(super) rabbitmq: &'static str,
}

macro_rules! key_names {
    ($section:literal, $rabbitmq:literal) => {
        &KeyNames {
            listen: concat!($section, ".tls_listen"),
            prefix: concat!($section, ".tls."),
            certfile: concat!($section, ".tls.certfile"),
            keyfile: concat!($section, ".tls.keyfile"),
            password: concat!($section, ".tls.password"),
            cacertfile: concat!($section, ".tls.cacertfile"),
            fail_if_no_peer_cert: concat!($section, ".tls.fail_if_no_peer_cert"),
            versions: concat!($section, ".tls.versions"),
            ciphers: concat!($section, ".tls.ciphers"),
            crl_sources: concat!($section, ".tls.crl_sources"),
            rabbitmq: $rabbitmq,
        }
    };
}
pub(super) use key_names;

impl TlsService {
    pub const ALL: [Self; 3] = [Self::Amqp, Self::Management, Self::Prometheus];

    /// Returns whether the service has a TLS listener.
    pub fn is_enabled(self, config: &Config) -> bool {
        let listen = match self {
            Self::Amqp => &config.amqp.tls_listen,
            Self::Management => &config.management.tls_listen,
            Self::Prometheus => &config.prometheus.tls_listen,
        };
        !listen.is_empty()
    }

    /// Returns the service's effective settings.
    pub fn settings(self, config: &Config) -> TlsSettings<'_> {
        let own = match self {
            Self::Amqp => &config.amqp.tls,
            Self::Management => &config.management.tls,
            Self::Prometheus => &config.prometheus.tls,
        };
        TlsSettings { own, shared: &config.tls, names: self.names() }
    }

    pub fn names(self) -> &'static KeyNames {
        match self {
            Self::Amqp => key_names!("amqp", "ssl_options"),
            Self::Management => key_names!("management", "management.ssl"),
            Self::Prometheus => key_names!("prometheus", "prometheus.ssl"),
        }
    }
}

/// A configured file, with the key that names it.
#[derive(Clone, Copy, Debug)]
pub struct NamedFile<'a> {
    pub key: &'static str,
    pub path: &'a Path,
}

impl<'a> NamedFile<'a> {
    fn new(key: &'static str, path: Option<&'a PathBuf>) -> Option<Self> {
        Some(Self { key, path: path? })
    }
}

/// A listener's own settings above the defaults of `[tls]`.
#[derive(Clone, Copy, Debug)]
pub struct TlsSettings<'a> {
    pub own: &'a ListenerTls,
    pub shared: &'a Tls,
    pub names: &'static KeyNames,
}

impl<'a> TlsSettings<'a> {
    pub fn certfile(self) -> Option<NamedFile<'a>> {
        NamedFile::new(self.names.certfile, self.own.certfile.as_ref())
            .or_else(|| NamedFile::new("tls.certfile", self.shared.certfile.as_ref()))
    }

    // rabbitmq: without a keyfile, the key is in the certfile
    pub fn keyfile(self) -> Option<NamedFile<'a>> {
        NamedFile::new(self.names.keyfile, self.own.keyfile.as_ref())
            .or_else(|| NamedFile::new(self.names.keyfile, self.own.certfile.as_ref()))
            .or_else(|| NamedFile::new("tls.keyfile", self.shared.keyfile.as_ref()))
            .or_else(|| NamedFile::new("tls.keyfile", self.shared.certfile.as_ref()))
    }

    pub fn cacertfile(self) -> Option<NamedFile<'a>> {
        NamedFile::new(self.names.cacertfile, self.own.cacertfile.as_ref())
            .or_else(|| NamedFile::new("tls.cacertfile", self.shared.cacertfile.as_ref()))
    }

    /// Returns the certificate, key and CA files.
    pub fn paths(self) -> Vec<PathBuf> {
        let files = [self.certfile(), self.keyfile(), self.cacertfile()];
        files.into_iter().flatten().map(|file| file.path.to_owned()).collect()
    }

    pub fn verifies_peer(self) -> bool {
        self.own.verify.unwrap_or(self.shared.verify) == Verify::VerifyPeer
    }

    pub fn requires_certificate(self) -> bool {
        let inherited = self.verifies_peer() && self.shared.fail_if_no_peer_cert;
        self.own.fail_if_no_peer_cert.unwrap_or(inherited)
    }

    /// Returns the error for `versions` with which no handshake is possible.
    pub fn unusable_versions(self, reason: &str) -> ConfigError {
        self.unusable(self.names.versions, "versions", reason)
    }

    /// Returns the error for `ciphers` with which no handshake is possible.
    pub fn unusable_ciphers(self, reason: &str) -> ConfigError {
        self.unusable(self.names.ciphers, "ciphers", reason)
    }

    fn unusable(self, key: &'static str, setting: &str, reason: &str) -> ConfigError {
        let reason = format!("{reason} (in rabbitmq.conf, see {}.{setting})", self.names.rabbitmq);
        ConfigError::Unusable { key, reason }
    }

    pub(super) fn validate(self) -> Result<(), ConfigError> {
        let KeyNames { certfile, cacertfile, .. } = self.names;
        let unusable = |key, setting: &str, reason: &str| Err(self.unusable(key, setting, reason));
        if self.certfile().is_none() {
            let reason = format!("a TLS listener needs tls.certfile or {certfile}");
            return unusable(self.names.listen, "certfile", &reason);
        }
        if self.verifies_peer() && self.cacertfile().is_none() {
            let reason = format!("verify_peer needs the CAs in tls.cacertfile or {cacertfile}");
            return unusable(self.names.listen, "cacertfile", &reason);
        }
        if self.requires_certificate() && !self.verifies_peer() {
            return unusable(self.names.fail_if_no_peer_cert, "verify", "requires verify_peer");
        }
        if self.own.crl_check != CrlCheck::Off && self.own.crl_sources.is_empty() {
            return unusable(self.names.crl_sources, "crl_check", "crl_check needs a source");
        }
        Ok(())
    }
}

/// Validates `[tls]` and the settings of each TLS listener.
pub(super) fn validate(config: &Config) -> Result<(), ConfigError> {
    if config.tls.fail_if_no_peer_cert && config.tls.verify == Verify::VerifyNone {
        let reason = "requires tls.verify = verify_peer".to_owned();
        return Err(ConfigError::Unusable { key: "tls.fail_if_no_peer_cert", reason });
    }
    let mut enabled = TlsService::ALL.into_iter().filter(|service| service.is_enabled(config));
    enabled.try_for_each(|service| service.settings(config).validate())
}
