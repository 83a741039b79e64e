//! The CAs and the client certificate of outgoing connections, which follow their files. Each
//! handshake checks for a change.

use super::pinned::PinnedVerifier;
use super::trust::{Identity, Trust, certified_key};
use crate::tls::{FileWatch, TlsError};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

/// The value that some files held when they were last valid.
#[derive(Debug)]
struct Renewing<T> {
    paths: Vec<PathBuf>,
    state: Mutex<(FileWatch, Arc<T>)>,
}

impl<T> Renewing<T> {
    fn new(
        paths: Vec<PathBuf>,
        load: impl FnOnce() -> Result<T, TlsError>,
    ) -> Result<Self, TlsError> {
        let watch = FileWatch::new(&paths);
        Ok(Self { state: Mutex::new((watch, Arc::new(load()?))), paths })
    }

    fn current(&self, load: impl FnOnce() -> Result<T, TlsError>) -> Arc<T> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(renewed) = state.0.reload(&self.paths, load) {
            state.1 = Arc::new(renewed);
        }
        Arc::clone(&state.1)
    }
}

/// Verifies servers against the current CAs of a [`Trust`].
#[derive(Debug)]
pub(super) struct RenewingVerifier {
    trust: Trust,
    verifier: Renewing<PinnedVerifier>,
}

impl RenewingVerifier {
    pub(super) fn new(trust: &Trust) -> Result<Self, TlsError> {
        let verifier = Renewing::new(trust.paths(), || trust.verifier())?;
        Ok(Self { trust: trust.clone(), verifier })
    }

    fn current(&self) -> Arc<PinnedVerifier> {
        self.verifier.current(|| self.trust.verifier())
    }
}

impl ServerCertVerifier for RenewingVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.current().verify_server_cert(certificate, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current().verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.current().verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current().supported_verify_schemes()
    }
}

/// A client certificate and its key, which are read again when their files change.
#[doc(hidden)]
#[derive(Debug)]
pub struct IdentityFiles {
    /// The names of the settings for the certificate and the key.
    keys: [&'static str; 2],
    identity: Renewing<CertifiedKey>,
}

impl IdentityFiles {
    /// Like [`Identity::read`].
    ///
    /// # Errors
    /// Fails if a file is invalid, or the key is not the certificate's.
    pub fn read(
        certfile: (&'static str, &Path),
        keyfile: (&'static str, &Path),
    ) -> Result<Self, TlsError> {
        let paths = vec![certfile.1.to_owned(), keyfile.1.to_owned()];
        let identity = Renewing::new(paths, || load(certfile, keyfile))?;
        Ok(Self { keys: [certfile.0, keyfile.0], identity })
    }

    /// Makes the connections of `config` present this certificate.
    pub fn present(self, config: &mut ClientConfig) {
        config.client_auth_cert_resolver = Arc::new(self);
    }
}

fn load(
    certfile: (&'static str, &Path),
    keyfile: (&'static str, &Path),
) -> Result<CertifiedKey, TlsError> {
    Ok(certified_key(Identity::read(certfile, keyfile)?)?)
}

impl ResolvesClientCert for IdentityFiles {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let file = |index: usize| (self.keys[index], &*self.identity.paths[index]);
        Some(self.identity.current(|| load(file(0), file(1))))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::time::Duration;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the files settle in real time")]
    fn outgoing_connections_follow_their_files() {
        let directory = std::env::temp_dir().join(format!("leveret-renew-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let (certfile, keyfile) = (directory.join("certificate"), directory.join("key"));
        let renew = || {
            let new = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
            fs::write(&certfile, new.cert.pem()).unwrap();
            fs::write(&keyfile, new.signing_key.serialize_pem()).unwrap();
            new.cert.der().clone()
        };
        let old = renew();
        let verifier = RenewingVerifier::new(&Trust::file_or_system(&certfile, "ca")).unwrap();
        let identity = IdentityFiles::read(("cert", &certfile), ("key", &keyfile)).unwrap();
        let name = ServerName::try_from("localhost").unwrap();
        let trusts = |certificate| {
            verifier.verify_server_cert(certificate, &[], &name, &[], UnixTime::now()).is_ok()
        };
        let presents = |certificate| identity.resolve(&[], &[]).unwrap().cert[0] == certificate;
        assert!(trusts(&old) && presents(old.clone()));

        let new = renew();
        let is_renewed = || {
            std::thread::sleep(Duration::from_millis(50));
            trusts(&new) && presents(new.clone())
        };
        assert!((0..600).any(|_| is_renewed()));
        assert!(!trusts(&old));

        fs::remove_dir_all(&directory).unwrap();
        assert!(trusts(&new) && presents(new.clone()), "the last valid files stay in use");
    }
}
