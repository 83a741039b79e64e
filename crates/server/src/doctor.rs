//! `leveret doctor`: reports how a RabbitMQ deployment would run on leveret, without changing it.
//!
//! The verdicts come from the code that a broker runs: the configuration loader, the dry run of a
//! definitions import and the table of plugins.
//!
//! | Module | Job |
//! |---|---|
//! | `broker` | reads a running RabbitMQ through its management API |
//! | `directory` | finds the deployments in a directory, with `compose` and `dockerfile` |
//! | `deployment` | loads the files and variables of one deployment |
//! | `features` | judges definitions, plugins and cluster sizes from either source |
//! | `links` | judges shovels and federation |
//! | `report` | collects and prints the findings |

mod broker;
mod compose;
mod deployment;
mod directory;
mod dockerfile;
mod features;
mod links;
mod report;

#[cfg(test)]
mod tests;

use clap::{Args, ValueEnum};
use leveret_client::escape;
use leveret_client::http::redact;
use leveret_ctl::{Target, TlsOptions};
use report::{Report, Status};
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

/// The exit code when the source cannot be examined.
const NOT_EXAMINED: u8 = 3;

/// Report what works, differs or is unsupported if leveret replaces a RabbitMQ.
///
/// Reads a running RabbitMQ with GET requests, or a directory with its configuration, definitions,
/// compose files and Dockerfiles. Changes nothing, and prints no credentials. On a running leveret,
/// it also reports the shovels and federation links that are failing or stopped.
///
/// Exits with 0 if nothing is unsupported, 1 if something is, 2 for a usage error, and 3 if the
/// source cannot be examined.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DoctorArgs {
    /// A directory, a file or a management URL [default: --url, or else the current directory].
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
  leveret doctor --format json . > report.json";

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Text,
    Json,
}

/// Runs `leveret doctor`.
pub(crate) fn run(args: &DoctorArgs) -> ExitCode {
    let examined = examine(args);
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

fn examine(args: &DoctorArgs) -> anyhow::Result<Report> {
    let source = args.source.as_deref().or(args.url.as_deref()).unwrap_or(".");
    if Path::new(source).exists() {
        let mut report = Report::new(source);
        directory::examine(Path::new(source), &mut report)?;
        return Ok(report);
    }
    let shown = redact(source);
    anyhow::ensure!(source.contains("://"), "{shown} is neither a directory nor a URL");
    let mut report = Report::new(&shown);
    let target = Target::remote(source, args.trust.clone());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(broker::examine(&target, &mut report))?;
    Ok(report)
}
