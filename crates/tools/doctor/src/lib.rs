//! `leveret doctor`: reports how a RabbitMQ deployment would run on leveret, without changing it.
//!
//! The verdicts come from the code that a broker runs: the configuration loader, the dry run of a
//! definitions import and the table of plugins.
//!
//! | Module | Job |
//! |---|---|
//! | `broker` | reads a running RabbitMQ through its management API |
//! | `directory` | finds the deployments in a directory, with `compose` and `dockerfile` |
//! | `kubernetes` | finds the deployments in manifests and Helm values, which `yaml` parses |
//! | `automation` | judges Testcontainers, Ansible, Puppet, Salt and shell scripts |
//! | `other_tools` | lists the files of tools without a reader as not examined |
//! | `noticed` | describes the ignored settings that applications notice |
//! | `commands` | judges the calls of RabbitMQ's tools |
//! | `volume` | recognises RabbitMQ's data |
//! | `deployment` | loads the files and variables of one deployment |
//! | `features` | judges definitions, plugins and cluster sizes from either source |
//! | `links` | judges shovels and federation |
//! | `paths` | takes file names and paths apart for the readers |
//! | `report` | collects and prints the findings, from which `secrets` removes credentials |
//!
//! This crate is internal.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod automation;
mod broker;
mod commands;
mod compose;
mod deployment;
mod directory;
mod dockerfile;
mod features;
mod kubernetes;
mod links;
mod noticed;
mod other_tools;
mod paths;
mod report;
mod secrets;
mod volume;
mod yaml;

#[cfg(test)]
mod tests;

pub use report::Report;
pub use volume::refuse_as_source;

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use leveret_api::DefinitionNote;
use leveret_client::escape;
use leveret_config::Config;
use leveret_config::load::CheckParts;
use leveret_ctl::{Target, TlsOptions};
use leveret_model::Topology;
use leveret_text::redact;
use report::Status;
use std::cell::OnceCell;
use std::io::{Read, Write as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::process::ExitCode;

/// The exit code when the source cannot be examined.
const NOT_EXAMINED: u8 = 3;

/// The maximum size of a manifest or script in bytes. A larger one is not examined.
const TEXT_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// Report what works, differs or is unsupported if leveret replaces a RabbitMQ.
///
/// Reads a running RabbitMQ with GET requests, or a directory with its configuration, definitions,
/// compose files, Dockerfiles, Kubernetes manifests, Helm values, automation or data. Changes
/// nothing, and prints no credentials. On a running leveret, it also
/// reports the shovels and federation links that are failing or stopped.
///
/// Exits with 0 if nothing is unsupported, 1 if something is, 2 for a usage error, and 3 if the
/// source cannot be examined.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct DoctorArgs {
    /// A directory, a file, a management URL, or - for manifests on standard input [default: --url,
    /// or else the current directory].
    source: Option<String>,
    /// Management URL with an administrator's login: http://USER:PASSWORD@HOST:15672.
    #[arg(long, value_name = "URL", env = "LEVERET_URL", hide_env_values = true)]
    url: Option<String>,
    /// Output format.
    #[arg(long, value_enum, default_value_t = Format::Text)]
    format: Format,
    /// Also exit with 1 if something differs.
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    trust: TlsOptions,
}

const EXAMPLES: &str = "\
Examples:
  leveret doctor /etc/rabbitmq
  leveret doctor http://guest:guest@localhost:15672
  helm template mq CHART -f values.yaml | leveret doctor -
  leveret doctor --format json . > report.json";

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Text,
    Json,
}

/// The checks of a starting broker that only the server can run, and this machine's memory.
#[derive(Clone, Copy)]
pub struct Host {
    /// Completes the validation of a configuration.
    pub check_parts: CheckParts,
    /// Loads the certificates and keys that a configuration names, without using the network.
    pub check_files: fn(&Config) -> anyhow::Result<()>,
    /// Imports a definitions document into a topology, as a starting broker would.
    pub examine_definitions: ExamineDefinitions,
    /// The number of bytes that relative memory limits refer to.
    pub memory_total: Option<u64>,
}

