//! Issues certificates and revocation lists for tests.

use crate::signed;
use pkcs8::der::asn1::{AnyRef, BitStringRef};
use pkcs8::der::{Decode as _, Encode as _, Tagged as _};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, SigningKey as _, date_time_ymd,
};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio_rustls::rustls::pki_types::CertificateDer;

/// A certificate with its key.
pub struct Holder {
    /// The certificate.
    pub der: CertificateDer<'static>,
    /// The contents of the certificate.
    pub params: CertificateParams,
    /// The private key.
    pub key: KeyPair,
}

/// Returns the contents of a certificate for `localhost` with the common name `name`.
pub fn leaf(name: &str) -> CertificateParams {
    static SERIAL: AtomicU64 = AtomicU64::new(0x80);
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(SERIAL.fetch_add(1, Ordering::Relaxed).into());
    params
}

/// Like [`leaf`], for a CA.
pub fn ca(name: &str) -> CertificateParams {
    let mut params = leaf(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// Ends the validity in the past.
pub fn expired(mut params: CertificateParams) -> CertificateParams {
    params.not_after = date_time_ymd(2001, 1, 1);
    params
}

/// Returns a current list that revokes `revoked`.
pub fn list_of(revoked: &[&Holder]) -> CertificateRevocationListParams {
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

/// Returns the certificates as a PEM file.
pub fn pem_of(holders: &[&Holder]) -> String {
    let section = |holder: &&Holder| pem::Pem::new("CERTIFICATE", holder.der.to_vec());
    pem::encode_many(&holders.iter().map(section).collect::<Vec<_>>())
}

impl Holder {
    /// Creates a self-signed CA.
    pub fn root() -> Self {
        let (params, key) = (ca("root"), KeyPair::generate().unwrap());
        Self { der: params.self_signed(&key).unwrap().into(), params, key }
    }

    /// Issues a certificate for a new key.
    pub fn issue(&self, params: CertificateParams) -> Self {
        let (issuer, key) = (Issuer::from_params(&self.params, &self.key), KeyPair::generate());
        let key = key.unwrap();
        Self { der: params.signed_by(&key, &issuer).unwrap().into(), params, key }
    }

    /// Like [`Self::issue`], in X.509 version 1.
    pub fn issue_version_1(&self, params: CertificateParams) -> Self {
        let holder = self.issue(params);
        Self { der: self.sign_as_version_1(&holder.der).into(), ..holder }
    }

    /// Returns a signed revocation list in DER.
    pub fn sign_list(&self, list: &CertificateRevocationListParams) -> Vec<u8> {
        list.signed_by(&Issuer::from_params(&self.params, &self.key)).unwrap().der().to_vec()
    }

    /// Removes the version and the extensions of a certificate or list, and signs it again.
    pub fn sign_as_version_1(&self, der: &[u8]) -> Vec<u8> {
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

/// Returns the sections of a PEM file.
pub fn sections(text: &str) -> Vec<String> {
    text.split("-----BEGIN").skip(1).map(|rest| format!("-----BEGIN{rest}")).collect()
}

/// A plain key, and then the same key in PKCS #8 with each cipher and the password `hare`.
pub const PKCS8: &str = include_str!("../fixtures/pkcs8-keys.pem");

/// A key whose encryption is not supported.
pub const PKCS12: &str = include_str!("../fixtures/pkcs12-key.pem");

/// A certificate with many subject attributes and every type of subject alternative name.
pub const ALL_NAMES: &str = include_str!("../fixtures/all-names.pem");
