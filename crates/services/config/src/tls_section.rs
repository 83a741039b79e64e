//! The TLS section of each listener, such as `[amqp.tls]`.

use leveret_settings::values::{self, Secret};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

pub use leveret_settings::SanType;

/// The entry of `crl_sources` that stands for a certificate's CRL distribution points.
pub const CRL_SOURCE_HTTP: &str = "http";

/// The TLS settings of one kind of listener, such as `[amqp.tls]`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ListenerTls {
    /// PEM file with the server certificate. Defaults to `tls.certfile`.
    pub certfile: Option<PathBuf>,
    /// PEM file with the private key. Defaults to this section's `certfile`, or else `tls.keyfile`.
    pub keyfile: Option<PathBuf>,
    /// Password of the private key, if it is encrypted.
    pub password: Secret,
    /// PEM file with the CA certificates. Defaults to `tls.cacertfile`.
    pub cacertfile: Option<PathBuf>,
    /// `verify_none` or `verify_peer`. Defaults to `tls.verify`.
    pub verify: Option<Verify>,
    /// Whether to reject clients that send no certificate. With `verify_peer`, defaults to
    /// `tls.fail_if_no_peer_cert`.
    pub fail_if_no_peer_cert: Option<bool>,
    /// Maximum number of intermediate CAs between a client certificate and its root. A longer chain
    /// is rejected, as is any with more than 6.
    pub depth: u8,
    /// Allowed protocol versions: `tlsv1.2`, `tlsv1.3`. An empty list allows both.
    #[serde(deserialize_with = "values::one_or_many")]
    pub versions: Vec<String>,
    /// Allowed cipher suites by OpenSSL or IANA name, the preferred one first. An empty list allows
    /// all that are supported.
    #[serde(deserialize_with = "values::one_or_many")]
    pub ciphers: Vec<String>,
    /// Whether the server's order of cipher suites decides instead of the client's.
    pub honor_cipher_order: bool,
    /// Whether clients may resume a session. They never can while `crl_check` is on.
    pub reuse_sessions: bool,
    /// Revocation check of client certificates: `off`, `peer` for the certificate itself, or
    /// `chain` for its intermediate CAs too. Without a current revocation list the client is
    /// rejected. `best_effort` is `chain`, but accepts such a client.
    pub crl_check: CrlCheck,
    /// Sources of certificate revocation lists (CRLs): paths of files or directories, and `http`
    /// for the distribution points that a certificate names.
    #[serde(deserialize_with = "values::one_or_many")]
    pub crl_sources: Vec<String>,
    /// Time in milliseconds to download a revocation list. It is part of the 5 seconds that a
    /// handshake may take.
    pub crl_timeout: u64,
}

impl Default for ListenerTls {
    fn default() -> Self {
        Self {
            certfile: None,
            keyfile: None,
            password: Secret::default(),
            cacertfile: None,
            verify: None,
            fail_if_no_peer_cert: None,
            depth: 10,
            versions: Vec::new(),
            ciphers: Vec::new(),
            honor_cipher_order: false,
            reuse_sessions: true,
            crl_check: CrlCheck::Off,
            crl_sources: vec![CRL_SOURCE_HTTP.to_owned()],
            crl_timeout: 3000,
        }
    }
}

/// The certificates of a client's chain that are checked for revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CrlCheck {
    /// None.
    Off,
    /// The client's own certificate.
    Peer,
    /// All below the root.
    Chain,
    /// All below the root for which a revocation list is available.
    BestEffort,
}

/// The `[amqp.cert_login_san]` section.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SanLogin {
    /// Type of the name: `dns`, `ip`, `email`, `uri` or `other_name`. If set, it overrides
    /// `tls.cert_login_from`, and a certificate without such a name cannot log in.
    #[serde(rename = "type")]
    pub kind: Option<SanType>,
    /// Position among the certificate's names of that type, starting at 0.
    pub index: usize,
}

/// Whether client certificates are verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verify {
    /// Client certificates are not requested.
    #[default]
    VerifyNone,
    /// A client certificate, if sent, must be signed by a configured CA.
    VerifyPeer,
}

/// Gives each optional key of one listener an example value of its type.
pub(super) fn set_example(tls: &mut ListenerTls) {
    for file in [&mut tls.certfile, &mut tls.keyfile, &mut tls.cacertfile] {
        *file = Some(PathBuf::new());
    }
    tls.verify = Some(Verify::VerifyNone);
    tls.fail_if_no_peer_cert = Some(false);
}