/// Returns the topology with the valid entries of a document and a note for each of the others, or
/// the reason why the document is invalid as a whole.
pub type ExamineDefinitions =
    fn(Topology, &[u8]) -> Result<(Topology, Vec<DefinitionNote>), String>;

/// Runs `leveret doctor`.
pub fn run(args: &DoctorArgs, host: Host) -> ExitCode {
    let examined = examine(args, host);
    // A closed pipe is not an error.
    let _ = match (&examined, args.format) {
        (Ok(report), Format::Text) => std::io::stdout().write_all(report.text().as_bytes()),
        (Ok(report), Format::Json) => {
            writeln!(std::io::stdout(), "{}", escape::json(&format!("{:#}", report.json())))
        }
        (Err(error), _) => {
            writeln!(std::io::stderr(), "leveret: {}", escape::line(&format!("{error:#}")))
        }
    };
    ExitCode::from(exit_code(args, &examined))
}

fn exit_code(args: &DoctorArgs, examined: &anyhow::Result<Report>) -> u8 {
    let Ok(report) = examined else { return NOT_EXAMINED };
    let has = |status| report.count(status) > 0;
    u8::from(has(Status::Unsupported) || (args.strict && has(Status::Differs)))
}

/// Returns the report that [`run`] prints.
///
/// # Errors
/// Fails if the source cannot be examined.
pub fn examine(args: &DoctorArgs, host: Host) -> anyhow::Result<Report> {
    let source = args.source.as_deref().or(args.url.as_deref()).unwrap_or(".");
    if source == "-" {
        return examine_manifests("standard input", std::io::stdin(), host);
    }
    // A shell's `<(...)` names a pipe.
    if Path::new(source).metadata().is_ok_and(|it| it.file_type().is_fifo()) {
        return examine_manifests(source, std::fs::File::open(source)?, host);
    }
    if Path::new(source).exists() {
        let mut report = Report::new(source);
        directory::examine(Path::new(source), host, &mut report)?;
        return Ok(report);
    }
    let shown = redact(source);
    anyhow::ensure!(source.contains("://"), "{shown} is neither a directory nor a URL");
    let mut report = Report::new(&shown);
    let target = Target::remote(source, args.trust.clone());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(broker::examine(&target, host, &mut report))?;
    Ok(report)
}

/// Examines the manifests or values in a stream.
fn examine_manifests(name: &str, input: impl Read, host: Host) -> anyhow::Result<Report> {
    let text = decode(input).with_context(|| format!("cannot read {name}"))?;
    let mut manifests = kubernetes::Manifests::default();
    let mut report = Report::new(name);
    manifests.add_text(Path::new(name), &text, true);
    match (manifests.examine(true, host, &mut report)?, manifests.first_unread()) {
        (0, Some(reason)) => anyhow::bail!("{reason}"),
        (0, None) => {
            let gaps = report.gaps_as_clause();
            anyhow::bail!("{name} has no manifest or chart values of a RabbitMQ{gaps}")
        }
        _ => Ok(report),
    }
}

/// A file that is read when the first examiner asks for its text.
struct LazyFile<'a> {
    path: &'a Path,
    text: OnceCell<std::io::Result<String>>,
}

impl<'a> LazyFile<'a> {
    fn new(path: &'a Path) -> Self {
        Self { path, text: OnceCell::new() }
    }

    fn text(&self) -> Result<&str, &std::io::Error> {
        self.text.get_or_init(|| decode(std::fs::File::open(self.path)?)).as_deref()
    }
}

/// Reads at most [`TEXT_BYTES_MAX`], in any encoding that the configuration loader accepts.
fn decode(input: impl Read) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    if input.take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > TEXT_BYTES_MAX {
        return Err(std::io::ErrorKind::FileTooLarge.into());
    }
    // Files that were joined with `cat` keep their byte order marks.
    Ok(leveret_text::decode_text(&bytes).replace("\r\n", "\n").replace("\n\u{feff}", "\n"))
}
