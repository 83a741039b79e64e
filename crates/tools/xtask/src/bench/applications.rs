//! `cargo xtask bench applications`: the loads of typical applications, on leveret and on other
//! brokers in turn.
//!
//! The brokers run each load back to back, in an order that rotates with the round, so that a
//! change in the machine's speed affects them alike.

mod chart;
mod loads;
mod results;

use std::net::TcpListener;
use std::path::Path;
use std::{fs, thread};

use anyhow::{Context, ensure};

use self::loads::Load;
pub(super) use self::loads::select;
use self::results::{Results, Sample};
use super::peers::{LEVERET, Peer};
use super::runner::Runner;
use crate::process;

/// The word that selects this benchmark on the command line.
pub(super) const NAME: &str = "applications";

/// Time that a load runs before it is measured.
const WARMUP: &str = "1s";
const CERTIFICATE: &str = "certificate.pem";
const KEY: &str = "key.pem";

/// Runs the loads, prints the tables and writes the chart.
pub(super) fn run(
    runner: &Runner,
    loads: &[&'static Load],
    peers: &[Peer],
    n_rounds: usize,
    chart: Option<&Path>,
) -> anyhow::Result<()> {
    if loads.iter().any(|load| load.tls) {
        generate_certificate(&runner.dir)?;
    }
    let names = [LEVERET].into_iter().chain(peers.iter().map(|peer| peer.name.as_str()));
    let mut results = Results::new(names, loads);
    let n_brokers = results.brokers.len();
    for round in 0..n_rounds {
        for row in &mut results.rows {
            println!("round {} of {n_rounds}: {}", round + 1, row.load);
            let mut samples = vec![None; n_brokers];
            for broker in (0..n_brokers).map(|turn| (turn + round) % n_brokers) {
                samples[broker] = match broker.checked_sub(1) {
                    None => Some(measure_leveret(runner, row.load)?),
                    // A broker may lack a feature, which must not discard the other results.
                    Some(i) => measure(runner, row.load, &peers[i]).unwrap_or_else(|error| {
                        println!("  {}: {error:#}", peers[i].name);
                        None
                    }),
                };
            }
            row.rounds.push(samples);
        }
    }
    println!("\n{}\n{}", results.rate_table(), results.cpu_table());
    if let Some(file) = chart {
        fs::write(file, chart::svg(&results))
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(())
}

/// Runs a load on a new leveret broker.
fn measure_leveret(runner: &Runner, load: &Load) -> anyhow::Result<Sample> {
    // Held until the broker has chosen its other ports.
    let reserved = TcpListener::bind(("127.0.0.1", 0))?;
    let tls_address = reserved.local_addr()?;
    let broker = runner.fresh_broker_with(|serve| {
        drop(reserved);
        if load.tls {
            serve.arg("--amqp-tls-listen").arg(tls_address.to_string());
            serve.env("LEVERET_TLS_CERTFILE", runner.dir.join(CERTIFICATE));
            serve.env("LEVERET_TLS_KEYFILE", runner.dir.join(KEY));
        }
    })?;
    let peer = Peer {
        name: LEVERET.to_owned(),
        uri: Some(broker.address().uri()),
        tls_uri: Some(format!("amqps://guest:guest@{tls_address}/%2f")),
        pids: vec![broker.id()],
    };
    let sample = measure(runner, load, &peer)?;
    drop(broker);
    fs::remove_dir_all(runner.data_dir())?;
    sample.context("leveret has no URI for this load")
}

/// Runs a load on a broker. Returns `None` if the broker has no URI of the load's scheme.
fn measure(runner: &Runner, load: &Load, peer: &Peer) -> anyhow::Result<Option<Sample>> {
    let Some(uri) = (if load.tls { &peer.tls_uri } else { &peer.uri }) else { return Ok(None) };
    let options: Vec<_> = load.options.split(' ').collect();
    if options.contains(&"--persistent") {
        thread::sleep(runner.rest);
    }
    let seconds = runner.seconds();
    // RabbitMQ 4.3 refuses transient queues by default.
    let mut more = vec!["--uri", uri, "--durable", "--duration", &seconds];
    // A warm-up would consume the backlog.
    if !options.contains(&"--prefill") {
        more.extend(["--warmup", WARMUP]);
    }
    if load.tls {
        more.push("--insecure");
    }
    let pids: Vec<_> = peer.pids.iter().map(u32::to_string).collect();
    more.extend(pids.iter().flat_map(|pid| ["--broker-pid", pid]));
    let report = runner.perf(&options, &more)?;
    let sample = Sample::of(load.metric, &report)?;
    println!("  {}: {}", peer.name, results::format_value(load.metric, sample.value));
    for note in report["notes"].as_array().into_iter().flatten() {
        println!("    {note}");
    }
    Ok(Some(sample))
}

/// Writes a self-signed certificate and its key into `dir`. A Rust library for this would have to
/// be compiled before every development command.
fn generate_certificate(dir: &Path) -> anyhow::Result<()> {
    let output = process::command("openssl")
        .args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split(' '))
        .args(["-subj", "/CN=localhost", "-keyout", KEY, "-out", CERTIFICATE])
        .current_dir(dir)
        .output()
        .context("the TLS loads need the `openssl` command")?;
    ensure!(output.status.success(), "openssl failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
