//! Fuzzes the parsers of certificates, revocation lists and keys with seeded mutations. None may
//! panic, and no changed certificate or list may pass verification.

use super::keys::TRADITIONAL;
use crate::certificate::{self, Details, NameKind};
use crate::revocation::list::List;
use crate::testing::{ALL_NAMES, Holder, leaf, list_of, sections};
use crate::{ClientVerifier, Verification, key_file, signed};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rcgen::PublicKeyData as _;
use std::time::Duration;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier as _;

const N_MUTANTS: u64 = 3000;

fn mutants(original: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let mutant = move |seed| {
        let (mut random, mut bytes) = (StdRng::seed_from_u64(seed), original.to_vec());
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(0..bytes.len());
            match random.random_range(0..8) {
                0 => bytes.truncate(at + 1),
                1 => bytes.insert(at, random.random()),
                2..5 => bytes[at] = random.random(),
                _ => bytes[at] ^= 1 << random.random_range(0..8),
            }
        }
        bytes
    };
    (0..N_MUTANTS).map(mutant).filter(move |bytes| bytes != original)
}

#[test]
fn mutated_version_1_certificate_is_never_accepted() {
    let root = Holder::root();
    let settings = Verification { is_mandatory: true, depth: 10, revocation: None };
    let verifier = ClientVerifier::new(settings, vec![root.der.clone()]).unwrap();
    let now = UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000));
    let accepts = |der: &[u8]| verifier.verify_client_cert(&der.into(), &[], now).is_ok();
    let original = root.issue_version_1(leaf("anna")).der;
    assert!(accepts(&original));
    for mutant in mutants(&original) {
        assert!(!accepts(&mutant), "{mutant:02x?}");
    }
}

#[test]
fn mutated_list_never_has_a_valid_signature() {
    let root = Holder::root();
    let original = root.sign_list(&list_of(&[&root.issue(leaf("a"))]));
    let key = root.key.subject_public_key_info();
    let accepts = |der: &[u8]| List::parse_all(der).is_ok() && signed::is_signed_by(der, &key);
    assert!(accepts(&original));
    // The length of a signature varies, so the random mutants do not always reach each tag.
    let retagged = (0..original.len()).filter(|at| original[*at] == 0x30).map(|at| {
        let mut bytes = original.clone();
        bytes[at] = 0x31;
        bytes
    });
    for mutant in mutants(&original).chain(retagged) {
        assert!(!accepts(&mutant), "{mutant:02x?}");
    }
}

#[test]
fn mutated_subject_is_printable_ascii() {
    let original = CertificateDer::from_pem_slice(ALL_NAMES.as_bytes()).unwrap();
    for mutant in mutants(&original) {
        let Some(certificate) = Details::read(&mutant) else { continue };
        assert!(certificate.subject.bytes().all(|byte| (b' '..b'~').contains(&byte)));
        for kind in [NameKind::Dns, NameKind::Ip, NameKind::OtherName] {
            assert_eq!(certificate::alternative_name(&mutant, kind, 50), None);
        }
    }
}

#[test]
fn mutated_key_file_does_not_decrypt_with_a_wrong_password() {
    for mutant in mutants(sections(TRADITIONAL)[3].as_bytes()) {
        let is_labelled = String::from_utf8_lossy(&mutant).contains("\nDEK-Info: ");
        assert!(key_file::parse(&mutant, "rabbit").is_err() || !is_labelled);
    }
}
