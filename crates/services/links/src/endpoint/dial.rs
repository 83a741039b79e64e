//! Opens the byte stream to an endpoint: in the process, over TCP or over TLS.
//!
//! The user who defines a link chooses the PEM files, so no error quotes their content.

use std::io::Read as _;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use leveret_tls::{Identity, TlsError, Trust};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};

use super::options::TlsOptions;
use super::{Address, Endpoint};
use crate::error::printable;
use crate::{Host, LinkError, Transport};

/// The maximum size of a PEM file. A larger file fails the attempt.
pub(super) const PEM_BYTES_MAX: u64 = 4 << 20;

impl Endpoint {
    /// Connects. The caller limits the time.
    pub(crate) async fn dial(&self, local: &dyn Host) -> Result<Box<dyn Transport>, LinkError> {
        let (host, port) = match &self.address {
            Address::Local(identity) => return local.connect(*identity).await,
            Address::Remote { host, port, is_tls: false } => {
                return Ok(Box::new(connect(host, *port).await?));
            }
            Address::Remote { host, port, is_tls: true } => (host, *port),
        };
        let options = self.options.tls.clone();
        let name = ServerName::try_from(options.server_name.as_ref().unwrap_or(host).clone())
            .map_err(|_| LinkError::new("the TLS server name is invalid"))?;
        let config = tokio::task::spawn_blocking(move || current_config(&options))
            .await
            .map_err(|_| LinkError::new("loading the TLS files was interrupted"))??;
        let stream = connect(host, port).await?;
        let handshake = TlsConnector::from(config).connect(name, stream);
        match Box::pin(handshake).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(LinkError::new(printable(&format!("TLS handshake failed: {error}")))),
        }
    }
}

async fn connect(host: &str, port: u16) -> Result<TcpStream, LinkError> {
    let failed = |error| LinkError::new(format!("cannot connect: {error}"));
    let stream = TcpStream::connect((host, port)).await.map_err(failed)?;
    leveret_client::socket::prepare(&stream).map_err(failed)?;
    Ok(stream)
}

/// The TLS configuration from the last attempt whose files were valid. Clones share it, and it
/// makes no two definitions differ.
#[derive(Clone, Default)]
pub(super) struct LastValid(Arc<Mutex<Option<Arc<ClientConfig>>>>);

impl PartialEq for LastValid {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for LastValid {}

/// Reads the files on every attempt, so that a reconnect uses renewed certificates. While they are
/// invalid, the previous ones stay in use. Blocks.
pub(super) fn current_config(options: &TlsOptions) -> Result<Arc<ClientConfig>, LinkError> {
    let loaded = client_config(options);
    let mut last = options.last_valid.0.lock().unwrap_or_else(PoisonError::into_inner);
    match (loaded, &*last) {
        (Ok(config), _) => Ok(Arc::clone(last.insert(Arc::new(config)))),
        (Err(error), Some(previous)) => {
            tracing::warn!("{error}; the link keeps its previous certificates");
            Ok(Arc::clone(previous))
        }
        (Err(error), None) => Err(error),
    }
}

pub(super) fn client_config(options: &TlsOptions) -> Result<ClientConfig, LinkError> {
    let trust = match &options.cacertfile {
        _ if options.skips_verification => Trust::AnyCertificate,
        Some(path) => {
            certificates("cacertfile", path)?;
            Trust::File { path: path.clone(), key: "cacertfile" }
        }
        None => Trust::System,
    };
    let identity = match (&options.certfile, &options.keyfile) {
        (Some(certfile), keyfile) => Some(Identity {
            chain: certificates("certfile", certfile)?,
            key: private_key(keyfile.as_ref().unwrap_or(certfile), options)?,
        }),
        (None, Some(_)) => return Err(LinkError::new("keyfile requires certfile")),
        (None, None) => None,
    };
    let mut config = trust.client_config(identity).map_err(|error| match error {
        TlsError::Pem { key, path, .. } => file_error(key, &path, "it cannot be read"),
        other => LinkError::new(printable(&other.to_string())),
    })?;
    config.enable_sni = !options.omits_sni;
    Ok(config)
}

fn certificates(key: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, LinkError> {
    leveret_tls::certificates_in(&read(key, path)?)
        .map_err(|_| file_error(key, path, "it contains no valid PEM certificate"))
}

fn private_key(path: &Path, options: &TlsOptions) -> Result<PrivateKeyDer<'static>, LinkError> {
    let password = options.key_password.as_deref().unwrap_or_default();
    leveret_tls::private_key_in(&read("keyfile", path)?, password).ok_or_else(|| {
        let reason =
            "it contains no plain private key, and no encrypted key that password decrypts";
        file_error("keyfile", path, reason)
    })
}

/// Reads a regular file. Opening a FIFO or a device could block for ever, as could reading a file
/// in `/proc`, which reports a size of zero.
fn read(key: &str, path: &Path) -> Result<Vec<u8>, LinkError> {
    let failed = |error: std::io::Error| file_error(key, path, &error.to_string());
    let metadata = std::fs::metadata(path).map_err(failed)?;
    if !metadata.is_file() || !(1..=PEM_BYTES_MAX).contains(&metadata.len()) {
        let reason = format!("it is not a regular file of 1 to {PEM_BYTES_MAX} bytes");
        return Err(file_error(key, path, &reason));
    }
    let mut text = Vec::new();
    let file = std::fs::File::open(path).map_err(failed)?;
    file.take(PEM_BYTES_MAX).read_to_end(&mut text).map_err(failed)?;
    Ok(text)
}

fn file_error(key: &str, path: &Path, reason: &str) -> LinkError {
    LinkError::new(format!("{key} {}: {reason}", printable(&path.to_string_lossy())))
}
