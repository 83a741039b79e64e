//! Runs a broker process for one test, with free ports and its own data directory. Dropping the
//! handle kills the process. The log is printed if the test fails, and a panic in the broker fails
//! the test.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};

use crate::clock::{Deadline, TIMEOUT, eventually, pause};
use crate::memory::Memory;
use crate::network::{INSIDE, Machine};
use crate::ports::free_address;

/// The timeout for startup (until a connection is accepted) and for exit.
const LIMIT: Duration = TIMEOUT;

/// The number of start attempts when another program takes one of the ports.
const ATTEMPTS: u32 = 5;

/// The number of log lines printed when a test fails.
const LOG_LINES: usize = 40;

/// The file descriptors that a test may need, for a few thousand sockets.
const DESCRIPTORS: u64 = 8_192;

/// Options for starting a broker.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Environment variables, such as `LEVERET_AMQP_HEARTBEAT`.
    pub environment: Vec<(&'static str, OsString)>,
    /// The data directory; a temporary one by default.
    pub data_dir: Option<PathBuf>,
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
#[derive(Clone, Copy)]
enum Listener {
    Amqp = 5672,
    Amqps = 5671,
    Management = 15672,
    Prometheus = 15692,
}

impl Options {
    /// Adds an environment variable.
    #[must_use]
    pub fn set(mut self, key: &'static str, value: impl Into<OsString>) -> Self {
        self.environment.push((key, value.into()));
        self
    }

    /// Returns the listen address: the default port in a separate namespace, otherwise a free port.
    fn address(&self, port: Listener) -> SocketAddr {
        self.machine.map_or_else(free_address, |machine| machine.at(port as u16))
    }
}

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
    scratch: PathBuf,
    data_dir: PathBuf,
    log: PathBuf,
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

    /// Spawns a broker without waiting for it to accept clients.
    #[must_use]
    pub fn begin(options: &Options) -> Self {
        let amqp = options.address(Listener::Amqp);
        let tls = options.tls.then(|| options.address(Listener::Amqps));
        let management = options.address(Listener::Management);
        let process = Process::spawn(options, amqp, tls, management);
        let pid = Some(process.child.id());
        Self { amqp, tls, management: Some(management), pid, process: Some(process) }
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
                let _ = self.process.take().map(|process| fs::remove_dir_all(process.scratch));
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
        let mut process = self.process.take().unwrap_or_else(|| panic!("the broker is external"));
        let status =
            eventually("the broker exits", LIMIT, || process.child.try_wait().unwrap_or_default());
        let log = process.log();
        let _ = fs::remove_dir_all(&process.scratch);
        (status, log)
    }
}

impl Process {
    fn spawn(
        options: &Options,
        amqp: SocketAddr,
        tls: Option<SocketAddr>,
        management: SocketAddr,
    ) -> Self {
        let scratch = scratch_dir();
        let log = scratch.join("broker.log");
        let file = File::create(&log).unwrap_or_else(|e| panic!("{}: {e}", log.display()));
        let errors = file.try_clone().unwrap_or_else(|e| panic!("{}: {e}", log.display()));
        let data_dir = options.data_dir.clone().unwrap_or_else(|| scratch.join("data"));
        let program = leveret();
        let here = || {
            let Some(limit) = options.open_files else { return Command::new(&program) };
            let mut shell = Command::new("sh");
            shell.arg("-c").arg(format!("ulimit -n {limit} && exec \"$0\" \"$@\"")).arg(&program);
            shell
        };
        let mut command = options.machine.map_or_else(here, |machine| machine.command(&program));
        command.arg("serve").arg("--data-dir").arg(&data_dir);
        command.args(["--amqp-listen", &amqp.to_string()]);
        command.args(["--management-listen", &management.to_string()]);
        command.args(["--prometheus-listen", &options.address(Listener::Prometheus).to_string()]);
        if let Some(tls) = tls {
            command.args(["--amqp-tls-listen", &tls.to_string()]);
        }
        let name = options.node_name.as_deref().unwrap_or("leveret@localhost");
        command.args(["--node-name", name]);
        command.envs(options.environment.iter().map(|(key, value)| (key, value)));
        // These variables belong to the harness; the broker would warn about unknown keys.
        command.env_remove("LEVERET_BIN").env_remove(INSIDE);
        command.stdin(Stdio::null()).stdout(file).stderr(errors);
        let child = command
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {}: {error}", program.display()));
        Self { child, scratch, data_dir, log }
    }

    fn log(&self) -> String {
        fs::read(&self.log)
            .map(|log| String::from_utf8_lossy(&log).into_owned())
            .unwrap_or_default()
    }
}

/// Creates a temporary directory for one broker.
fn scratch_dir() -> PathBuf {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let name = format!("leveret-tests-{}-{number}", std::process::id());
    let path: &Path = &std::env::temp_dir().join(name);
    // A killed process with the same id may have left the directory behind.
    let _ = fs::remove_dir_all(path);
    fs::create_dir_all(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    path.to_owned()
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
            eprintln!("the broker's log ({}) ends:\n{}", process.log.display(), tail.join("\n"));
            return;
        }
        let _ = fs::remove_dir_all(&process.scratch);
        if let Some(status) = ended {
            panic!("the broker exited during the test ({status}):\n{log}");
        }
        if let Some(line) = log.lines().find(|line| line.contains("panicked at")) {
            panic!("the broker panicked during the test: {line}");
        }
    }
}
