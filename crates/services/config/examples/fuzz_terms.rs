//! Mutation fuzzing of the Erlang term parser: no input may panic, and every parsed term must
//! survive printing and parsing again. The argument is the duration in seconds.
#![allow(clippy::print_stdout, reason = "a command-line tool")]

use leveret_config::erlang;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use std::time::{Duration, Instant};

const SEEDS: [&str; 4] = [
    "[{a, [{b, (1 + 2) * 3 div $a}, {c, m:f(x) ++ []}, {d, fun(X) -> fun m:f/1 end}]}].",
    r#"{for, [{permission, configure, {'not', {in_group, "cn=${vhost},dc=a"}}}]}."#,
    "% comment\n[{rabbit, [{a, -1_0}, {b, 16#fF}, {c, 1.5e-3}, {d, #{k => <<1, \"é\"/utf8>>}}]}].",
    r#"['a\'b', "\x{1F407}\x41\101\^a\n" "more", {}, []]"#,
];

#[expect(clippy::disallowed_methods, reason = "runs for a given real time")]
fn main() {
    let seconds = std::env::args().nth(1).and_then(|text| text.parse().ok()).unwrap_or(20);
    let (started, letters) = (Instant::now(), SEEDS.concat().chars().collect::<Vec<_>>());
    let mut random = StdRng::seed_from_u64(std::process::id().into());
    let (mut n_inputs, mut n_valid) = (0_usize, 0_usize);
    while started.elapsed() < Duration::from_secs(seconds) {
        let mut input: Vec<char> = SEEDS[n_inputs % SEEDS.len()].chars().collect();
        for _ in 0..random.random_range(1..5) {
            let at = random.random_range(0..=input.len());
            let end = input.len().min(at + random.random_range(0..4));
            let from = random.random_range(0..letters.len());
            let new = letters[from..].iter().take(random.random_range(0..6));
            input.splice(at..end, new.copied());
        }
        let text: String = input.into_iter().collect();
        if erlang::parse_config(&text).is_ok_and(|entries| !entries.is_empty()) {
            assert!(erlang::parse_expression(&text).is_ok(), "{text:?}");
        }
        if let Ok(term) = erlang::parse(&text) {
            assert_eq!(erlang::parse(&term.to_string()), Ok(term), "{text:?}");
            n_valid += 1;
        }
        n_inputs += 1;
    }
    println!("{n_inputs} inputs, {n_valid} of them valid terms");
}
