//! Simulated machines for tests that partition the network or fill a disk.
//!
//! Each machine is a Linux network namespace. The test re-runs itself in a separate process with
//! private namespaces, mounts and brokers, all of which disappear when that process exits. No
//! privileges are needed if the system allows user namespaces.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rustix::fs::statvfs;

use crate::{Broker, Folder, TIMEOUT, eventually};

/// The environment variable that is set in the namespaced process.
pub(crate) const INSIDE: &str = "LEVERET_TEST_NETWORK";

/// The number of machines.
pub const MACHINES: usize = 3;

/// The `unshare` flags: private network, mount and PID namespaces, with the user mapped to root.
const UNSHARE_FLAGS: [&str; 7] =
    ["--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// A test network of [`MACHINES`] machines. The test process reaches all of them during any
/// partition.
#[derive(Debug)]
pub struct Network {
    /// The machines.
    pub machines: [Machine; MACHINES],
}

/// A simulated machine. A broker on it uses the default ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Machine(u8);

impl Network {
    /// Returns the network for `test`, which must be the calling test. Returns `None` in the outer
    /// process, after the test has passed in its namespaces or was reported as not run.
    ///
    /// # Panics
    /// If the test fails in its namespaces.
    #[must_use]
    pub fn of<T: Fn()>(test: T) -> Option<Self> {
        if std::env::var_os(INSIDE).is_some() {
            return Some(Self::new());
        }
        if !Broker::may_start() {
            return None;
        }
        if let Err(reason) = check_support() {
            eprintln!("NOT RUN: this test needs network namespaces and nftables: {reason}");
            return None;
        }
        crate::mirrored::pika::prepare();
        run_in_namespaces(test);
        None
    }

    fn new() -> Self {
        // `ip` stores namespace names under `/run`.
        run("mount", "-t tmpfs leveret-tests /run");
        run("ip", "link set lo up");
        run("ip", "link add lan type bridge");
        run("ip", "address add 10.0.0.254/24 dev lan");
        run("ip", "link set lan up");
        let machines = [1, 2, 3].map(Machine);
        machines.into_iter().for_each(Machine::plug_in);
        Self { machines }
    }

    /// Drops all packets from `from` to `to`.
    pub fn cut(&self, from: Machine, to: Machine) {
        to.nft(&format!("add rule inet cuts in ip saddr {} counter drop", from.ip()));
    }

    /// Drops all packets between two machines, in both directions.
    pub fn partition(&self, one: Machine, other: Machine) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Removes all partitions and returns the number of dropped packets.
    pub fn heal(&self) -> u64 {
        let lost = self.machines.iter().map(|machine| machine.n_lost()).sum();
        self.machines.iter().for_each(|machine| drop(machine.nft("flush chain inet cuts in")));
        lost
    }
}

impl Machine {
    /// Returns the address of a port on this machine.
    #[must_use]
    pub fn at(self, port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, self.0], port))
    }

    fn ip(self) -> std::net::IpAddr {
        self.at(0).ip()
    }

    fn name(self) -> String {
        format!("n{}", self.0)
    }

    /// Returns a command that runs on this machine.
    pub(crate) fn command(self, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.name())).arg(program);
        command
    }

    fn plug_in(self) {
        let (name, ip) = (self.name(), self.ip());
        run("ip", &format!("netns add {name}"));
        run("ip", &format!("link add {name} type veth peer name eth0 netns {name}"));
        run("ip", &format!("link set {name} master lan up"));
        run("ip", &format!("-n {name} address add {ip}/24 dev eth0"));
        run("ip", &format!("-n {name} link set eth0 up"));
        run("ip", &format!("-n {name} link set lo up"));
        self.nft("add table inet cuts");
        self.nft("add chain inet cuts in { type filter hook input priority 0; }");
    }

    fn nft(self, rule: &str) -> String {
        let output = self.command(Path::new("nft")).arg(rule).output();
        checked_stdout(rule, output)
    }

    /// Returns the number of dropped inbound packets.
    fn n_lost(self) -> u64 {
        let rules = self.nft("list chain inet cuts in");
        let counts = rules.split("counter packets ").skip(1);
        counts.filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok()).sum()
    }
}

/// A machine's disk: a tmpfs that stays mounted until the test ends.
#[derive(Clone, Debug)]
pub struct Disk(PathBuf);

impl Disk {
    /// The normal size in KiB.
    const KIB: u64 = 1 << 20;

    pub(crate) fn mount(folder: &Path) -> Self {
        run("mount", &format!("-t tmpfs leveret-tests {}", folder.display()));
        let disk = Self(folder.to_owned());
        disk.make_room();
        disk
    }

    /// Shrinks the disk until it has no free space.
    pub fn fill(&self) {
        eventually("the disk is full", TIMEOUT, || {
            let disk = statvfs(&self.0).unwrap_or_else(|error| panic!("{:?}: {error}", self.0));
            // A concurrent write makes this size too small; the resize then fails and is retried.
            self.resize((disk.f_blocks - disk.f_bfree) * disk.f_bsize / 1024)
        });
    }

    /// Restores the normal size.
    pub fn make_room(&self) {
        assert!(self.resize(Self::KIB).is_some(), "cannot resize {:?}", self.0);
    }

    /// Changes the size, which must exceed the used space.
    pub fn set_size(&self, bytes: u64) {
        assert!(self.resize(bytes / 1024).is_some(), "cannot resize {:?}", self.0);
    }

    fn resize(&self, kib: u64) -> Option<()> {
        let size = format!("remount,size={kib}k");
        let done = Command::new("mount").args(["-o", &size]).arg(&self.0).output();
        done.is_ok_and(|output| output.status.success()).then_some(())
    }
}

/// Checks that this system supports namespaces and nftables.
fn check_support() -> Result<(), String> {
    let tried =
        Command::new("unshare").args(UNSHARE_FLAGS).args(["nft", "list", "ruleset"]).output();
    match tried {
        Ok(output) if output.status.success() && has("ip") => Ok(()),
        Ok(output) if output.status.success() => Err("`ip` is not installed".into()),
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(error) => Err(format!("unshare: {error}")),
    }
}

fn has(program: &str) -> bool {
    Command::new(program).arg("-V").stdout(Stdio::null()).status().is_ok()
}

/// Runs a test in a separate process with its own namespaces.
fn run_in_namespaces<T: Fn()>(_: T) {
    // A function's type name is its path, starting with this test crate's name.
    let name = std::any::type_name::<T>();
    let name = name.split_once("::").map_or(name, |(_, path)| path);
    let this = std::env::current_exe().unwrap_or_else(|error| panic!("this program: {error}"));
    // Process ids restart in the new PID namespace, and temporary directories are named after them.
    let folder = Folder::new("network");
    let mut command = Command::new("unshare");
    command.args(UNSHARE_FLAGS).arg(this).args([name, "--exact", "--nocapture"]);
    command.env(INSIDE, "1").env("TMPDIR", folder.path()).stderr(Stdio::inherit());
    let stdout = checked_stdout(name, command.output());
    assert!(stdout.contains("1 passed"), "{name} was not run: {stdout}");
}

#[track_caller]
fn run(program: &str, arguments: &str) {
    let output = Command::new(program).args(arguments.split(' ')).output();
    checked_stdout(&format!("{program} {arguments}"), output);
}

#[track_caller]
fn checked_stdout(what: &str, output: std::io::Result<Output>) -> String {
    let output = output.unwrap_or_else(|error| panic!("{what}: {error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{what}: {}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}
