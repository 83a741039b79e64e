//! Runs the pika publisher and consumer of `interop-tests/failover/program.py`. The program prints
//! one line per event, which goes into the shared ledger.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use super::{CLIENTS, QUEUE, Shared};
use crate::node::Node;
use crate::{TIMEOUT, eventually};

/// pika's client index in the ledger.
const ME: usize = CLIENTS - 1;

/// The launcher, relative to this crate's directory, where tests run.
const PROGRAM: &str = "../interop-tests/failover/pika";

pub(super) struct Pika {
    process: Child,
    quiet: Receiver<()>,
    /// Returns the number of confirms that pika received.
    reader: JoinHandle<u64>,
}

/// Installs the Python packages, which is impossible inside a test's network namespace. A file lock
/// serialises concurrent tests.
pub(crate) fn prepare() {
    let turn = File::open(PROGRAM).unwrap();
    turn.lock().unwrap();
    assert!(
        Command::new(PROGRAM).arg("prepare").status().unwrap().success(),
        "cannot install pika"
    );
}

impl Pika {
    pub(super) fn start(shared: &Arc<Shared>, nodes: &[Node]) -> Self {
        let mut command = Command::new(PROGRAM);
        command.arg(ME.to_string()).arg(QUEUE).stdin(Stdio::piped()).stdout(Stdio::piped());
        command.args(nodes.iter().map(|node| node.broker().amqp().to_string()));
        let mut process = command.spawn().unwrap();
        let (output, shared) = (process.stdout.take().unwrap(), Arc::clone(shared));
        let (is_quiet, quiet) = sync_channel(1);
        Self { process, quiet, reader: thread::spawn(move || read(output, &shared, &is_quiet)) }
    }

    pub(super) fn publish_no_more(&mut self) {
        self.send_command("publish no more");
        assert!(self.quiet.recv_timeout(TIMEOUT * 2).is_ok(), "pika did not stop publishing");
    }

    pub(super) fn end(mut self) {
        self.send_command("end");
        assert!(
            eventually("pika has ended", TIMEOUT, || self.process.try_wait().unwrap()).success()
        );
        assert!(self.reader.join().unwrap() > 0, "pika received no confirms");
    }

    fn send_command(&mut self, line: &str) {
        writeln!(self.process.stdin.as_mut().unwrap(), "{line}").unwrap();
    }
}

fn read(output: ChildStdout, shared: &Shared, is_quiet: &SyncSender<()>) -> u64 {
    let mut n_confirmed = 0;
    for line in BufReader::new(output).lines().map(Result::unwrap) {
        let mut ledger = shared.ledger.lock().unwrap();
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("confirmed", body) => {
                ledger.confirm(ME, body.split_once('-').unwrap().1.parse().unwrap());
                n_confirmed += 1;
            }
            ("new", body) => ledger.deliver(ME, body.as_bytes(), false),
            ("again", body) => ledger.deliver(ME, body.as_bytes(), true),
            ("publishes", _) => _ = ledger.publish(ME),
            ("connected", "publisher") => ledger.connect(ME),
            ("connected", "consumer") => ledger.consume(ME),
            ("quiet", _) => is_quiet.send(()).unwrap(),
            _ => panic!("unexpected output from pika: {line}"),
        }
    }
    n_confirmed
}
