//! Fuzzes the AMQP 1.0 decoders and conversions with mutated samples, on a stable toolchain.
//!
//! Run `cargo run --release -p leveret-amqp10 --example fuzz_amqp10_codec -- [SECONDS] [SEED]`.
//! SECONDS defaults to 20. If an invariant is violated, it prints the input and panics.

#![expect(clippy::print_stdout, reason = "the fuzzer prints its results")]
#![expect(clippy::disallowed_methods, reason = "the fuzzer runs for a given wall-clock time")]
#![expect(clippy::expect_used, reason = "the fuzzer reports failures by panicking")]

use std::panic::{catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use leveret_amqp10::testing::{check_input, samples};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

fn main() {
    let mut arguments = std::env::args().skip(1);
    let mut number = |default: u64| match arguments.next() {
        Some(text) => text.parse().expect("SECONDS and SEED are numbers"),
        None => default,
    };
    let (limit, seed) = (Duration::from_secs(number(20)), number(1));
    let (start, mut random, samples) = (Instant::now(), StdRng::seed_from_u64(seed), samples());
    let mut n_inputs = 0;
    while start.elapsed() < limit {
        let mut input = samples[n_inputs % samples.len()].clone();
        for _ in 0..random.random_range(1..4) {
            mutate(&mut input, &mut random);
        }
        if let Err(panic) = catch_unwind(|| check_input(&input)) {
            println!("input: \"{}\"", input.escape_ascii());
            resume_unwind(panic);
        }
        n_inputs += 1;
    }
    println!("AMQP 1.0 codec: {n_inputs} inputs, seed {seed}");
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
