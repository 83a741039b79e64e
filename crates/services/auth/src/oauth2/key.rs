//! Parses signing keys from JSON Web Key Sets and PEM files.
//!
//! A key keeps the type that its source gives it, and verification refuses an algorithm of
//! another type. A public key can therefore never act as an HMAC secret.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;
use x509_parser::oid_registry::{
    OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION, OID_PKCS1_RSASSAPSS, OID_SIG_ED25519,
};
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};

/// A signing key.
pub(super) struct Key {
    pub(super) id: Option<String>,
    /// The only algorithm of this key, if the key set specifies one.
    pub(super) algorithm: Option<Algorithm>,
    /// Whether the key is an HMAC secret, with which its reader can also sign.
    pub(super) is_secret: bool,
    pub(super) key: DecodingKey,
}

/// Parses a JSON Web Key Set, skipping keys that cannot verify signatures.
pub(super) fn read_set(bytes: &[u8]) -> Result<Vec<Key>, String> {
    let set: Value = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    let all = set["keys"].as_array().ok_or("the key set has no `keys` array")?;
    let keys: Vec<Key> = all.iter().filter_map(read_jwk).collect();
    if keys.is_empty() { Err("the key set has no usable key".to_owned()) } else { Ok(keys) }
}

// spec: RFC 7517; UAA also publishes the type `MAC`, Java's algorithm names and padded base64
fn read_jwk(jwk: &Value) -> Option<Key> {
    let may_verify = jwk["key_ops"].as_array().is_none_or(|ops| ops.iter().any(|o| o == "verify"));
    if jwk["use"] == "enc" || !may_verify {
        return None;
    }
    let bytes = |name: &str| {
        let text = jwk[name].as_str()?.trim_end_matches('=').replace('+', "-").replace('/', "_");
        URL_SAFE_NO_PAD.decode(text).ok().filter(|bytes| !bytes.is_empty())
    };
    let kind = jwk["kty"].as_str()?;
    let key = match kind {
        "RSA" => {
            // Java prefixes a sign byte, which the verifier rejects.
            let n: Vec<u8> = bytes("n")?.into_iter().skip_while(|byte| *byte == 0).collect();
            DecodingKey::from_rsa_raw_components(&n, &bytes("e")?)
        }
        // An uncompressed point is the byte 4, then both coordinates.
        "EC" => DecodingKey::from_ec_der(&[vec![4], bytes("x")?, bytes("y")?].concat()),
        "OKP" if jwk["crv"] == "Ed25519" => DecodingKey::from_ed_der(&bytes("x")?),
        "oct" => DecodingKey::from_secret(&bytes("k")?).ok()?,
        "MAC" => DecodingKey::from_secret(jwk["value"].as_str()?.as_bytes()).ok()?,
        _ => return None,
    };
    let algorithm = match jwk["alg"].as_str() {
        None => None,
        Some("HMACSHA256") => Some(Algorithm::HS256),
        Some("HMACSHA384") => Some(Algorithm::HS384),
        Some("HMACSHA512") => Some(Algorithm::HS512),
        Some("SHA256withRSA") => Some(Algorithm::RS256),
        Some("SHA512withRSA") => Some(Algorithm::RS512),
        Some(name) => Some(name.parse().ok()?),
    };
    let id = jwk["kid"].as_str().map(str::to_owned);
    Some(Key { id, algorithm, is_secret: matches!(kind, "oct" | "MAC"), key })
}

/// Parses a key that the configuration gives in place: a PEM text or a JSON Web Key.
pub(super) fn read_inline(id: &str, text: &str) -> Result<Key, String> {
    let Ok(jwk) = serde_json::from_str::<Value>(text) else {
        // Configuration files indent their texts.
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        return read_pem(id, lines.join("\n").as_bytes());
    };
    match (read_jwk(&jwk), jwk["value"].as_str()) {
        (Some(key), _) => Ok(Key { id: Some(id.to_owned()), ..key }),
        // UAA publishes an RSA key as PEM in `value`.
        (None, Some(pem)) if jwk["kty"] == "RSA" => read_pem(id, pem.as_bytes()),
        (None, _) => Err("the JSON Web Key cannot verify signatures".to_owned()),
    }
}

/// Parses the first public key or certificate of a PEM file. A certificate only carries the key:
/// its issuer and dates are not checked.
pub(super) fn read_pem(id: &str, bytes: &[u8]) -> Result<Key, String> {
    let text = leveret_tls::normalize_pem(bytes);
    let key =
        Pem::iter_from_buffer(&text).map_while(Result::ok).find_map(|pem| match &*pem.label {
            "RSA PUBLIC KEY" => Some(DecodingKey::from_rsa_der(&pem.contents)),
            "PUBLIC KEY" => public_key(&SubjectPublicKeyInfo::from_der(&pem.contents).ok()?.1),
            "CERTIFICATE" => {
                public_key(X509Certificate::from_der(&pem.contents).ok()?.1.public_key())
            }
            _ => None,
        });
    let key = key.ok_or(
        "expected an RSA, EC or Ed25519 public key or certificate in PEM format; \
         `openssl pkey -pubout` extracts one from a private key",
    )?;
    Ok(Key { id: Some(id.to_owned()), algorithm: None, is_secret: false, key })
}

fn public_key(info: &SubjectPublicKeyInfo<'_>) -> Option<DecodingKey> {
    let kind = &info.algorithm.algorithm;
    let bytes = &*info.subject_public_key.data;
    if [OID_PKCS1_RSAENCRYPTION, OID_PKCS1_RSASSAPSS].contains(kind) {
        Some(DecodingKey::from_rsa_der(bytes))
    } else if *kind == OID_KEY_TYPE_EC_PUBLIC_KEY {
        Some(DecodingKey::from_ec_der(bytes))
    } else {
        (*kind == OID_SIG_ED25519).then(|| DecodingKey::from_ed_der(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inline_key_is_a_json_web_key_or_indented_pem() {
        let secret =
            read_inline("a", r#"{"kty": "MAC", "kid": "other", "value": "hush"}"#).unwrap();
        assert!(secret.is_secret && secret.id.as_deref() == Some("a"));
        let pair = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::default().self_signed(&pair).unwrap();
        let text = pem::encode(&pem::Pem::new("CERTIFICATE", certificate.der().to_vec()));
        assert!(!read_inline("b", &text.replace('\n', "\n    ")).unwrap().is_secret);
        assert!(read_inline("c", r#"{"kty": "oct"}"#).is_err());
    }
}
