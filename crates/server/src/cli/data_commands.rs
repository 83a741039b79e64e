//! Data directory commands: `check`, `repair` and `restore` work offline, and `backup` goes through
//! a running broker.

use crate::cli::program::{environment, local_host};
use crate::config::data_files::{MESSAGES, META, is_member};
use crate::config::{Config, data_location};
use crate::startup::read_topology;
use crate::storage::backup::restore_to;
use crate::storage::data_dir::DataDir;
use crate::storage::private;
use anyhow::Context as _;
use clap::Args;
use leveret_client::escape;
use leveret_ctl::control_api::{BACKUP, BackupDone, BackupRequest};
use leveret_ctl::{Target, progress};
use leveret_store::{MetaError, RocksMeta, StoreId, check_directory, repair};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

/// The consequences of a repair on a cluster member.
const MEMBER_OUTCOME: &str = "this node is a cluster member: when it starts, it discards its \
    replicas and copies them from the other nodes\n\
    a queue with no complete replica elsewhere stays down until `leveret ctl promote_queue QUEUE \
    NODE` accepts the data that was kept";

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
    fn lock(&self) -> anyhow::Result<DataDir> {
        let data_dir = self.data_dir.clone().map_or_else(default_data_dir, Ok)?;
        if !data_dir.join(MESSAGES).is_dir() {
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

/// Runs `leveret repair`: keeps the readable data and reports the rest.
pub(crate) fn repair_data_dir(args: &DataArgs) -> anyhow::Result<ExitCode> {
    let dir = args.lock()?;
    let messages = dir.path().join(MESSAGES);
    if RocksMeta::check(&dir.path().join(META)).is_err_and(|error| error.is_corruption()) {
        repair_metadata(&dir)?;
        if check_directory(&messages).is_ok_and(|report| report.is_intact()) {
            show(&"the message store is intact and was not modified")?;
            return Ok(ExitCode::SUCCESS);
        }
    }
    let report =
        repair(&messages, new_id()).context("repair failed; the message store was not modified")?;
    let outcome = match is_member(dir.path()) {
        true => MEMBER_OUTCOME,
        false => "data reported as corrupt is lost",
    };
    show(&format_args!(
        "kept:\n{}\n{outcome}; the original files are in {}",
        report.kept,
        report.damaged.display()
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// Repairs the metadata store of a standalone broker.
fn repair_metadata(dir: &DataDir) -> anyhow::Result<()> {
    if is_member(dir.path()) {
        anyhow::bail!(
            "this node's metadata is corrupt, but the other cluster nodes have it: run \
             `leveret cluster forget` on one of them, then rejoin with an empty data directory"
        );
    }
    let originals = RocksMeta::repair(&dir.path().join(META));
    let originals = originals.context("the metadata is beyond repair; nothing was modified")?;
    let kept = read_topology(dir.path())?;
    show(&format_args!(
        "kept: {} vhosts, {} users, {} queues\n\
         recent changes may be missing, and the next start removes the messages of missing queues; \
         the original files are in {}",
        kept.vhosts().count(),
        kept.users().count(),
        kept.n_queues(),
        originals.display()
    ))?;
    Ok(())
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
fn new_id() -> StoreId {
    StoreId(rand::random())
}

/// Prints a line. A closed pipe is not an error.
fn show(text: &impl std::fmt::Display) -> std::io::Result<()> {
    match writeln!(std::io::stdout(), "{}", escape::lines(&text.to_string())) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_store::{RocksOptions, RocksStore};

    #[test]
    fn repair_keeps_metadata_written_before_the_corruption() {
        let data_dir = std::env::temp_dir().join(format!("leveret-repair-{}", std::process::id()));
        let (messages, meta) = (data_dir.join(MESSAGES), data_dir.join(META));
        std::fs::create_dir_all(&data_dir).unwrap();
        drop(RocksStore::open(&messages, &RocksOptions::new(StoreId(1))).unwrap());
        // The second start creates a new log file, which the test corrupts.
        for _ in 0..2 {
            assert!(read_topology(&data_dir).unwrap().user("guest").is_some());
        }
        let files = std::fs::read_dir(&meta).unwrap().map(|file| file.unwrap().path());
        let log = files.filter(|path| path.extension().is_some_and(|e| e == "log")).max().unwrap();
        let mut bytes = std::fs::read(&log).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&log, bytes).unwrap();
        let refused = read_topology(&data_dir).err().unwrap().to_string();
        assert!(refused.contains("leveret repair"), "{refused}");
        repair_data_dir(&DataArgs { data_dir: Some(data_dir.clone()) }).unwrap();
        assert!(read_topology(&data_dir).unwrap().user("guest").is_some());
        std::fs::remove_dir_all(&data_dir).unwrap();
    }
}
