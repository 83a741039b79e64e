//! Reads a private key from a PEM file: plain, encrypted PKCS #8, or encrypted in OpenSSL's
//! traditional format. No error contains the password or any part of the key.
//!
//! rustls reads only plain keys. The `pkcs8` crate decrypts PKCS #8; the key derivation of the
//! traditional format is written out here.

use crate::{NamedFile, TlsError, normalize_pem};
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt as _, KeyInit, KeyIvInit as _};
use md5::{Digest as _, Md5};
use pem::Pem;
use pkcs8::EncryptedPrivateKeyInfo;
use pkcs8::der::Decode as _;
use pkcs8::der::asn1::AnyRef;
use std::path::Path;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;

/// A key's password, with the setting that holds it.
#[derive(Clone, Copy)]
pub struct Password<'a> {
    /// The setting, for errors.
    pub key: &'static str,
    /// The password, which is empty if the setting is not set.
    pub secret: &'a str,
}

/// The reason why a file yields no key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum KeyError {
    Malformed,
    NoPassword,
    WrongPassword,
    UnsupportedEncryption,
}

/// Reads a client's private key. No setting supplies a password for it. `key` names the setting or
/// flag in errors.
///
/// # Errors
/// Fails if the file is unreadable or contains no plain key.
pub fn private_key(key: &'static str, path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    read(NamedFile { key, path }, None, parse_plain_first)
}

/// Returns a client's private key from the contents of a PEM file. `password` may be empty.
#[must_use]
pub fn private_key_in(text: &[u8], password: &str) -> Option<PrivateKeyDer<'static>> {
    parse_plain_first(text, password).ok()
}

/// Reads the first private key of a listener's or node's file. `password` is `None` if no setting
/// can supply one.
pub(crate) fn first_key(
    file: NamedFile<'_>,
    password: Option<Password<'_>>,
) -> Result<PrivateKeyDer<'static>, TlsError> {
    read(file, password, parse)
}

fn read(
    file: NamedFile<'_>,
    password: Option<Password<'_>>,
    parse: fn(&[u8], &str) -> Result<PrivateKeyDer<'static>, KeyError>,
) -> Result<PrivateKeyDer<'static>, TlsError> {
    let what = "a private key";
    let text = file.read(what)?;
    let path = file.path.display();
    parse(&text, password.map_or("", |password| password.secret)).map_err(|error| {
        let reason = match (error, password) {
            (KeyError::Malformed, _) => "the file contains no valid PEM private key".to_owned(),
            (_, None) => {
                format!("the key is encrypted; decrypt it with `openssl pkey -in {path} -out NEW`")
            }
            (KeyError::NoPassword, Some(Password { key, .. })) => {
                format!("the key is encrypted, and {key} is not set")
            }
            (KeyError::WrongPassword, Some(Password { key, .. })) => {
                format!("{key} does not decrypt the key")
            }
            (KeyError::UnsupportedEncryption, _) => format!(
                "the key's encryption is not supported; convert it with \
                 `openssl pkey -provider legacy -provider default -in {path} -aes256 -out NEW`"
            ),
        };
        file.error(what, reason)
    })
}

/// Like [`parse`], but a plain key also wins over an encrypted one before it.
fn parse_plain_first(text: &[u8], password: &str) -> Result<PrivateKeyDer<'static>, KeyError> {
    PrivateKeyDer::from_pem_slice(&normalize_pem(text)).or_else(|_| parse(text, password))
}

pub(crate) fn parse(text: &[u8], password: &str) -> Result<PrivateKeyDer<'static>, KeyError> {
    let text = &normalize_pem(text);
    let sections = pem::parse_many(text).unwrap_or_default();
    let first = sections.iter().find(|section| section.tag().ends_with("PRIVATE KEY"));
    let Some(section) = first.filter(|section| is_encrypted(section)) else {
        return PrivateKeyDer::from_pem_slice(text).map_err(|_| KeyError::Malformed);
    };
    // The empty password may be the right one.
    decrypt(section, password)
        .map_err(|error| if password.is_empty() { KeyError::NoPassword } else { error })
}

fn decrypt(section: &Pem, password: &str) -> Result<PrivateKeyDer<'static>, KeyError> {
    let der = match section.headers().get("DEK-Info") {
        Some(parameters) => decrypt_traditional(parameters, section.contents(), password)?,
        None => decrypt_pkcs8(section.contents(), password)?,
    };
    // One wrong password in 256 yields valid padding.
    AnyRef::from_der(&der).map_err(|_| KeyError::WrongPassword)?;
    PrivateKeyDer::try_from(der).map_err(|_| KeyError::WrongPassword)
}

fn is_encrypted(section: &Pem) -> bool {
    section.tag() == "ENCRYPTED PRIVATE KEY" || section.headers().get("DEK-Info").is_some()
}

fn decrypt_pkcs8(der: &[u8], password: &str) -> Result<Vec<u8>, KeyError> {
    let encrypted = EncryptedPrivateKeyInfo::from_der(der).ok();
    let encrypted = encrypted.filter(|key| key.encryption_algorithm.pbes2().is_some());
    let decrypted = encrypted.ok_or(KeyError::UnsupportedEncryption)?.decrypt(password);
    Ok(decrypted.map_err(|_| KeyError::WrongPassword)?.as_bytes().to_vec())
}

/// Decrypts a key whose `DEK-Info` header is `parameters`: the cipher and its hexadecimal IV.
fn decrypt_traditional(parameters: &str, data: &[u8], password: &str) -> Result<Vec<u8>, KeyError> {
    let (cipher, iv) = parameters.split_once(',').ok_or(KeyError::Malformed)?;
    let iv = iv.trim();
    let byte = |at: usize| u8::from_str_radix(iv.get(at..at + 2)?, 16).ok();
    let iv: Option<Vec<u8>> = (0..iv.len()).step_by(2).map(byte).collect();
    let decrypt = match cipher {
        "AES-128-CBC" => decrypt_cbc::<aes::Aes128>,
        "AES-192-CBC" => decrypt_cbc::<aes::Aes192>,
        "AES-256-CBC" => decrypt_cbc::<aes::Aes256>,
        "DES-EDE3-CBC" => decrypt_cbc::<des::TdesEde3>,
        "DES-CBC" => decrypt_cbc::<des::Des>,
        _ => return Err(KeyError::UnsupportedEncryption),
    };
    decrypt(&iv.ok_or(KeyError::Malformed)?, data, password)
}

fn decrypt_cbc<C: BlockCipherDecrypt + KeyInit>(
    iv: &[u8],
    data: &[u8],
    password: &str,
) -> Result<Vec<u8>, KeyError> {
    // openssl: EVP_BytesToKey with one round of MD5, salted with the start of the IV
    let salt = iv.get(..8).ok_or(KeyError::Malformed)?;
    let first = Md5::new().chain_update(password).chain_update(salt).finalize();
    let second = Md5::new().chain_update(first).chain_update(password).chain_update(salt);
    let key: Vec<u8> = first.into_iter().chain(second.finalize()).take(C::key_size()).collect();
    let cipher = cbc::Decryptor::<C>::new_from_slices(&key, iv).map_err(|_| KeyError::Malformed)?;
    cipher.decrypt_padded_vec::<Pkcs7>(data).map_err(|_| KeyError::WrongPassword)
}
