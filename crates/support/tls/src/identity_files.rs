//! A client certificate that follows its files. Each handshake checks for a change.

use crate::{Identity, Renewing, TlsError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{ClientConfig, SignatureScheme};

/// The settings and paths of the certificate and the key.
type Files = [(&'static str, PathBuf); 2];

/// A client certificate and its key, which are read again when their files change.
#[derive(Debug)]
pub struct IdentityFiles {
    files: Files,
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
        let files = [certfile, keyfile].map(|(key, path)| (key, path.to_owned()));
        let paths = files.iter().map(|(_, path)| path.clone()).collect();
        Ok(Self { identity: Renewing::new(paths, || load(&files))?, files })
    }

    /// Makes the connections of `config` present this certificate.
    pub fn present(self, config: &mut ClientConfig) {
        config.client_auth_cert_resolver = Arc::new(self);
    }
}

impl ResolvesClientCert for IdentityFiles {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.identity.current(|_| load(&self.files)))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn load([certfile, keyfile]: &Files) -> Result<CertifiedKey, TlsError> {
    Ok(Identity::read((certfile.0, &certfile.1), (keyfile.0, &keyfile.1))?.certify()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ServerVerifier, Trust};
    use std::fs;
    use std::time::Duration;
    use tokio_rustls::rustls::client::danger::ServerCertVerifier as _;
    use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};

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
        let verifier = ServerVerifier::new(&Trust::file_or_system(&certfile, "ca")).unwrap();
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
