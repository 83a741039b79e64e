//! Fuzzes the AMQP 1.0 decoders and conversions with mutated samples.

use leveret_amqp10::testing::{check_input, samples};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::run::Run;

pub(crate) fn fuzz(run: &Run) {
    let samples = samples();
    let generate = |random: &mut StdRng| {
        let mut input = samples[random.random_range(0..samples.len())].clone();
        for _ in 0..random.random_range(1..4) {
            mutate(&mut input, random);
        }
        input
    };
    run.fuzz(generate, check_input);
}

/// Mostly keeps the length, since a wrong size ends decoding at once.
fn mutate(input: &mut Vec<u8>, random: &mut StdRng) {
    let [at, from] = [(); 2].map(|()| random.random_range(0..input.len()));
    match random.random_range(0..8) {
        0 => input.truncate(at + 1),
        1 => input.insert(at, random.random()),
        2 => input[at] = input[from],
        3 => {
            let len = random.random_range(0..16).min(input.len() - at.max(from));
            input.copy_within(from..from + len, at);
        }
        4 | 5 => input[at] ^= 1 << random.random_range(0..8),
        _ => input[at] = random.random(),
    }
}
