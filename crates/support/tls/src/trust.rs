//! The CAs that an outgoing connection trusts.

use crate::{Identity, ServerVerifier, TlsError, certificates};
use std::env;
use std::path::{Path, PathBuf};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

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
        ServerVerifier::new(self)?.client_config(identity)
    }

    /// Returns the files and directories that change when the CAs do.
    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        match self {
            Self::File { path, .. } => return vec![path.clone()],
            Self::AnyCertificate => return Vec::new(),
            Self::System => {}
        }
        let mut paths = Vec::from_iter(env::var_os("SSL_CERT_FILE").map(PathBuf::from));
        paths.extend(env::var_os("SSL_CERT_DIR").iter().flat_map(env::split_paths));
        if paths.is_empty() { SYSTEM_PATHS.map(PathBuf::from).into() } else { paths }
    }

    /// Reads the CAs. Returns `None` if any certificate is accepted.
    pub(crate) fn read(&self) -> Result<Option<Authorities>, TlsError> {
        let (found, reason) = match self {
            Self::File { path, key } => {
                (certificates(key, path)?, format!("{key}: {} has none", path.display()))
            }
            Self::AnyCertificate => return Ok(None),
            Self::System => {
                let mut found = rustls_native_certs::load_native_certs();
                // The library skips a section that follows a byte order mark.
                let named = env::var_os("SSL_CERT_FILE")
                    .and_then(|path| certificates("SSL_CERT_FILE", path.as_ref()).ok());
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
        Ok(Some(Authorities { store, certificates: found }))
    }
}

/// The trusted CAs, parsed and as they were read.
#[derive(Debug)]
pub(crate) struct Authorities {
    pub(crate) store: RootCertStore,
    pub(crate) certificates: Vec<CertificateDer<'static>>,
}
