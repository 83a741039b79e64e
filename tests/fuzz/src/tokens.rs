//! Fuzzes the parsers of token claims, scopes and signing keys.

use leveret_auth::oauth2::fuzzing::fuzz_token;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use crate::run::Run;

const SAMPLES: [&str; 6] = [
    r#"{"aud":["mq"],"sub":"bob","exp":1.5,"nbf":2,"scope":"admin mq.read:*/{vhost}-{sub}-*/k*"}"#,
    r#"{"aud":"mq a","roles":{"mq":["write:%2F/x"]},"realm_access":{"roles":["mq.tag:a"]}}"#,
    r#"{"a":"*","authorization":{"permissions":[{"scopes":["mq.configure:{a}/q"]}]}}"#,
    r#"{"authorization_details":[{"type":"broker","actions":["read","management"],
        "locations":["cluster:m*/vhost:v/queue:q/routing-key:k"]}]}"#,
    r#"{"keys":[{"kty":"RSA","n":"AAEC","e":"AQAB","alg":"RS256"},{"kty":"EC","x":"AQ","y":"AQ"}]}"#,
    "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=\n\
     -----END PUBLIC KEY-----\n",
];

/// Text that is significant in JSON or in a scope.
const PIECES: [&str; 16] = [
    "{", "}", "{sub}", "{vhost}", "*", "/", "%", "%2", ":", ".", " ", "\\n", "\u{2003}", "\",\"",
    "tag:", "1e999",
];

pub(crate) fn fuzz(run: &Run) {
    run.fuzz_parser(mutated_sample, fuzz_token);
}

fn mutated_sample(random: &mut StdRng) -> Vec<u8> {
    let mut bytes = SAMPLES.choose(random).expect("there are samples").as_bytes().to_vec();
    for _ in 0..random.random_range(1..5) {
        let at = random.random_range(0..bytes.len());
        match random.random_range(0..6) {
            0 => bytes[at] = random.random(),
            1 => drop(bytes.remove(at)),
            _ => {
                drop(bytes.splice(at..at, PIECES.choose(random).expect("there are pieces").bytes()))
            }
        }
    }
    bytes
}
