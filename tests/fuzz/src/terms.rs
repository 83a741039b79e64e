//! Fuzzes the Erlang term parser. Every parsed term must survive printing and parsing again.

use leveret_config::erlang;
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::run::Run;

const SEEDS: [&str; 4] = [
    "[{a, [{b, (1 + 2) * 3 div $a}, {c, m:f(x) ++ []}, {d, fun(X) -> fun m:f/1 end}]}].",
    r#"{for, [{permission, configure, {'not', {in_group, "cn=${vhost},dc=a"}}}]}."#,
    "% comment\n[{rabbit, [{a, -1_0}, {b, 16#fF}, {c, 1.5e-3}, {d, #{k => <<1, \"é\"/utf8>>}}]}].",
    r#"['a\'b', "\x{1F407}\x41\101\^a\n" "more", {}, []]"#,
];

pub(crate) fn fuzz(run: &Run) {
    let letters: Vec<char> = SEEDS.concat().chars().collect();
    run.fuzz_parser(
        |random| mutated(&letters, random).into_bytes(),
        |input| check(&String::from_utf8_lossy(input)),
    );
}

/// Returns a seed in which some characters are replaced by runs of `letters`.
fn mutated(letters: &[char], random: &mut StdRng) -> String {
    let mut input: Vec<char> = SEEDS[random.random_range(0..SEEDS.len())].chars().collect();
    for _ in 0..random.random_range(1..5) {
        let at = random.random_range(0..=input.len());
        let end = input.len().min(at + random.random_range(0..4));
        let from = random.random_range(0..letters.len());
        let new = letters[from..].iter().take(random.random_range(0..6));
        input.splice(at..end, new.copied());
    }
    input.into_iter().collect()
}

/// Returns whether the text is a term.
fn check(text: &str) -> bool {
    if erlang::parse_config(text).is_ok_and(|entries| !entries.is_empty()) {
        assert!(erlang::parse_expression(text).is_ok());
    }
    let Ok(term) = erlang::parse(text) else { return false };
    assert_eq!(erlang::parse(&term.to_string()), Ok(term));
    true
}
