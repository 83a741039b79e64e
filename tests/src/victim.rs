//! The handle to a client process that a test kills or suspends. `bin/victim.rs` is the program.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::broker::Broker;

/// A client process that is killed on drop.
#[derive(Debug)]
pub struct Victim {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl Victim {
    /// Starts `program` (the test's `CARGO_BIN_EXE_leveret-tests-victim`) with an action, and waits
    /// until it prints `ready`.
    ///
    /// # Panics
    /// If the client fails to start.
    #[track_caller]
    #[must_use]
    pub fn start(program: impl AsRef<Path>, broker: &Broker, action: &[&str]) -> Self {
        let mut command = Command::new(program.as_ref());
        command.arg(broker.amqp().to_string()).args(action);
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child =
            command.spawn().unwrap_or_else(|error| panic!("cannot start a client: {error}"));
        let Some(stdout) = child.stdout.take() else { panic!("no pipe to the client") };
        let mut victim = Self { child, stdout: BufReader::new(stdout) };
        let line = victim.line();
        assert_eq!(line, "ready", "the client {action:?} is not ready");
        victim
    }

    /// Returns the next output line; empty at end of output.
    pub fn line(&mut self) -> String {
        let mut line = String::new();
        // A read error counts as end of output.
        let _ = self.stdout.read_line(&mut line);
        line.trim().to_owned()
    }

    /// Sends a signal to the client.
    ///
    /// # Panics
    /// If the client has exited.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal)
            .unwrap_or_else(|error| panic!("cannot signal the client: {error}"));
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(mut self) {
        self.end();
    }

    fn end(&mut self) {
        // Both calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Victim {
    fn drop(&mut self) {
        self.end();
    }
}
