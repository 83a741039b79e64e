//! A publisher and a consumer in another language: `interop-tests/failover/program.py`, which says what happens to it, a line
//! each. That goes into the same ledger.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use super::{CLIENTS, QUEUE, Shared};
use crate::node::Node;
use crate::{PATIENCE, eventually};

/// Its number in the ledger.
const ME: usize = CLIENTS - 1;

/// From the folder of this crate, where tests run.
const PROGRAM: &str = "../interop-tests/failover/pika";

pub(super) struct Pika {
    process: Child,
    quiet: Receiver<()>,
    /// Ends with the number of its confirms.
    reader: JoinHandle<u64>,
}

/// Installs its packages, which cannot be done from a network of the test's own. One test at a time does.
pub(crate) fn prepare() {
    let turn = File::open(PROGRAM).unwrap();
    turn.lock().unwrap();
    assert!(Command::new(PROGRAM).arg("prepare").status().unwrap().success(), "pika is not there");
}

impl Pika {
    pub(super) fn start(shared: &Arc<Shared>, nodes: &[Node]) -> Self {
        let mut command = Command::new(PROGRAM);
        command.arg(ME.to_string()).arg(QUEUE).stdin(Stdio::piped()).stdout(Stdio::piped());
        command.args(nodes.iter().map(|node| node.broker().amqp().to_string()));
        let mut process = command.spawn().unwrap();
        let (said, shared) = (process.stdout.take().unwrap(), Arc::clone(shared));
        let (is_quiet, quiet) = sync_channel(1);
        Self { process, quiet, reader: thread::spawn(move || read(said, &shared, &is_quiet)) }
    }

    pub(super) fn publish_no_more(&mut self) {
        self.tell("publish no more");
        assert!(self.quiet.recv_timeout(PATIENCE * 2).is_ok(), "pika does not end publishing");
    }

    pub(super) fn end(mut self) {
        self.tell("end");
        assert!(
            eventually("pika has ended", PATIENCE, || self.process.try_wait().unwrap()).success()
        );
        assert!(self.reader.join().unwrap() > 0, "pika had nothing confirmed");
    }

    fn tell(&mut self, line: &str) {
        writeln!(self.process.stdin.as_mut().unwrap(), "{line}").unwrap();
    }
}

fn read(said: ChildStdout, shared: &Shared, is_quiet: &SyncSender<()>) -> u64 {
    let mut n_confirmed = 0;
    for line in BufReader::new(said).lines().map(Result::unwrap) {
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
            _ => panic!("pika says: {line}"),
        }
    }
    n_confirmed
}
