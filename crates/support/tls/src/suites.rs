//! Selects the protocol versions and cipher suites that a listener's settings allow. The settings
//! are allow-lists, so skipping an unsupported entry never admits another client.
//!
//! rustls knows the suites only by their IANA names, and RabbitMQ's settings also use OpenSSL's.

use tokio_rustls::rustls::crypto::ring::cipher_suite as ring;
use tokio_rustls::rustls::{SupportedCipherSuite, SupportedProtocolVersion, version};
use tracing::warn;

/// The supported cipher suites with their OpenSSL names, in the default order of preference.
static CIPHERS: [(&str, &SupportedCipherSuite); 9] = [
    ("TLS_AES_256_GCM_SHA384", &ring::TLS13_AES_256_GCM_SHA384),
    ("TLS_AES_128_GCM_SHA256", &ring::TLS13_AES_128_GCM_SHA256),
    ("TLS_CHACHA20_POLY1305_SHA256", &ring::TLS13_CHACHA20_POLY1305_SHA256),
    ("ECDHE-ECDSA-AES256-GCM-SHA384", &ring::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-ECDSA-AES128-GCM-SHA256", &ring::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("ECDHE-ECDSA-CHACHA20-POLY1305", &ring::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("ECDHE-RSA-AES256-GCM-SHA384", &ring::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-RSA-AES128-GCM-SHA256", &ring::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("ECDHE-RSA-CHACHA20-POLY1305", &ring::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];

/// The allowed versions and cipher suites. Each version has a suite, and each suite a version.
#[derive(Debug)]
pub struct Suites {
    pub(crate) versions: Vec<&'static SupportedProtocolVersion>,
    pub(crate) ciphers: Vec<SupportedCipherSuite>,
    /// The configured names that are not supported.
    pub(crate) skipped: Vec<String>,
}

impl Suites {
    /// Logs the configured names that are not supported, if there are any.
    pub fn warn_of_skipped(&self) {
        if !self.skipped.is_empty() {
            let names = self.skipped.join(", ");
            warn!(names, "skipping unsupported TLS versions and ciphers");
        }
    }
}

/// Settings with which no handshake is possible.
#[derive(Debug, thiserror::Error)]
pub enum SuitesError {
    /// A name is not that of any version.
    #[error("`{0}` is not a TLS version; expected tlsv1.2 or tlsv1.3")]
    UnknownVersion(String),
    /// All listed versions are obsolete.
    #[error("only tlsv1.2 and tlsv1.3 are supported")]
    NoVersion,
    /// No listed suite is usable. The text names those that are.
    #[error("no listed cipher suite is supported with the allowed versions; expected any of {0}")]
    NoCipher(String),
}

/// Applies the lists of allowed names. An empty list allows all that are supported.
///
/// # Errors
/// Fails if a version is unknown, or no handshake is possible.
pub fn select(version_names: &[String], cipher_names: &[String]) -> Result<Suites, SuitesError> {
    let mut skipped = Vec::new();
    let mut versions = Vec::new();
    for name in version_names {
        match name.to_ascii_lowercase().as_str() {
            "tlsv1.3" => versions.push(&version::TLS13),
            "tlsv1.2" => versions.push(&version::TLS12),
            "tlsv1.1" | "tlsv1" | "sslv3" => skipped.push(name.clone()),
            _ => return Err(SuitesError::UnknownVersion(name.clone())),
        }
    }
    if version_names.is_empty() {
        versions = vec![&version::TLS13, &version::TLS12];
    } else if versions.is_empty() {
        return Err(SuitesError::NoVersion);
    }
    let possible = || CIPHERS.iter().filter(|(_, suite)| versions.contains(&suite.version()));
    let mut ciphers = Vec::new();
    for name in cipher_names.iter().flat_map(|entry| entry.split(':')) {
        let is_named = |(openssl, suite): &&(&str, &SupportedCipherSuite)| {
            *openssl == name || suite.suite().as_str() == Some(name)
        };
        match possible().find(is_named) {
            Some((_, suite)) => ciphers.push(**suite),
            None => skipped.push(name.to_owned()),
        }
    }
    if cipher_names.is_empty() {
        ciphers.extend(possible().map(|(_, suite)| **suite));
    } else if ciphers.is_empty() {
        let names: Vec<&str> = possible().map(|(name, _)| *name).collect();
        return Err(SuitesError::NoCipher(names.join(", ")));
    }
    versions.retain(|version| ciphers.iter().any(|suite| suite.version() == *version));
    Ok(Suites { versions, ciphers, skipped })
}
