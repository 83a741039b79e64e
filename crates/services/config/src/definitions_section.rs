//! The `[definitions]` section.

use crate::tls_section::Verify;
use leveret_settings::values::{self, Secret};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The `[definitions]` section: definitions files to import at every start.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Definitions {
    /// Files to import, or directories whose `*.json` files are imported in name order. Startup
    /// fails if a file cannot be imported.
    #[serde(deserialize_with = "values::one_or_many")]
    pub load: Vec<String>,
    /// Whether to skip the import if the files are unchanged since the last start. This speeds up
    /// starts with many thousands of queues, but objects deleted since then are not recreated.
    pub skip_if_unchanged: bool,
    /// Whether a new broker gets the default user and vhost although it has files to import.
    pub create_default_user: bool,
    /// URL of a further document, which is fetched at every start and imported after the files. A
    /// login in it is sent as basic authentication. Startup fails unless the response is a success
    /// of at most `management.max_body_size`. In `rabbitmq.conf`: `definitions.https.url`, with
    /// `definitions.import_backend = https`.
    pub url: String,
    /// Time limit in milliseconds for fetching `definitions.url`; startup then fails.
    pub timeout: u64,
    /// TLS settings for `definitions.url`.
    pub tls: DefinitionsTls,
}

impl Definitions {
    /// Returns whether a start imports anything.
    #[must_use]
    pub fn has_sources(&self) -> bool {
        !self.load.is_empty() || !self.url.is_empty()
    }
}

impl Default for Definitions {
    fn default() -> Self {
        Self {
            load: Vec::new(),
            skip_if_unchanged: false,
            create_default_user: false,
            url: String::new(),
            timeout: 120_000,
            tls: DefinitionsTls::default(),
        }
    }
}

/// The `[definitions.tls]` section.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct DefinitionsTls {
    /// `verify_peer` checks the server's certificate and host name. With `verify_none`, an
    /// impostor can create users.
    pub verify: Verify,
    /// PEM file with the CA certificates to trust. Defaults to those of the system.
    pub cacertfile: PathBuf,
    /// PEM file with a client certificate.
    pub certfile: PathBuf,
    /// PEM file with its private key. Defaults to `certfile`.
    pub keyfile: PathBuf,
    /// Password of the private key, if it is encrypted.
    pub password: Secret,
    /// Maximum number of intermediate CAs between the server's certificate and a trusted CA. A
    /// longer chain is rejected, as is any with more than 6.
    pub depth: u32,
    /// Allowed cipher suites by OpenSSL or IANA name. An empty list allows all that are supported.
    #[serde(deserialize_with = "values::one_or_many")]
    pub ciphers: Vec<String>,
}

impl Default for DefinitionsTls {
    fn default() -> Self {
        Self {
            verify: Verify::VerifyPeer,
            cacertfile: PathBuf::new(),
            certfile: PathBuf::new(),
            keyfile: PathBuf::new(),
            password: Secret(String::new()),
            depth: 10,
            ciphers: Vec::new(),
        }
    }
}
