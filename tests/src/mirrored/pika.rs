//! Runs the pika publisher and consumer of `interop-tests/failover/program.py`. The program prints
//! one line per event, which goes into the shared ledger.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use super::{QUEUE, Shared, id_of};
use crate::node::Node;
use crate::{TIMEOUT, eventually};

/// pika's publisher number, which follows those of the lapin clients.
const ME: u64 = 3;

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
    let (mut publisher, mut consumer) = (0, 0);
    let ledger = || shared.ledger.lock().unwrap();
    for line in BufReader::new(output).lines().map(Result::unwrap) {
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("confirmed", body) => {
                ledger().confirm(id_of(body).unwrap());
                n_confirmed += 1;
            }
            ("new", body) => shared.deliver(body, consumer, false),
            ("again", body) => shared.deliver(body, consumer, true),
            ("publishes", body) => ledger().publish(id_of(body).unwrap(), publisher),
            ("connected", "publisher") => publisher = shared.new_connection(),
            ("connected", "consumer") => consumer = shared.new_connection(),
            ("quiet", _) => is_quiet.send(()).unwrap(),
            _ => panic!("unexpected output from pika: {line}"),
        }
    }
    n_confirmed
}
