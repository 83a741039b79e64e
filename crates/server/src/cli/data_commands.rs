//! Data directory commands: `check` and `restore` work offline, and `backup` goes through a running
//! broker.

use crate::cli::program::{environment, local_host};
use crate::cluster::membership;
use crate::config::data_files::{MESSAGES, META};
use crate::config::data_location;
use crate::storage::backup::restore_to;
use crate::storage::data_dir::DataDir;
use crate::storage::private;
use anyhow::Context as _;
use clap::Args;
use leveret_client::escape;
use leveret_config::Config;
use leveret_ctl::control_api::{BACKUP, BackupDone, BackupRequest};
use leveret_ctl::{Target, progress};
use leveret_store::{MetaError, RocksMeta, StoreId, check_directory};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

/// Options of the offline commands.
#[derive(Clone, Debug, Args)]
pub(crate) struct DataArgs {
    /// Data directory [default: the one that `leveret serve` would use in this environment, or
    /// ./data].
    #[arg(long, value_name = "DIR", env = "LEVERET_DATA_DIR")]
    data_dir: Option<PathBuf>,
}

impl DataArgs {
    /// Locks the data directory, which must exist, for the duration of the command.
    pub(super) fn lock(&self) -> anyhow::Result<DataDir> {
        let data_dir = self.data_dir.clone().map_or_else(default_data_dir, Ok)?;
        if !data_dir.join(MESSAGES).is_dir() && !data_dir.join(META).is_dir() {
            anyhow::bail!(
                "{} is not the data directory of a broker; specify one with --data-dir",
                data_dir.display()
            );
        }
        Ok(DataDir::lock(&data_dir)?)
    }
}

fn default_data_dir() -> anyhow::Result<PathBuf> {
    match data_location::candidates(&environment().collect::<Vec<_>>()).as_slice() {
        [] => Ok(Config::default().data_dir),
        [only] => Ok(only.clone()),
        [one, other, ..] => anyhow::bail!(
            "both {} and {} may hold data; choose one with --data-dir",
            one.display(),
            other.display()
        ),
    }
}

/// Runs `leveret check`. Prints a report and exits with a failure if anything is corrupt.
pub(crate) fn check(args: &DataArgs) -> anyhow::Result<ExitCode> {
    let dir = args.lock()?;
    membership::read_member(dir.path())?;
    let report = check_directory(&dir.path().join(MESSAGES))?;
    show(&report)?;
    let meta = RocksMeta::check(&dir.path().join(META));
    if let Err(error) = &meta {
        show(error)?;
    }
    if !report.is_intact() || meta.as_ref().is_err_and(MetaError::is_corruption) {
        show(&"corruption found: copy the directory, then run `leveret repair` on it")?;
    } else if meta.is_ok() {
        show(&"no corruption found: all data reads back as it was written")?;
        return Ok(ExitCode::SUCCESS);
    }
    Ok(ExitCode::FAILURE)
}

/// Back up a running broker.
///
/// The backup is consistent: it contains every message that was confirmed before the command
/// started, and the queues that hold them. Verify it with `leveret check`, and turn it into a data
/// directory with `leveret restore`.
#[derive(Clone, Debug, Args)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    target: Target,
    /// Directory to create. The broker writes it on its own machine.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
}

/// Runs `leveret backup`.
pub(crate) fn backup(mut args: BackupArgs) -> anyhow::Result<ExitCode> {
    args.target.set_local_host(local_host());
    let to = std::path::absolute(&args.to)?;
    let body = serde_json::to_value(BackupRequest { to: to.clone() })?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let work = args.target.call(hyper::Method::POST, BACKUP, Some(&body));
    let done =
        runtime.block_on(progress::shown("Copying messages", work, async || String::new()))?;
    let BackupDone { bytes } =
        serde_json::from_value(done).context("unexpected response from the broker")?;
    show(&format_args!(
        "backed up {} bytes of messages and all metadata to {}\n\
         `leveret restore --from {} --data-dir DIR` restores it",
        bytes,
        to.display(),
        to.display()
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// Create a data directory from a backup and verify every checksum.
#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup directory; it is not modified.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// Data directory to create.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

/// Runs `leveret restore`.
pub(crate) fn restore(args: &RestoreArgs) -> anyhow::Result<ExitCode> {
    private::restrict_umask();
    let report = restore_to(&args.from, &args.data_dir, new_id())?;
    show(&report)?;
    show(
        &"its shovels and federation links stay stopped, because the original may still run them; \
          `leveret ctl shovel_status` and `federation_status` name the commands that start them",
    )?;
    show(&format_args!("start it with `leveret serve --data-dir {}`", args.data_dir.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// Generates the id of a new store.
#[expect(clippy::disallowed_methods, reason = "a store id must be random")]
pub(super) fn new_id() -> StoreId {
    StoreId(rand::random())
}

/// Prints a line. A closed pipe is not an error.
pub(super) fn show(text: &impl std::fmt::Display) -> std::io::Result<()> {
    match writeln!(std::io::stdout(), "{}", escape::lines(&text.to_string())) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        done => done,
    }
}
