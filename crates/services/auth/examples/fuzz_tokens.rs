//! Fuzzes the parsers of token claims, scopes and signing keys, on a stable toolchain.
//!
//! Run `cargo run --release -p leveret-auth --example fuzz_tokens -- [SECONDS] [SEED]`. SECONDS
//! defaults to 20. The example prints the input that fails.

#![expect(clippy::print_stdout, reason = "the counts are the output")]
#![expect(clippy::disallowed_methods, reason = "the run is limited by wall-clock time")]
#![expect(clippy::expect_used, reason = "failures are reported by panicking")]

use std::time::{Duration, Instant};

use leveret_auth::oauth2::fuzzing::fuzz_token;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng, SeedableRng};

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

fn main() {
    let mut arguments = std::env::args().skip(1);
    let mut number = |default: u64| match arguments.next() {
        Some(text) => text.parse().expect("SECONDS and SEED are numbers"),
        None => default,
    };
    let (limit, seed) = (Duration::from_secs(number(20)), number(1));
    let (start, mut random) = (Instant::now(), StdRng::seed_from_u64(seed));
    let (mut n_inputs, mut n_granted) = (0_u64, 0_u64);
    while start.elapsed() < limit {
        let input = mutated_sample(&mut random);
        let outcome = std::panic::catch_unwind(|| fuzz_token(&input));
        let outcome = outcome.inspect_err(|_| println!("input: \"{}\"", input.escape_ascii()));
        n_granted += u64::from(outcome.expect("the input above fails"));
        n_inputs += 1;
    }
    println!("tokens: {n_inputs} inputs, {n_granted} with scopes, seed {seed}");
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
