//! Issues certificates and revocation lists, and connects their holders to an AMQP TLS listener.

use super::*;
use crate::config::Config;
use pkcs8::der::asn1::{AnyRef, BitStringRef};
use pkcs8::der::{Decode as _, Encode as _, Tagged as _};
use rcgen::{
    CertificateRevocationListParams, Issuer, KeyIdMethod, RevokedCertParams, SigningKey as _,
    date_time_ymd,
};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio_rustls::rustls::SupportedProtocolVersion;
use tokio_rustls::rustls::sign::CertifiedKey;

/// A certificate with its key.
pub(super) struct Holder {
    pub(super) der: CertificateDer<'static>,
    pub(super) params: CertificateParams,
    pub(super) key: KeyPair,
}

pub(super) fn leaf(name: &str) -> CertificateParams {
    static SERIAL: AtomicU64 = AtomicU64::new(0x80);
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.distinguished_name = distinguished_name(&[(DnType::CommonName, name)]);
    params.serial_number = Some(SERIAL.fetch_add(1, Ordering::Relaxed).into());
    params
}

pub(super) fn ca(name: &str) -> CertificateParams {
    let mut params = leaf(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

pub(super) fn expired(mut params: CertificateParams) -> CertificateParams {
    params.not_after = date_time_ymd(2001, 1, 1);
    params
}

/// Returns a current list that revokes `revoked`.
pub(super) fn list_of(revoked: &[&Holder]) -> CertificateRevocationListParams {
    let entry = |holder: &&Holder| RevokedCertParams {
        serial_number: holder.params.serial_number.clone().unwrap(),
        revocation_time: date_time_ymd(2000, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    CertificateRevocationListParams {
        this_update: date_time_ymd(2000, 1, 1),
        next_update: date_time_ymd(4000, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    }
}

pub(super) fn pem_of(holders: &[&Holder]) -> String {
    let section = |holder: &&Holder| pem::Pem::new("CERTIFICATE", holder.der.to_vec());
    pem::encode_many(&holders.iter().map(section).collect::<Vec<_>>())
}

impl Holder {
    pub(super) fn root() -> Self {
        let (params, key) = (ca("root"), KeyPair::generate().unwrap());
        Self { der: params.self_signed(&key).unwrap().into(), params, key }
    }

    pub(super) fn issue(&self, params: CertificateParams) -> Self {
        let (issuer, key) = (Issuer::from_params(&self.params, &self.key), KeyPair::generate());
        let key = key.unwrap();
        Self { der: params.signed_by(&key, &issuer).unwrap().into(), params, key }
    }

    pub(super) fn issue_version_1(&self, params: CertificateParams) -> Self {
        let holder = self.issue(params);
        Self { der: self.sign_as_version_1(&holder.der).into(), ..holder }
    }

    pub(super) fn sign_list(&self, list: &CertificateRevocationListParams) -> Vec<u8> {
        list.signed_by(&Issuer::from_params(&self.params, &self.key)).unwrap().der().to_vec()
    }

    /// Removes the version and the extensions of a certificate or list, and signs it again.
    pub(super) fn sign_as_version_1(&self, der: &[u8]) -> Vec<u8> {
        let [content, algorithm, _] = signed::split(der).unwrap();
        let content = content.to_der().unwrap();
        let mut fields = Vec::<AnyRef<'_>>::from_der(&content).unwrap().split_off(1);
        fields.retain(|field| !field.tag().is_context_specific());
        let content = fields.to_der().unwrap();
        let signature = self.key.sign(&content).unwrap();
        let signature = BitStringRef::from_bytes(&signature).unwrap().to_der().unwrap();
        let any = |der| AnyRef::from_der(der).unwrap();
        vec![any(&content), algorithm, any(&signature)].to_der().unwrap()
    }
}

/// The configuration of a listener that demands client certificates, with its files and root CA.
pub(super) struct Listener {
    files: Files,
    pub(super) root: Holder,
    pub(super) config: Config,
}

impl Listener {
    pub(super) fn new(name: &str) -> Self {
        let files = Files::new(name);
        let mut config = Config { tls: files.mutual(true), ..Config::default() };
        config.amqp.tls_listen = vec!["127.0.0.1:0".to_owned()];
        let this = Self { files, root: Holder::root(), config };
        this.trust(&[&this.root]);
        this.present(&this.root.issue(leaf("localhost")));
        this
    }

    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.files.dir.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, content).unwrap();
        path
    }

    pub(super) fn trust(&self, authorities: &[&Holder]) {
        self.write("ca.pem", pem_of(authorities));
    }

    pub(super) fn present(&self, server: &Holder) {
        self.write("server.pem", pem_of(&[server]));
        self.write("server.key", server.key.serialize_pem());
    }

    pub(super) fn acceptor(&self) -> Acceptor {
        listener_acceptor(TlsService::Amqp.settings(&self.config)).unwrap()
    }

    pub(super) fn load_error(&self) -> String {
        Acceptors::load(&self.config).map(drop).unwrap_err().to_string()
    }

    /// Returns a client that trusts only the root, and presents `chain` if it is not empty.
    pub(super) fn client(
        &self,
        chain: &[&Holder],
        version: &'static SupportedProtocolVersion,
    ) -> TlsConnector {
        let mut roots = RootCertStore::empty();
        roots.add(self.root.der.clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(provider()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots);
        let Some(own) = chain.first() else {
            return Arc::new(builder.with_no_client_auth()).into();
        };
        let key = PrivateKeyDer::try_from(own.key.serialize_der()).unwrap();
        let key = provider().key_provider.load_private_key(key).unwrap();
        let own = CertifiedKey::new(chain.iter().map(|one| one.der.clone()).collect(), key);
        Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))).into()
    }

    /// Connects with each protocol version. Returns `ok`, or the server's error.
    pub(super) async fn verdict_of(&self, acceptor: &Acceptor, chain: &[&Holder]) -> String {
        let mut verdicts = Vec::new();
        for version in rustls::ALL_VERSIONS {
            let session = handshake(acceptor.clone(), self.client(chain, version)).await;
            let error = session.err().map_or_else(|| "ok".to_owned(), |error| error.to_string());
            let error = error.trim_start_matches("invalid peer certificate: ");
            verdicts.push(error.split(':').next().unwrap().to_owned());
        }
        assert_eq!(verdicts[0], verdicts[1]);
        verdicts.remove(0)
    }

    pub(super) async fn verdict(&self, chain: &[&Holder]) -> String {
        self.verdict_of(&self.acceptor(), chain).await
    }
}
