//! Checks a validated certificate path against certificate revocation lists (CRLs).
//!
//! webpki's own check is not used. It rejects the version 1 lists that `openssl ca -gencrl` writes
//! by default, consults only the first list of an issuer, and hashes that list in every handshake.
//! Its expiry policies make an outdated list an error or current, whereas `best_effort` needs one
//! that still revokes, but vouches for no certificate.

mod downloads;
mod files;
pub(crate) mod list;

use crate::certificate::parse;
use crate::{NamedFile, TlsError};
use downloads::Downloads;
use files::Files;
use list::{Role, Status};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::rustls::CertificateError;
use tokio_rustls::rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use tracing::warn;

pub use downloads::{Downloader, REFRESH_SECONDS};

/// The maximum size of a file or download in bytes. A larger one is unusable.
pub const LIST_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The settings of a revocation check.
#[derive(Debug)]
pub struct RevocationOptions {
    /// The certificates that are checked.
    pub mode: Mode,
    /// The setting that names the sources, for errors.
    pub key: &'static str,
    /// The files and directories that contain lists.
    pub paths: Vec<PathBuf>,
    /// The client for distribution points. Without one, they are not consulted.
    pub downloader: Option<Arc<dyn Downloader>>,
    /// The time limit of a download.
    pub timeout: Duration,
}

/// The certificates of a client's path that are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The client's own.
    Peer,
    /// All below the root.
    Chain,
    /// All below the root for which a current list is available.
    BestEffort,
}

/// A certificate of a validated path, with the key that signed it.
pub(crate) struct Issued {
    pub(crate) certificate: CertificateDer<'static>,
    pub(crate) issuer_key: SubjectPublicKeyInfoDer<'static>,
}

/// The revocation check of one listener.
#[derive(Debug)]
pub(crate) struct Revocation {
    mode: Mode,
    files: Files,
    downloads: Option<Downloads>,
}

impl Revocation {
    /// Reads the configured lists.
    ///
    /// # Errors
    /// Fails if a file or directory is unreadable or a list is invalid.
    pub(crate) fn new(options: RevocationOptions) -> Result<Self, TlsError> {
        let RevocationOptions { mode, key, paths, downloader, timeout } = options;
        let files = Files::new(paths);
        files.current().map_err(|error| {
            NamedFile { key, path: &error.path }.error("revocation lists", &error.reason)
        })?;
        let downloads = downloader.map(|downloader| Downloads::new(downloader, timeout));
        Ok(Self { mode, files, downloads })
    }

    /// Checks a path, which starts with the client's own certificate. May block for a download.
    pub(crate) fn check(&self, path: &[Issued], now: UnixTime) -> Result<(), CertificateError> {
        for (at, issued) in path.iter().enumerate() {
            let role = if at == 0 { Role::Client } else { Role::Authority };
            if role == Role::Authority && self.mode == Mode::Peer {
                break;
            }
            match self.status(issued, role, now)? {
                Status::Revoked => return Err(CertificateError::Revoked),
                Status::Unknown if self.mode != Mode::BestEffort => {
                    return Err(CertificateError::UnknownRevocationStatus);
                }
                Status::Unknown | Status::Good => {}
            }
        }
        Ok(())
    }

    /// Consults all sources. An error rejects the client even with `best_effort`, because it means
    /// that a list which may revoke it was not consulted.
    fn status(
        &self,
        issued: &Issued,
        role: Role,
        now: UnixTime,
    ) -> Result<Status, CertificateError> {
        let certificate = parse(&issued.certificate).ok_or(CertificateError::BadEncoding)?;
        let status_in = |lists: &[list::List]| {
            let each =
                lists.iter().map(|one| one.status(&certificate, role, &issued.issuer_key, now));
            each.max().unwrap_or(Status::Unknown)
        };
        let stored = self.files.current().map_err(|error| {
            warn!(path = %error.path.display(), reason = error.reason, "cannot read a CRL");
            CertificateError::UnknownRevocationStatus
        })?;
        let mut status = status_in(&stored);
        if status == Status::Revoked {
            return Ok(status);
        }
        let Some(downloads) = self.downloads.as_ref() else { return Ok(status) };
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
