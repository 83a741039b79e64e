//! The rustls configurations of a peer connection: mutual TLS 1.3, with rustls's own verifiers.

use crate::certificate::{Expiry, parse};
use crate::identity::Presented;
use crate::{NamedFile, TlsError, provider};
use std::sync::Arc;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig, version};
use x509_parser::prelude::X509Version;

/// Both sides of a node's peer connections.
pub struct PeerConfigs {
    /// For the connections that the node opens.
    pub client: ClientConfig,
    /// For the connections that the node accepts.
    pub server: ServerConfig,
    /// The expiry of each certificate, starting with the node's own.
    pub expiries: Vec<Expiry>,
}

impl PeerConfigs {
    /// Reads the node's certificate and key, and the CAs of all nodes.
    ///
    /// # Errors
    /// Names the first file that is missing or invalid.
    pub fn load(
        certfile: NamedFile<'_>,
        keyfile: NamedFile<'_>,
        cacertfile: NamedFile<'_>,
    ) -> Result<Self, TlsError> {
        let Presented { identity, authorities, expiries } =
            Presented::read(certfile, keyfile, None, Some(cacertfile))?;
        require_version_3(certfile, &identity)?;
        let identity = Arc::new(SingleCertAndKey::from(identity));
        let mut roots = RootCertStore::empty();
        for authority in authorities {
            roots.add(authority)?;
        }
        let roots = Arc::new(roots);
        let provider = Arc::new(provider());
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(|error| TlsError::Verifier(error.to_string()))?;
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&version::TLS13])?
            .with_client_cert_verifier(client_verifier)
            .with_cert_resolver(Arc::clone(&identity) as _);
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])?
            .with_root_certificates(roots)
            .with_client_cert_resolver(identity);
        Ok(Self { client, server, expiries })
    }
}

/// Rejects a version 1 certificate, which has no host name for a peer to verify.
fn require_version_3(certfile: NamedFile<'_>, identity: &CertifiedKey) -> Result<(), TlsError> {
    let own = identity.cert.first().and_then(|own| parse(own));
    if own.is_some_and(|own| own.version() == X509Version::V3) {
        return Ok(());
    }
    let reason = "it is of X.509 version 1 and names no host; sign its request again with \
                  `openssl x509 -req -in CSR -CA CA -CAkey CA_KEY -extfile <(echo \
                  subjectAltName=DNS:HOST)`";
    Err(certfile.error("a node certificate", reason))
}
