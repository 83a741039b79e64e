//! One suite of `interop-tests/`: a directory with an executable `run`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::{Lane, PORTS_VARIABLE};
use crate::broker::Address;
use crate::process::{self, Ended};
use crate::tally::Tally;
use crate::{left_out, long_runs};

/// Timeout for `run prepare`, which downloads or compiles dependencies once.
const PREPARE_LIMIT: Duration = Duration::from_mins(20);

/// Timeout for one suite's tests. `web` can need half of it on two slow cores, and `links` may
/// start and kill dozens of RabbitMQ nodes.
const RUN_LIMIT: Duration = Duration::from_mins(30);

/// These suites start first, so that the lanes end at about the same time.
const LONGEST: [&str; 4] = ["web", "links", "failover", "guide"];

#[derive(Clone)]
pub(crate) struct Suite {
    pub(crate) name: String,
    pub(super) run: PathBuf,
    /// The compiled tests of the suite `lapin`, which calls cargo without them.
    pub(crate) lapin_tests: Option<PathBuf>,
    pytest_options: String,
}

/// The result of one run of a suite.
pub(crate) struct Outcome {
    pub(crate) tally: Tally,
    /// Whether the suite ran to its end and printed its counts.
    pub(crate) is_complete: bool,
    /// Why the suite has failed, if it has.
    pub(crate) problem: Option<String>,
    pub(crate) output: String,
}

impl Suite {
    /// Returns the suites in `folder` that have one of the names, or all, the longest first.
    ///
    /// # Errors
    /// Fails if a name is unknown, or there is no suite.
    pub(crate) fn find(folder: &Path, names: &[String]) -> anyhow::Result<Vec<Self>> {
        let mut suites = Vec::new();
        let entries = std::fs::read_dir(folder)
            .with_context(|| format!("{} cannot be read", folder.display()))?;
        for entry in entries {
            let entry = entry?;
            let run = entry.path().join("run");
            if run.is_file() {
                suites.push(Self::new(&entry.file_name().to_string_lossy(), run));
            }
        }
        ensure!(!suites.is_empty(), "{} holds no test", folder.display());
        suites.sort_by(|a, b| a.name.cmp(&b.name));
        let known: Vec<_> = suites.iter().map(|suite| suite.name.as_str()).collect();
        if let Some(unknown) = names.iter().find(|name| !known.contains(&name.as_str())) {
            bail!("there is no interop test `{unknown}`; there are: {}", known.join(", "));
        }
        suites.retain(|suite| names.is_empty() || names.contains(&suite.name));
        suites.sort_by_key(|suite| {
            LONGEST.iter().position(|long| *long == suite.name).unwrap_or(LONGEST.len())
        });
        Ok(suites)
    }

    pub(super) fn new(name: &str, run: PathBuf) -> Self {
        Self { name: name.to_owned(), run, lapin_tests: None, pytest_options: String::new() }
    }

    pub(crate) fn skip_long_runs(&mut self) {
        self.pytest_options = long_runs::pytest_options(&self.name);
    }

    /// Installs the suite's dependencies, so that `RUN_LIMIT` covers only the tests.
    pub(crate) fn prepare(&self, scratch: &Path) -> anyhow::Result<()> {
        println!("preparing {}", self.name);
        let log = scratch.join(format!("{}.prepare.log", self.name));
        let ended = process::logged(self.command().arg("prepare"), &log, PREPARE_LIMIT)?;
        if !ended.is_success() {
            process::print_tail(&process::read_log(&log)?);
            bail!("{} could not be prepared; its log is {}", self.name, log.display());
        }
        Ok(())
    }

    /// Runs the tests, with their output in `scratch`.
    pub(super) fn run(&self, lane: &Lane, scratch: &Path) -> anyhow::Result<Outcome> {
        let log = scratch.join(format!("{}.log", self.name));
        let ended = process::logged(&mut self.command_in(lane), &log, RUN_LIMIT)?;
        let output = process::read_log(&log)?;
        let has_left_out = left_out::report_from(&output)?;
        let read = Tally::read(&output);
        let mut tally = read.unwrap_or_default();
        let is_complete = read.is_some() && !matches!(ended, Ended::TimedOut);
        let problem = match ended {
            Ended::TimedOut => Some(format!("timed out after {} s", RUN_LIMIT.as_secs())),
            Ended::Exited(status) if !status.success() => Some(status.to_string()),
            Ended::Exited(_) if read.is_none() && has_left_out => None,
            Ended::Exited(_) if read.is_none() => Some("no test counts in its output".to_owned()),
            Ended::Exited(_) if tally.passed == 0 => Some("no test passed".to_owned()),
            Ended::Exited(_) if tally.failed > 0 => Some("tests failed".to_owned()),
            Ended::Exited(_) => None,
        };
        if problem.is_some() && tally.failed == 0 {
            // A suite that crashed or hung counts as one failure, so that the total shows it.
            tally.failed = 1;
        }
        Ok(Outcome { tally, is_complete, problem, output })
    }

    fn command(&self) -> Command {
        let mut command = process::command(&self.run);
        command.envs(self.lapin_tests.as_ref().map(|tests| ("LEVERET_LAPIN_TESTS", tests)));
        process::configure_pytest(&mut command, &self.pytest_options);
        command
    }

    fn command_in(&self, lane: &Lane) -> Command {
        let Address { host, amqp, management, program } = &lane.address;
        let mut command = self.command();
        command
            .env(PORTS_VARIABLE, format!("{}-{}", lane.ports.start(), lane.ports.end()))
            .env("AMQP_HOST", host)
            .env("AMQP_PORT", amqp.to_string())
            .env("AMQP_URL", format!("amqp://guest:guest@{host}:{amqp}/%2F"))
            .env("MGMT_PORT", management.to_string());
        if let Some(program) = program {
            command.env("LEVERET_BIN", program);
        }
        command
    }
}
