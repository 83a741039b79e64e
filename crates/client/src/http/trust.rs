//! The TLS settings of an outgoing connection: trusted CAs and the client certificate.

use super::pinned::PinnedVerifier;
use super::renewing::RenewingVerifier;
use crate::tls::{self, TlsError, insecure::NoVerification};
use std::env;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::client::{Resumption, WebPkiServerVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, Error, InconsistentKeys, RootCertStore, crypto};

/// Where Debian, Alpine and Red Hat keep the system's CAs.
const SYSTEM_PATHS: [&str; 3] =
    ["/etc/ssl/certs", "/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/// The verification of a server's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Against the system's CAs, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR` if either is set.
    System,
    /// Against the CAs of one PEM file only.
    File {
        /// The path of the file.
        path: PathBuf,
        /// The setting or flag that names the file, for errors.
        key: &'static str,
    },
    /// None: traffic is encrypted, but the server is not authenticated.
    AnyCertificate,
}

impl Trust {
    /// Trusts the CA file of the setting `key`, or the system's CAs if `path` is empty.
    pub fn file_or_system(path: &Path, key: &'static str) -> Self {
        if path.as_os_str().is_empty() {
            return Self::System;
        }
        Self::File { path: path.to_owned(), key }
    }

    /// Builds a rustls configuration, for protocols other than HTTP.
    ///
    /// # Errors
    /// Fails if there is no usable CA certificate, or the client certificate is unusable.
    pub fn client_config(&self, identity: Option<Identity>) -> Result<ClientConfig, TlsError> {
        self.roots()?.client_config(identity)
    }

    /// Returns the verifier of [`Self::client_config`], or `None` if any certificate is accepted.
    ///
    /// # Errors
    /// Fails if there is no usable CA certificate.
    #[doc(hidden)]
    pub fn server_verifier(&self) -> Result<Option<Arc<dyn ServerCertVerifier>>, TlsError> {
        if *self == Self::AnyCertificate {
            return Ok(None);
        }
        Ok(Some(Arc::new(RenewingVerifier::new(self)?)))
    }

    pub(super) fn roots(&self) -> Result<Roots, TlsError> {
        match self {
            Self::AnyCertificate => Ok(Roots::Any),
            _ => RenewingVerifier::new(self).map(Roots::Trusted),
        }
    }

    /// Returns the files and directories that change when the CAs do.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        if let Self::File { path, .. } = self {
            return vec![path.clone()];
        }
        let mut paths = Vec::from_iter(env::var_os("SSL_CERT_FILE").map(PathBuf::from));
        paths.extend(env::var_os("SSL_CERT_DIR").iter().flat_map(env::split_paths));
        if paths.is_empty() { SYSTEM_PATHS.map(PathBuf::from).into() } else { paths }
    }

    /// Reads the CAs.
    pub(super) fn verifier(&self) -> Result<PinnedVerifier, TlsError> {
        let (found, reason) = match self {
            Self::File { path, key } => {
                (tls::certificates(key, path)?, format!("{key}: {} has none", path.display()))
            }
            Self::System | Self::AnyCertificate => {
                let mut found = rustls_native_certs::load_native_certs();
                // The library skips a section that follows a byte order mark.
                let named = env::var_os("SSL_CERT_FILE")
                    .and_then(|path| tls::certificates("SSL_CERT_FILE", path.as_ref()).ok());
                found.certs.extend(named.into_iter().flatten());
                let cause = found.errors.first().map(|error| format!(" ({error})"));
                let reason = format!(
                    "the system has none{}; install ca-certificates, or set SSL_CERT_FILE",
                    cause.unwrap_or_default()
                );
                (found.certs, reason)
            }
        };
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(found.iter().cloned());
        if store.is_empty() {
            return Err(TlsError::Verifier(reason));
        }
        let provider = Arc::new(crypto::ring::default_provider());
        let usual = WebPkiServerVerifier::builder_with_provider(store.into(), provider);
        let usual = usual.build().map_err(|error| TlsError::Verifier(error.to_string()))?;
        Ok(PinnedVerifier { usual, trusted: found })
    }
}

/// A client certificate with its private key.
#[derive(Debug)]
pub struct Identity {
    /// The certificate, followed by its intermediates.
    pub chain: Vec<CertificateDer<'static>>,
    /// The private key.
    pub key: PrivateKeyDer<'static>,
}

impl Identity {
    /// Reads a certificate chain and an unencrypted key from PEM files. Each path comes with the
    /// name of its setting, for errors.
    ///
    /// # Errors
    /// Fails if a file is unreadable or lacks its item.
    pub fn read(
        certfile: (&'static str, &Path),
        keyfile: (&'static str, &Path),
    ) -> Result<Self, TlsError> {
        let chain = tls::certificates(certfile.0, certfile.1)?;
        Ok(Self { chain, key: tls::private_key(keyfile.0, keyfile.1)? })
    }
}

/// The server certificates that are accepted.
pub(super) enum Roots {
    None,
    Trusted(RenewingVerifier),
    Any,
}

impl Roots {
    pub(super) fn client_config(
        self,
        identity: Option<Identity>,
    ) -> Result<ClientConfig, TlsError> {
        let provider = Arc::new(crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()?;
        let builder = match self {
            Self::None => builder.with_root_certificates(RootCertStore::empty()),
            Self::Trusted(verifier) => {
                builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
            }
            Self::Any => builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(NoVerification(provider))),
        };
        let mut config = match identity {
            Some(identity) => {
                let resolver = SingleCertAndKey::from(certified_key(identity)?);
                builder.with_client_cert_resolver(Arc::new(resolver))
            }
            None => builder.with_no_client_auth(),
        };
        // A resumed session skips the verifier, so it would outlive the removal of a CA.
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

/// Pairs a certificate with its key. Certificates of every X.509 version are accepted, because
/// their verification is up to the server.
pub(super) fn certified_key(Identity { chain, key }: Identity) -> Result<CertifiedKey, Error> {
    let key = crypto::ring::default_provider().key_provider.load_private_key(key)?;
    let certified = CertifiedKey::new(chain, key);
    // rustls parses only version 3 to compare the keys, but every version embeds the key verbatim.
    let own = certified.end_entity_cert()?;
    let is_in_own = |public: &[u8]| own.windows(public.len()).any(|part| part == public);
    if certified.key.public_key().is_some_and(|public| !is_in_own(&public)) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(certified)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair};
    use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

    #[test]
    fn version_1_certificate_is_accepted_with_its_own_key_only() {
        let [own, other] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let mut der = CertificateParams::default().self_signed(&own).unwrap().der().to_vec();
        let version = der.windows(5).position(|field| field == [0xa0, 3, 2, 1, 2]).unwrap();
        der[version + 4] = 0;
        for (key, is_accepted) in [(own, true), (other, false)] {
            let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
            let identity = Identity { chain: vec![der.clone().into()], key };
            assert_eq!(Trust::AnyCertificate.client_config(Some(identity)).is_ok(), is_accepted);
        }
    }
}
