//! The loop that every fuzz target shares.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use rand::SeedableRng as _;
use rand::rngs::StdRng;

/// One target's run.
pub(crate) struct Run {
    pub(crate) target: &'static str,
    pub(crate) limit: Duration,
    pub(crate) seed: u64,
}

impl Run {
    /// Checks generated inputs until the time is up. If `check` panics, the input is printed.
    pub(crate) fn fuzz(&self, generate: impl FnMut(&mut StdRng) -> Vec<u8>, check: impl Fn(&[u8])) {
        let n_inputs = self.repeat(generate, check);
        println!("{}: {n_inputs} inputs, seed {}", self.target, self.seed);
    }

    /// Like [`Self::fuzz`], for a `check` that returns whether the input was valid. The count of
    /// valid inputs shows whether the mutations get past the first syntax error.
    pub(crate) fn fuzz_parser(
        &self,
        generate: impl FnMut(&mut StdRng) -> Vec<u8>,
        check: impl Fn(&[u8]) -> bool,
    ) {
        let mut n_valid = 0;
        let n_inputs = self.repeat(generate, |input| n_valid += u64::from(check(input)));
        println!("{}: {n_inputs} inputs, {n_valid} valid, seed {}", self.target, self.seed);
    }

    /// Returns the number of inputs.
    #[expect(clippy::disallowed_methods, reason = "the run is limited by wall-clock time")]
    fn repeat(
        &self,
        mut generate: impl FnMut(&mut StdRng) -> Vec<u8>,
        mut check: impl FnMut(&[u8]),
    ) -> u64 {
        let start = Instant::now();
        let mut random = StdRng::seed_from_u64(self.seed);
        let mut n_inputs = 0;
        while start.elapsed() < self.limit {
            let input = generate(&mut random);
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| check(&input))) {
                println!("{}: input \"{}\"", self.target, input.escape_ascii());
                resume_unwind(panic);
            }
            n_inputs += 1;
        }
        n_inputs
    }
}
