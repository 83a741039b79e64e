//! Decrypts the values that `rabbitmqctl encode` and `encrypt_conf_value` print, with the
//! passphrase and the parameters of the setting `config_entry_decoder`. No error quotes a value.

mod scheme;

use crate::erlang::{Term, external};
use crate::error::{ConfigError, UNREADABLE_PASSPHRASE};
use crate::files::Files;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::pbkdf2::{PBKDF2_HMAC_SHA256, PBKDF2_HMAC_SHA512};
use scheme::{Cipher, HASH_NAMES, Scheme, hash_named};
use std::num::NonZeroU32;
use std::path::Path;

/// The setting of the application `rabbit`.
pub(super) const SETTING: &str = "config_entry_decoder";

/// The start of an encrypted value in `rabbitmq.conf`.
pub(super) const PREFIX: &str = "encrypted:";

/// The maximum number of PBKDF2 iterations, which bounds the time per value. More are an error.
const ITERATIONS_MAX: u32 = 10_000_000;

/// The defaults of current releases of RabbitMQ, and those of earlier ones. A value does not name
/// its parameters, so each is tried.
const DEFAULTS: [Scheme; 2] = [
    Scheme { cipher: Cipher::Aes128, hash: PBKDF2_HMAC_SHA256, iterations: NonZeroU32::MIN },
    Scheme {
        cipher: Cipher::Aes256,
        hash: PBKDF2_HMAC_SHA512,
        iterations: NonZeroU32::MIN.saturating_add(999),
    },
];

/// Decrypts values, and keeps their texts out of later errors.
pub(super) struct Decoder<'a> {
    /// The value of [`SETTING`]. As in RabbitMQ, it is checked only once a value needs it.
    setting: Term,
    files: &'a Files,
    plaintexts: Vec<String>,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(setting: Option<Term>, files: &'a Files) -> Self {
        Self { setting: setting.unwrap_or(Term::List(Vec::new())), files, plaintexts: Vec::new() }
    }

    /// Replaces every `{encrypted, Value}` in a term with its plaintext.
    ///
    /// # Errors
    /// Returns the reason why a value cannot be decrypted.
    pub(super) fn decrypt_term(&mut self, term: &mut Term) -> Result<(), String> {
        if let Some(encoded) = value_of(term, "encrypted").and_then(text_of) {
            *term = self.decrypt(encoded)?;
            return Ok(());
        }
        match term {
            Term::List(items) | Term::Tuple(items) => {
                items.iter_mut().try_for_each(|item| self.decrypt_term(item))
            }
            Term::Map(pairs) => pairs.iter_mut().try_for_each(|(_, item)| self.decrypt_term(item)),
            _ => Ok(()),
        }
    }

    /// Decrypts the text after [`PREFIX`].
    ///
    /// # Errors
    /// Returns the reason why the value cannot be decrypted, or is no text.
    pub(super) fn decrypt_text(&mut self, encoded: &str) -> Result<String, String> {
        let text = match self.decrypt(encoded)? {
            Term::Integer(number) => Some(number.to_string()),
            Term::Float(number) => Some(number.to_string()),
            Term::List(items) if items.is_empty() => Some(String::new()),
            other => other.as_text().map(str::to_owned),
        };
        text.ok_or_else(|| "the decrypted value is neither a UTF-8 text nor a number".to_owned())
    }

    /// Masks the decrypted texts that an error quotes.
    pub(super) fn hide(&self, mut error: ConfigError) -> ConfigError {
        if let ConfigError::BadLine { reason, .. } | ConfigError::BadVariable { reason, .. } =
            &mut error
        {
            for plaintext in &self.plaintexts {
                *reason = reason.replace(plaintext, "***");
            }
        }
        error
    }

    fn decrypt(&mut self, encoded: &str) -> Result<Term, String> {
        let term = self
            .try_schemes(encoded)
            .map_err(|reason| format!("cannot decrypt the value: {reason}"))?;
        self.remember(&term);
        Ok(term)
    }

    fn try_schemes(&self, encoded: &str) -> Result<Term, String> {
        let passphrase = self.passphrase()?;
        let value = STANDARD.decode(encoded.trim()).map_err(|_| "it is not base64")?;
        for defaults in DEFAULTS {
            let plaintext = self.scheme(defaults)?.decrypt(&passphrase, &value);
            if let Some(term) = plaintext.as_deref().and_then(external::decode) {
                return Ok(term);
            }
        }
        Err(format!("check the passphrase, cipher, hash and iterations of {SETTING}"))
    }

    fn remember(&mut self, term: &Term) {
        match term {
            Term::List(items) | Term::Tuple(items) => {
                items.iter().for_each(|item| self.remember(item));
            }
            Term::Map(pairs) => pairs.iter().for_each(|(_, item)| self.remember(item)),
            _ => {
                let text = term.as_text().filter(|text| !text.is_empty());
                self.plaintexts.extend(text.map(str::to_owned));
            }
        }
    }

    fn passphrase(&self) -> Result<Vec<u8>, String> {
        let missing = || format!("{SETTING} in advanced.config has no passphrase");
        match self.option("passphrase").ok_or_else(missing)? {
            Term::Binary(bytes) => Ok(bytes.clone()),
            Term::String(text) => Ok(text.clone().into_bytes()),
            Term::Atom(word) if word == "prompt" => {
                Err("leveret does not prompt for a passphrase; use {file, Path}".to_owned())
            }
            other => {
                let path = value_of(other, "file").and_then(text_of).ok_or_else(missing)?;
                let file = self.files.read(Path::new(path));
                let file = file.map_err(|error| format!("{UNREADABLE_PASSPHRASE}: {error}"))?;
                Ok(file.text.lines().next().unwrap_or_default().into())
            }
        }
    }

    /// Returns the configured parameters, with `defaults` for the others.
    fn scheme(&self, defaults: Scheme) -> Result<Scheme, String> {
        let expected =
            |name: &str, values: &str| format!("the {name} of {SETTING} must be {values}");
        let mut scheme = defaults;
        if let Some(name) = self.option("cipher") {
            let cipher = name.as_text().and_then(Cipher::named);
            scheme.cipher = cipher.ok_or_else(|| expected("cipher", Cipher::NAMES))?;
        }
        if let Some(name) = self.option("hash") {
            let hash = name.as_text().and_then(hash_named);
            scheme.hash = hash.ok_or_else(|| expected("hash", HASH_NAMES))?;
        }
        if let Some(count) = self.option("iterations") {
            let count = if let Term::Integer(n) = count { u32::try_from(*n).ok() } else { None };
            let count = count.filter(|n| *n <= ITERATIONS_MAX).and_then(NonZeroU32::new);
            scheme.iterations =
                count.ok_or_else(|| expected("iterations", &format!("1 to {ITERATIONS_MAX}")))?;
        }
        Ok(scheme)
    }

    fn option(&self, name: &str) -> Option<&Term> {
        let Term::List(options) = &self.setting else { return None };
        options.iter().find_map(|option| value_of(option, name))
    }
}

/// Returns the value of `{Name, Value}`.
fn value_of<'t>(term: &'t Term, name: &str) -> Option<&'t Term> {
    let Term::Tuple(pair) = term else { return None };
    match &pair[..] {
        [Term::Atom(first), value] if first == name => Some(value),
        _ => None,
    }
}

/// Returns the text of a string or a binary.
fn text_of(term: &Term) -> Option<&str> {
    match term {
        Term::Atom(_) => None,
        _ => term.as_text(),
    }
}

#[cfg(test)]
mod tests;
