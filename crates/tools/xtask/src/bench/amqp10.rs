//! Confirmed persistent messages over AMQP 1.0, beside leveret's own AMQP 0-9-1 and another broker.

use std::thread;

use super::report::Spread;
use super::runner::{Runner, number};

/// One producer and one consumer of a durable classic queue.
const LOAD: &str = "--persistent --durable --confirms 1000 --prefetch 1000 --ack-every 100";

/// The body sizes.
const SIZES: [&str; 2] = ["16", "1k"];

/// The runs are short and alternate, so that a drift of the machine affects all columns alike.
const N_ROUNDS: usize = 3;
const TIMING: [&str; 4] = ["--warmup", "500ms", "--duration", "1500ms"];

/// The pause after a run, in which the broker finishes deleting its queue.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(200);

pub(super) fn run(runner: &Runner) -> anyhow::Result<()> {
    let broker = runner.fresh_broker()?;
    let uri = broker.address().uri();
    let mut targets = vec![("leveret, 1.0", "amqp10", &*uri), ("leveret, 0-9-1", "amqp091", &*uri)];
    targets.extend(runner.against.as_deref().map(|uri| ("other broker, 1.0", "amqp10", uri)));
    println!("| body | broker and protocol | messages per second | leveret's 1.0 relative to it |");
    println!("|---|---|---|---|");
    for size in SIZES {
        let mut rates = vec![Vec::new(); targets.len()];
        for _ in 0..N_ROUNDS {
            for ((_, protocol, uri), rates) in targets.iter().zip(&mut rates) {
                let target = ["--size", size, "--protocol", protocol, "--uri", uri];
                let load: Vec<_> = LOAD.split(' ').chain(TIMING).collect();
                rates.push(number(&runner.perf(&load, &target)?, &["throughput"])?);
                thread::sleep(PAUSE);
            }
        }
        for ((name, ..), theirs) in targets.iter().zip(&rates) {
            let ratios = rates[0].iter().zip(theirs).map(|(ours, theirs)| ours / theirs).collect();
            let rate = Spread::of(theirs.clone()).median();
            println!("| {size} | {name} | {rate:.0} | {} |", Spread::of(ratios));
        }
    }
    Ok(())
}
