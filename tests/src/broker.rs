//! Runs a broker process for one test, with free ports and its own data directory. Dropping the
//! handle kills the process. The log is printed if the test fails, and a panic in the broker fails
//! the test.

mod options;

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};

use crate::clock::{Deadline, TIMEOUT, eventually, pause};
use crate::folder::Folder;
use crate::memory::Memory;
pub use options::{Listener, Options};

/// The timeout for startup (until a connection is accepted) and for exit.
const LIMIT: Duration = TIMEOUT;

/// The number of start attempts when another program takes one of the ports.
const ATTEMPTS: u32 = 5;

/// The name of the log in a process's temporary directory.
const LOG: &str = "broker.log";

/// The number of log lines printed when a test fails.
const LOG_LINES: usize = 40;

/// The file descriptors that a test may need, for a few thousand sockets.
const DESCRIPTORS: u64 = 8_192;

/// A broker under test.
#[derive(Debug)]
pub struct Broker {
    amqp: SocketAddr,
    tls: Option<SocketAddr>,
    management: Option<SocketAddr>,
    pid: Option<u32>,
    process: Option<Process>,
}

/// A broker's exit status and log.
pub type Ended = (ExitStatus, String);

/// A broker process started by this test.
#[derive(Debug)]
struct Process {
    child: Child,
    scratch: Folder,
    data_dir: PathBuf,
}

/// Returns the path of the binary under test.
///
/// # Panics
/// If a test was started without `.cargo/runner` or `LEVERET_BIN`, since the binary may be stale.
#[must_use]
pub fn leveret() -> PathBuf {
    let named = std::env::var_os("LEVERET_BIN").or_else(|| std::env::var_os("BLACK_BOX_BROKER"));
    if let Some(path) = named {
        return path.into();
    }
    // The soak test and the other programs are beside the broker; the tests are not.
    let sibling = std::env::current_exe().ok().map(|this| this.with_file_name("leveret"));
    sibling.filter(|path| path.is_file()).unwrap_or_else(|| {
        panic!(
            "no broker to test: run `cargo test` inside the checkout and without another runner, \
             or run `cargo build` and set LEVERET_BIN to the absolute path of target/debug/leveret"
        )
    })
}

/// Raises the file descriptor limit of this process and its children to the hard limit.
///
/// # Panics
/// If the hard limit is too low for the tests.
pub fn allow_descriptors() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current < limit.maximum {
        let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
        // The resulting limit is checked below.
        let _ = setrlimit(Resource::Nofile, raised);
    }
    let now = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    assert!(
        now >= DESCRIPTORS,
        "{now} file descriptors are too few, {DESCRIPTORS} needed (ulimit)"
    );
}

impl Broker {
    /// Returns the external broker named by the environment, or starts one.
    ///
    /// # Panics
    /// If the broker is unreachable or fails to start.
    #[must_use]
    pub fn start() -> Self {
        Self::with(&Options::default())
    }

    /// Like [`Broker::start`], with `options`. An external broker ignores them.
    ///
    /// # Panics
    /// Same as [`Broker::start`].
    #[must_use]
    pub fn with(options: &Options) -> Self {
        Self::external().unwrap_or_else(|| Self::launch(options))
    }

