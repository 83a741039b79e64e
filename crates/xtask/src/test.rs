//! `cargo xtask test`: runs every check in order and prints a summary table.
//!
//! The run stops at the first failing step and prints the command that repeats it.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::bail;

use crate::checkout::Checkout;
use crate::{
    deny, differential, fmt, fuzz, installed, interop, lint, rocksdb, setup, soak, tidy, unit,
    upgrade,
};

/// One check. `cargo xtask NAME` runs it alone.
struct Step {
    name: &'static str,
    what: &'static str,
    run: fn(&Checkout) -> anyhow::Result<()>,
}

/// Cheap steps come first, so that most mistakes are reported within seconds.
const STEPS: [Step; 13] = [
    Step { name: "setup", what: "system tools", run: |_| setup::run(setup::Scope::Test) },
    Step {
        name: "fmt",
        what: "rustfmt",
        run: |checkout| fmt::run(checkout, &fmt::Options::default()),
    },
    Step { name: "tidy", what: "layering, import order, headers, links", run: tidy::run },
    Step { name: "deny", what: "licences and sources of dependencies", run: deny::run },
    Step { name: "rocksdb", what: "the RocksDB library", run: rocksdb::prepare },
    Step { name: "lint", what: "clippy, ruff, mypy, ESLint", run: lint::run },
    Step {
        name: "unit",
        what: "the Rust tests",
        run: |checkout| unit::run(checkout, &unit::Options::default()),
    },
    Step {
        name: "fuzz",
        what: "parser fuzzing",
        run: |checkout| fuzz::run(checkout, &fuzz::Options::default()),
    },
    Step {
        name: "interop",
        what: "third-party clients",
        run: |checkout| interop::run(checkout, &interop::Options::default()),
    },
    Step {
        name: "differential",
        what: "frame by frame against RabbitMQ",
        run: |checkout| differential::run(checkout, &differential::Options::default()),
    },
    Step {
        name: "soak",
        what: "a minute of mixed load under a memory cap",
        run: |checkout| soak::run(checkout, &soak::Options::default()),
    },
    Step {
        name: "upgrade",
        what: "the last release's data, a rolling upgrade and a rollback",
        run: |checkout| upgrade::run(checkout, &upgrade::Options::default()),
    },
    Step {
        name: "installed",
        what: "the Debian package and the Docker image",
        run: installed::run,
    },
];

/// The checks that could not run on this machine.
static LEFT_OUT: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Reports a check that cannot run on this machine; `run` repeats the list in its summary.
pub(crate) fn leave_out(what: String) {
    println!("LEFT OUT: {what}");
    if let Ok(mut all) = LEFT_OUT.lock()
        && !all.contains(&what)
    {
        all.push(what);
    }
}

pub(crate) fn run(checkout: &Checkout) -> anyhow::Result<()> {
    let started = Instant::now();
    let mut rows = Vec::new();
    for (index, step) in STEPS.iter().enumerate() {
        println!("\n== step {} of {}: {} ({})", index + 1, STEPS.len(), step.name, step.what);
        let began = Instant::now();
        let result = (step.run)(checkout);
        rows.push((step.name, result.is_ok(), began.elapsed()));
        if let Err(error) = result {
            println!("\n{error:#}");
            print_table(&rows, started.elapsed());
            bail!("step {0} failed; `cargo xtask {0}` repeats it alone", step.name);
        }
    }
    print_table(&rows, started.elapsed());
    println!("All steps passed. `cargo xtask run` starts a broker to try by hand.");
    Ok(())
}

fn print_table(rows: &[(&str, bool, Duration)], total: Duration) {
    println!("\n{:<14} {:<7} {:>8}", "step", "result", "time");
    for (name, ok, time) in rows {
        let result = if *ok { "ok" } else { "FAILED" };
        println!("{name:<14} {result:<7} {:>6.1} s", time.as_secs_f64());
    }
    println!("{:<14} {:<7} {:>6.1} s\n", "total", "", total.as_secs_f64());
    if let Ok(all) = LEFT_OUT.lock() {
        for what in all.iter() {
            println!("LEFT OUT: {what}");
        }
    }
}
