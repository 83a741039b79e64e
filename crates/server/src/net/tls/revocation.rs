//! Checks a validated certificate path against certificate revocation lists (CRLs).
//!
//! webpki's own check is not used: it rejects the version 1 lists that `openssl ca -gencrl` writes
//! by default, consults only the first list of an issuer, and passes everything if there is none.

mod downloads;
mod files;
pub(super) mod list;

use super::identity::parse;
use super::{TlsError, file_error};
use crate::config::CrlCheck;
use crate::config::tls::{CRL_SOURCE_HTTP, NamedFile, TlsSettings};
use downloads::Downloads;
use files::Files;
use list::{Role, Status};
use std::path::PathBuf;
use std::time::Duration;
use tokio_rustls::rustls::CertificateError;
use tokio_rustls::rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use tracing::warn;

#[cfg(test)]
pub(super) use downloads::REFRESH_SECONDS;

/// The maximum size of a file or download in bytes. A larger one is unusable.
pub(super) const LIST_BYTES_MAX: usize = 32 * 1024 * 1024;

/// A certificate of a validated path, with the key that signed it.
pub(super) struct Link {
    pub(super) certificate: CertificateDer<'static>,
    pub(super) issuer_key: SubjectPublicKeyInfoDer<'static>,
}

/// The revocation check of one listener.
#[derive(Debug)]
pub(super) struct Revocation {
    mode: CrlCheck,
    files: Files,
    downloads: Option<Downloads>,
}

impl Revocation {
    /// Reads the configured lists. Returns `None` if the check is off.
    ///
    /// # Errors
    /// Fails if a file or directory is unreadable or a list is invalid.
    pub(super) fn new(settings: TlsSettings<'_>) -> Result<Option<Self>, TlsError> {
        let own = settings.own;
        if own.crl_check == CrlCheck::Off {
            return Ok(None);
        }
        let (http, paths): (Vec<_>, Vec<_>) =
            own.crl_sources.iter().partition(|source| *source == CRL_SOURCE_HTTP);
        let files = Files::new(paths.into_iter().map(PathBuf::from).collect());
        files.current().map_err(|error| {
            let file = NamedFile { key: settings.names.crl_sources, path: &error.path };
            file_error(file, "revocation lists", error.reason.clone())
        })?;
        let timeout = Duration::from_millis(own.crl_timeout);
        let downloads = (!http.is_empty()).then(|| Downloads::new(timeout));
        Ok(Some(Self { mode: own.crl_check, files, downloads }))
    }

    /// Checks a path, which starts with the client's own certificate. May block for a download.
    pub(super) fn check(&self, path: &[Link], now: UnixTime) -> Result<(), CertificateError> {
        for (at, link) in path.iter().enumerate() {
            let role = if at == 0 { Role::Client } else { Role::Authority };
            if role == Role::Authority && self.mode == CrlCheck::Peer {
                break;
            }
            match self.status(link, role, now)? {
                Status::Revoked => return Err(CertificateError::Revoked),
                Status::Unknown if self.mode != CrlCheck::BestEffort => {
                    return Err(CertificateError::UnknownRevocationStatus);
                }
                Status::Unknown | Status::Good => {}
            }
        }
        Ok(())
    }

    /// Consults all sources. An error rejects the client even with `best_effort`, because it means
    /// that a list which may revoke it was not consulted.
    fn status(&self, link: &Link, role: Role, now: UnixTime) -> Result<Status, CertificateError> {
        let certificate = parse(&link.certificate).ok_or(CertificateError::BadEncoding)?;
        let status_in = |lists: &[list::List]| {
            let each =
                lists.iter().map(|one| one.status(&certificate, role, &link.issuer_key, now));
            each.max().unwrap_or(Status::Unknown)
        };
        let stored = self.files.current().map_err(|error| {
            warn!(path = %error.path.display(), reason = error.reason, "cannot read a CRL");
            CertificateError::UnknownRevocationStatus
        })?;
        let mut status = status_in(&stored);
        let Some(downloads) = self.downloads.as_ref().filter(|_| status != Status::Revoked) else {
            return Ok(status);
        };
        // The path is valid, so a trusted CA has chosen these URLs, not the client.
        for url in list::distribution_points(&certificate) {
            let downloaded = status_in(&downloads.get(url, now)?);
            status = status.max(downloaded);
            if downloaded != Status::Unknown {
                break;
            }
        }
        Ok(status)
    }
}