    /// Returns a broker shared by the tests of this process. It stops with its last user.
    ///
    /// # Panics
    /// Same as [`Broker::start`].
    #[must_use]
    pub fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<Broker>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(broker) = shared.upgrade() {
            return broker;
        }
        let broker = Arc::new(Self::start());
        *shared = Arc::downgrade(&broker);
        broker
    }

    /// Starts a broker with `options`. Returns `None` and prints a notice if the environment names
    /// an external broker.
    ///
    /// # Panics
    /// If the broker fails to start.
    #[must_use]
    pub fn own(options: &Options) -> Option<Self> {
        Self::may_start().then(|| Self::launch(options))
    }

    /// Returns whether tests may start brokers. Prints a notice if the environment names an
    /// external broker.
    #[must_use]
    pub fn may_start() -> bool {
        let external = std::env::var_os("LEVERET_TEST_AMQP").is_some();
        if external {
            eprintln!("not run: this test needs a broker of its own");
        }
        !external
    }

    fn external() -> Option<Self> {
        let address = |name: &str| {
            let text = std::env::var(name).ok()?;
            let found = text.to_socket_addrs().ok().and_then(|mut all| all.next());
            Some(found.unwrap_or_else(|| panic!("{name}: `{text}` is not HOST:PORT")))
        };
        let amqp = address("LEVERET_TEST_AMQP")?;
        let management = address("LEVERET_TEST_MANAGEMENT");
        let pid = std::env::var("LEVERET_TEST_PID").ok().and_then(|pid| pid.parse().ok());
        Some(Self { amqp, tls: None, management, pid, process: None })
    }

    fn launch(options: &Options) -> Self {
        Self::try_launch(options).unwrap_or_else(|(status, log)| {
            panic!("leveret exited during startup ({status}):\n{log}")
        })
    }

    /// Starts a broker with `options`, allowing for a failed startup.
    ///
    /// # Errors
    /// Returns the exit status and log if the broker exits during startup.
    ///
    /// # Panics
    /// If the broker neither listens nor exits.
    pub fn try_launch(options: &Options) -> Result<Self, Ended> {
        for _ in 0..ATTEMPTS {
            let mut broker = Self::begin(options);
            match broker.wait_until_listening() {
                Ok(true) => return Ok(broker),
                Ok(false) => {}
                Err(ended) => return Err(ended),
            }
        }
        panic!("leveret found its ports taken {ATTEMPTS} times")
    }

    /// Runs a broker that must fail to start, and returns its standard error.
    ///
    /// # Panics
    /// If the broker keeps running, exits successfully or panics.
    #[must_use]
    #[track_caller]
    pub fn refusal(options: &Options) -> String {
        let (status, stderr) = Self::begin_with_stdout(options, Some(Stdio::null())).wait();
        assert!(!status.success() && !stderr.contains("panicked"), "{status}:\n{stderr}");
        stderr
    }

    /// Spawns a broker without waiting for it to accept clients.
    #[must_use]
    pub fn begin(options: &Options) -> Self {
        Self::begin_with_stdout(options, None)
    }

    /// Like [`Broker::begin`]. With a `stdout`, the log has only the standard error.
    ///
    /// # Panics
    /// If the process cannot be spawned.
    #[must_use]
    pub fn begin_with_stdout(options: &Options, stdout: Option<Stdio>) -> Self {
        let scratch = Folder::new("tests");
        let data_dir = options.data_dir.clone().unwrap_or_else(|| scratch.data());
        let listeners = options.listeners();
        let mut command = options.command(&data_dir, &listeners);
        let spawned = File::create(scratch.path().join(LOG)).and_then(|log| {
            let copy = log.try_clone()?;
            let stdout = stdout.unwrap_or_else(|| copy.into());
            command.stdin(Stdio::null()).stdout(stdout).stderr(log).spawn()
        });
        let child = spawned.unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        Self {
            amqp: listeners[&Listener::Amqp],
            tls: listeners.get(&Listener::Amqps).copied(),
            management: Some(listeners[&Listener::Management]),
            pid: Some(child.id()),
            process: Some(Process { child, scratch, data_dir }),
        }
    }

    /// Waits until the AMQP listener and then the HTTP listener accept connections. Returns `false`
    /// if the broker exited because a port was in use.
    fn wait_until_listening(&mut self) -> Result<bool, Ended> {
        let deadline = Deadline::after(LIMIT);
        let (amqp, management) = (self.amqp, self.management);
        let open = |address: &SocketAddr| {
            TcpStream::connect_timeout(address, Duration::from_secs(1)).is_ok()
        };
        while !open(&amqp) || !management.as_ref().is_none_or(open) {
            let Some(process) = &mut self.process else { return Ok(true) };
            let ended = process.child.try_wait();
            let log = process.log();
            if let Ok(Some(status)) = ended {
                self.process = None;
                let taken = log.contains("cannot listen");
                return if taken { Ok(false) } else { Err((status, log)) };
            }
            // Such a broker keeps its client ports closed.
            if log.contains("has left its cluster") && management.as_ref().is_some_and(open) {
                break;
            }
            assert!(!deadline.is_over(), "leveret does not listen on {}:\n{log}", self.amqp);
            pause(Duration::from_millis(5));
        }
        Ok(true)
    }

    /// Waits for the banner. The control socket serves all its routes from then on, which is a
    /// moment after the listeners open.
    #[track_caller]
    pub fn wait_for_banner(&self) {
        let is_ready = |log: &str| log.contains(" is ready") || log.contains("startup complete");
        eventually("the banner", LIMIT, || is_ready(&self.log()).then_some(()));
    }

    /// Returns the AMQP address.
    #[must_use]
    pub fn amqp(&self) -> SocketAddr {
        self.amqp
    }

    /// Returns the AMQP over TLS address.
    ///
    /// # Panics
    /// If the broker was started without TLS.
    #[must_use]
    pub fn amqp_tls(&self) -> SocketAddr {
        self.tls.unwrap_or_else(|| panic!("this broker was started without TLS"))
    }

    /// Returns the management API address.
    ///
    /// # Panics
    /// If the broker is external and `LEVERET_TEST_MANAGEMENT` is not set.
    #[must_use]
    pub fn management(&self) -> SocketAddr {
        self.management.unwrap_or_else(|| panic!("LEVERET_TEST_MANAGEMENT is not set"))
    }

    /// Returns the AMQP URI of the vhost `/`.
    #[must_use]
    pub fn uri(&self) -> String {
        format!("amqp://guest:guest@{}/%2f", self.amqp)
    }

    /// Returns whether this test started the broker. If so, it is leveret and has no other users.
    #[must_use]
    pub fn is_own(&self) -> bool {
        self.process.is_some()
    }

    /// Starts measuring the broker's memory. Returns `None` if its process id is unknown.
    #[must_use]
    pub fn memory(&self) -> Option<Memory> {
        self.pid.map(Memory::watch)
    }

    /// Returns the broker's log.
    ///
    /// # Panics
    /// If the broker is external.
    #[must_use]
    pub fn log(&self) -> String {
        self.process.as_ref().map(Process::log).unwrap_or_else(|| panic!("the broker is external"))
    }

    /// Returns the default data directory.
    ///
    /// # Panics
    /// If the broker is external.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        let process = self.process.as_ref().unwrap_or_else(|| panic!("the broker is external"));
        process.data_dir.clone()
    }

    /// Returns whether the process is still running.
    ///
    /// # Panics
    /// If the broker is external.
    #[must_use]
    pub fn is_alive(&mut self) -> bool {
        let process = self.process.as_mut().unwrap_or_else(|| panic!("the broker is external"));
        process.child.try_wait().ok().flatten().is_none()
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Panics
    /// If the broker is external or exits successfully.
    #[track_caller]
    pub fn kill(self) {
        self.signal(Signal::KILL);
        let (status, log) = self.wait();
        assert!(!status.success(), "{log}");
    }

    /// Sends a signal to the broker.
    ///
    /// # Panics
    /// If the broker is external or has exited.
    pub fn signal(&self, signal: Signal) {
        let process = self.process.as_ref().unwrap_or_else(|| panic!("the broker is external"));
        kill_process(Pid::from_child(&process.child), signal)
            .unwrap_or_else(|error| panic!("cannot signal leveret: {error}"));
    }

    /// Waits for the broker to exit and returns its status and log.
    ///
    /// # Panics
    /// If the broker is external or does not exit in time.
    #[must_use]
    pub fn wait(mut self) -> Ended {
        let process = self.process.as_mut().unwrap_or_else(|| panic!("the broker is external"));
        let status =
            eventually("the broker exits", LIMIT, || process.child.try_wait().unwrap_or_default());
        let log = process.log();
        self.process = None;
        (status, log)
    }
}

impl Process {
    fn log(&self) -> String {
        fs::read(self.scratch.path().join(LOG))
            .map(|log| String::from_utf8_lossy(&log).into_owned())
            .unwrap_or_default()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        let ended = process.child.try_wait().ok().flatten();
        // Both calls fail only if the process has already exited.
        let _ = process.child.kill();
        let _ = process.child.wait();
        let log = process.log();
        if std::thread::panicking() {
            let lines: Vec<&str> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(LOG_LINES)..];
            let path = process.scratch.path().join(LOG);
            eprintln!("the broker's log ({}) ends:\n{}", path.display(), tail.join("\n"));
            // Keep the directory of a failed test for inspection.
            std::mem::forget(process.scratch);
            return;
        }
        if let Some(status) = ended {
            panic!("the broker exited during the test ({status}):\n{log}");
        }
        if let Some(line) = log.lines().find(|line| line.contains("panicked at")) {
            panic!("the broker panicked during the test: {line}");
        }
    }
}
