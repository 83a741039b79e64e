//! The options for starting a broker, and the `leveret serve` command that they stand for.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::leveret;
use crate::network::{INSIDE, Machine};
use crate::ports::free_address;

/// Options for starting a broker.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Environment variables, such as `LEVERET_AMQP_HEARTBEAT`.
    pub environment: Vec<(&'static str, OsString)>,
    /// Further arguments of `leveret serve`.
    pub arguments: Vec<OsString>,
    /// The data directory; a temporary one by default.
    pub data_dir: Option<PathBuf>,
    /// Listen addresses; free ports by default, or the default ports on a `machine`.
    pub addresses: BTreeMap<Listener, SocketAddr>,
    /// Whether to open a TLS listener too. The certificates are set in `environment`.
    pub tls: bool,
    /// The node name; `leveret@localhost` by default.
    pub node_name: Option<String>,
    /// The network namespace to run in; the test's own by default.
    pub machine: Option<Machine>,
    /// The open file limit, if there is no `machine`; the test's own by default.
    pub open_files: Option<u32>,
}

/// A listener and its default port.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Listener {
    /// AMQP.
    Amqp = 5672,
    /// AMQP over TLS.
    Amqps = 5671,
    /// The management API.
    Management = 15672,
    /// The metrics.
    Prometheus = 15692,
}

impl Options {
    /// Adds an environment variable.
    #[must_use]
    pub fn set(mut self, key: &'static str, value: impl Into<OsString>) -> Self {
        self.environment.push((key, value.into()));
        self
    }

    /// Chooses an address for each listener that the broker opens.
    pub(super) fn listeners(&self) -> BTreeMap<Listener, SocketAddr> {
        let mut addresses = self.addresses.clone();
        let plain = [Listener::Amqp, Listener::Management, Listener::Prometheus];
        for listener in plain.into_iter().chain(self.tls.then_some(Listener::Amqps)) {
            let choose = || self.machine.map_or_else(free_address, |it| it.at(listener as u16));
            addresses.entry(listener).or_insert_with(choose);
        }
        addresses
    }

    pub(super) fn command(
        &self,
        data_dir: &Path,
        listeners: &BTreeMap<Listener, SocketAddr>,
    ) -> Command {
        let mut command = match (self.machine, self.open_files) {
            (Some(machine), _) => machine.command(&leveret()),
            (None, Some(limit)) => {
                let mut shell = Command::new("sh");
                shell
                    .arg("-c")
                    .arg(format!("ulimit -n {limit} && exec \"$0\" \"$@\""))
                    .arg(leveret());
                shell
            }
            (None, None) => Command::new(leveret()),
        };
        command.arg("serve").arg("--data-dir").arg(data_dir);
        for (listener, address) in listeners {
            let flag = match listener {
                Listener::Amqp => "--amqp-listen",
                Listener::Amqps => "--amqp-tls-listen",
                Listener::Management => "--management-listen",
                Listener::Prometheus => "--prometheus-listen",
            };
            command.args([flag, &address.to_string()]);
        }
        command.args(["--node-name", self.node_name.as_deref().unwrap_or("leveret@localhost")]);
        command.args(&self.arguments).envs(self.environment.iter().cloned());
        // These variables belong to the harness; the broker would warn about unknown keys.
        command.env_remove("LEVERET_BIN").env_remove(INSIDE);
        command
    }
}
