//! Machines on a network of their own, for tests that cut it or fill a disk.
//!
//! Each is a network namespace of Linux. The test runs in a process of its own, which sees these namespaces, its mounts and
//! the brokers that it has started, and nobody else does: all of it goes with that process, however it ends. That takes no
//! rights beyond those of whoever runs the tests, where the system lets people make namespaces.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rustix::fs::statvfs;

use crate::{Broker, Folder, PATIENCE, eventually};

/// Set in the process that is on the network.
pub(crate) const INSIDE: &str = "LEVERET_TEST_NETWORK";

/// How many machines there are.
pub const MACHINES: usize = 3;

/// What makes the namespaces: the system's own, and the user as root in them.
const APART: [&str; 7] =
    ["--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// The network of a test: [`MACHINES`] machines, and the test itself, which reaches all of them whatever is cut.
#[derive(Debug)]
pub struct Network {
    /// The machines.
    pub machines: [Machine; MACHINES],
}

/// One machine. A broker on it has the usual ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Machine(u8);

impl Network {
    /// The network on which `test` runs, which is the test that calls this. `None`: it has run in a process of its own and
    /// passed, or cannot run here, which is said.
    ///
    /// # Panics
    /// When the test has failed there.
    #[must_use]
    pub fn of<T: Fn()>(test: T) -> Option<Self> {
        if std::env::var_os(INSIDE).is_some() {
            return Some(Self::new());
        }
        if !Broker::may_start() {
            return None;
        }
        if let Err(reason) = can_be_made() {
            eprintln!("NOT RUN: this test needs network namespaces and nftables: {reason}");
            return None;
        }
        crate::mirrored::pika::prepare();
        run_apart(test);
        None
    }

    fn new() -> Self {
        // `ip` keeps the names of namespaces there.
        does("mount", "-t tmpfs leveret-tests /run");
        does("ip", "link set lo up");
        does("ip", "link add lan type bridge");
        does("ip", "address add 10.0.0.254/24 dev lan");
        does("ip", "link set lan up");
        let machines = [1, 2, 3].map(Machine);
        machines.into_iter().for_each(Machine::plug_in);
        Self { machines }
    }

    /// Nothing that `from` sends reaches `to` any more.
    pub fn cut(&self, from: Machine, to: Machine) {
        to.nft(&format!("add rule inet cuts in ip saddr {} counter drop", from.ip()));
    }

    /// Neither hears the other any more.
    pub fn part(&self, one: Machine, other: Machine) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Everybody hears everybody again. Says how many packets had not come through.
    pub fn heal(&self) -> u64 {
        let lost = self.machines.iter().map(|machine| machine.n_lost()).sum();
        self.machines.iter().for_each(|machine| drop(machine.nft("flush chain inet cuts in")));
        lost
    }
}

impl Machine {
    /// The address of a port on it.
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

    /// A command that runs there.
    pub(crate) fn command(self, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.name())).arg(program);
        command
    }

    fn plug_in(self) {
        let (name, ip) = (self.name(), self.ip());
        does("ip", &format!("netns add {name}"));
        does("ip", &format!("link add {name} type veth peer name eth0 netns {name}"));
        does("ip", &format!("link set {name} master lan up"));
        does("ip", &format!("-n {name} address add {ip}/24 dev eth0"));
        does("ip", &format!("-n {name} link set eth0 up"));
        does("ip", &format!("-n {name} link set lo up"));
        self.nft("add table inet cuts");
        self.nft("add chain inet cuts in { type filter hook input priority 0; }");
    }

    fn nft(self, rule: &str) -> String {
        let output = self.command(Path::new("nft")).arg(rule).output();
        told(rule, output)
    }

    /// Packets that were sent to it and cut.
    fn n_lost(self) -> u64 {
        let rules = self.nft("list chain inet cuts in");
        let counts = rules.split("counter packets ").skip(1);
        counts.filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok()).sum()
    }
}

/// A disk of a machine, in memory: what is mounted at a folder until the test ends.
#[derive(Clone, Debug)]
pub struct Disk(PathBuf);

impl Disk {
    /// Its size when nothing is done to it, in KiB.
    const KIB: u64 = 1 << 20;

    pub(crate) fn mount(folder: &Path) -> Self {
        does("mount", &format!("-t tmpfs leveret-tests {}", folder.display()));
        let disk = Self(folder.to_owned());
        disk.make_room();
        disk
    }

    /// Leaves no room at all on it.
    pub fn fill(&self) {
        eventually("the disk is full", PATIENCE, || {
            let disk = statvfs(&self.0).unwrap_or_else(|error| panic!("{:?}: {error}", self.0));
            // Whoever writes meanwhile makes this too small.
            self.resize((disk.f_blocks - disk.f_bfree) * disk.f_bsize / 1024)
        });
    }

    /// There is room again.
    pub fn make_room(&self) {
        assert!(self.resize(Self::KIB).is_some(), "{:?} does not grow", self.0);
    }

    fn resize(&self, kib: u64) -> Option<()> {
        let size = format!("remount,size={kib}k");
        let done = Command::new("mount").args(["-o", &size]).arg(&self.0).output();
        done.is_ok_and(|output| output.status.success()).then_some(())
    }
}

/// Whether this system lets tests make machines.
fn can_be_made() -> Result<(), String> {
    let tried = Command::new("unshare").args(APART).args(["nft", "list", "ruleset"]).output();
    match tried {
        Ok(output) if output.status.success() && has("ip") => Ok(()),
        Ok(output) if output.status.success() => Err("there is no `ip`".into()),
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(error) => Err(format!("unshare: {error}")),
    }
}

fn has(program: &str) -> bool {
    Command::new(program).arg("-V").stdout(Stdio::null()).status().is_ok()
}

/// Runs a test in a process of its own.
fn run_apart<T: Fn()>(_: T) {
    // The type of a function is named after it: its crate, which is this program, and its path there.
    let name = std::any::type_name::<T>();
    let name = name.split_once("::").map_or(name, |(_, path)| path);
    let this = std::env::current_exe().unwrap_or_else(|error| panic!("this program: {error}"));
    // Processes are numbered anew in there, and folders of tests are named after them.
    let folder = Folder::new("network");
    let mut command = Command::new("unshare");
    command.args(APART).arg(this).args([name, "--exact", "--nocapture"]);
    command.env(INSIDE, "1").env("TMPDIR", folder.path()).stderr(Stdio::inherit());
    let said = told(name, command.output());
    assert!(said.contains("1 passed"), "{name} was not run: {said}");
}

#[track_caller]
fn does(program: &str, arguments: &str) {
    let output = Command::new(program).args(arguments.split(' ')).output();
    told(&format!("{program} {arguments}"), output);
}

#[track_caller]
fn told(what: &str, output: std::io::Result<Output>) -> String {
    let output = output.unwrap_or_else(|error| panic!("{what}: {error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{what}: {}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}
