//! The commands about a data directory as a whole: `check`, `repair` and `restore` while no broker uses it, `backup`
//! while one does.

use crate::cli::program::{environment, local_host};
use crate::cluster::is_member;
use crate::config::{Config, data_location};
use crate::startup::{MESSAGES, META, topology_in};
use crate::storage::backup::restore_to;
use crate::storage::data_dir::DataDir;
use anyhow::Context as _;
use clap::Args;
use leveret_ctl::control_api::{BACKUP, BackupDone, BackupRequest};
use leveret_ctl::{Target, progress};
use leveret_store::{MetaError, RocksMeta, StoreId, check_folder, repair};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

/// Which data directory.
#[derive(Clone, Debug, Args)]
pub(crate) struct DataArgs {
    /// Directory that holds everything the broker keeps [default: the one that the environment gives a broker, or ./data].
    #[arg(long, value_name = "DIR", env = "LEVERET_DATA_DIR")]
    data_dir: Option<PathBuf>,
}

impl DataArgs {
    /// Takes the directory, which must be there, for as long as the command works on it.
    fn take(&self) -> anyhow::Result<DataDir> {
        let data_dir = self.data_dir.clone().map_or_else(default_data_dir, Ok)?;
        if !data_dir.join(MESSAGES).is_dir() {
            anyhow::bail!(
                "{} is not the data directory of a broker; name it with --data-dir",
                data_dir.display()
            );
        }
        Ok(DataDir::take(&data_dir)?)
    }
}

fn default_data_dir() -> anyhow::Result<PathBuf> {
    match data_location::candidates(&environment().collect::<Vec<_>>()).as_slice() {
        [] => Ok(Config::default().data_dir),
        [only] => Ok(only.clone()),
        [one, other, ..] => anyhow::bail!(
            "both {} and {} may hold data; name one with --data-dir",
            one.display(),
            other.display()
        ),
    }
}

/// Reads everything and verifies every checksum. Fails, after the report, if something is damaged.
pub(crate) fn check(args: &DataArgs) -> anyhow::Result<ExitCode> {
    let dir = args.take()?;
    let report = check_folder(&dir.path().join(MESSAGES))?;
    show(&report)?;
    let meta = RocksMeta::check(&dir.path().join(META));
    if let Err(damage) = &meta {
        show(damage)?;
    }
    if !report.is_whole() || meta.as_ref().is_err_and(MetaError::is_damage) {
        show(&"stop here and make a copy of the directory; then run `leveret repair` on it")?;
    } else if meta.is_ok() {
        show(&"everything could be read as it was written")?;
        return Ok(ExitCode::SUCCESS);
    }
    Ok(ExitCode::FAILURE)
}

/// Keeps what can be read, and says what cannot.
pub(crate) fn mend(args: &DataArgs) -> anyhow::Result<ExitCode> {
    let dir = args.take()?;
    let messages = dir.path().join(MESSAGES);
    if RocksMeta::check(&dir.path().join(META)).is_err_and(|error| error.is_damage()) {
        mend_meta(&dir)?;
        if check_folder(&messages).is_ok_and(|report| report.is_whole()) {
            show(&"the messages could be read as they were written, and are left as they are")?;
            return Ok(ExitCode::SUCCESS);
        }
    }
    let report = repair(&messages, new_id()).context("the messages were not changed")?;
    show(&format_args!(
        "kept:\n{}\nwhat is called damaged here is lost; the damaged files are in {}",
        report.kept,
        report.damaged.display()
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// The same for vhosts, users and queues.
fn mend_meta(dir: &DataDir) -> anyhow::Result<()> {
    if is_member(dir.path()) {
        anyhow::bail!(
            "vhosts, users and queues are damaged here, and the other nodes of the cluster have them: use `leveret cluster forget` \
             on one of those, and let this one join with an empty data directory"
        );
    }
    let damaged = RocksMeta::repair(&dir.path().join(META));
    let damaged = damaged.context("too much is damaged, so nothing was changed")?;
    let kept = topology_in(dir.path())?;
    show(&format_args!(
        "kept: {} vhosts, {} users, {} queues\n\
         what was changed last may be missing, and the next start removes the messages of queues that are; the damaged files \
         are in {}",
        kept.vhosts().count(),
        kept.users().count(),
        kept.n_queues(),
        damaged.display()
    ))?;
    Ok(())
}

/// Make a copy of everything a running broker keeps, while it goes on.
///
/// The copy is consistent: it has every message that was confirmed before the command, and every queue it was in. `leveret
/// restore` makes a data directory from it, and `leveret check` reads it.
#[derive(Clone, Debug, Args)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    target: Target,
    /// The new directory; the broker writes it, on its own machine.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
}

/// Has the broker make a backup.
pub(crate) fn backup(mut args: BackupArgs) -> anyhow::Result<ExitCode> {
    args.target.set_local_host(local_host());
    let to = std::path::absolute(&args.to)?;
    let body = serde_json::to_value(BackupRequest { to: to.clone() })?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let work = args.target.call(hyper::Method::POST, BACKUP, Some(&body));
    let done =
        runtime.block_on(progress::shown("Copying messages", work, async || String::new()))?;
    let BackupDone { bytes } = serde_json::from_value(done).context("the broker is another one")?;
    show(&format_args!(
        "{} bytes of messages, and everything else, are in {}\n\
         `leveret restore --from {} --data-dir DIR` makes a data directory from it",
        bytes,
        to.display(),
        to.display()
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// Make a data directory from a backup, and verify every checksum in it.
#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The backup; it is not changed.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// The new data directory.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

/// Makes a data directory from a backup.
pub(crate) fn restore(args: &RestoreArgs) -> anyhow::Result<ExitCode> {
    let report = restore_to(&args.from, &args.data_dir, new_id())?;
    show(&report)?;
    show(&format_args!("start it with `leveret serve --data-dir {}`", args.data_dir.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// The name of a store that was not there before.
#[expect(clippy::disallowed_methods, reason = "the new name of a store has to be random")]
fn new_id() -> StoreId {
    StoreId(rand::random())
}

/// A closed pipe ends the output, not the work.
fn show(what: &impl std::fmt::Display) -> std::io::Result<()> {
    match writeln!(std::io::stdout(), "{what}") {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_store::{RocksOptions, RocksStore};

    #[test]
    fn a_repair_keeps_the_vhosts_and_users_that_were_there_before_the_damage() {
        let data_dir = std::env::temp_dir().join(format!("leveret-mend-{}", std::process::id()));
        let (messages, meta) = (data_dir.join(MESSAGES), data_dir.join(META));
        std::fs::create_dir_all(&data_dir).unwrap();
        drop(RocksStore::open(&messages, &RocksOptions::new(StoreId(1))).unwrap());
        // The second start has a log file of its own, which is the one to be damaged.
        for _ in 0..2 {
            assert!(topology_in(&data_dir).unwrap().user("guest").is_some());
        }
        let files = std::fs::read_dir(&meta).unwrap().map(|file| file.unwrap().path());
        let log = files.filter(|path| path.extension().is_some_and(|e| e == "log")).max().unwrap();
        let mut bytes = std::fs::read(&log).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&log, bytes).unwrap();
        let refused = topology_in(&data_dir).err().unwrap().to_string();
        assert!(refused.contains("leveret repair"), "{refused}");
        mend(&DataArgs { data_dir: Some(data_dir.clone()) }).unwrap();
        assert!(topology_in(&data_dir).unwrap().user("guest").is_some());
        std::fs::remove_dir_all(&data_dir).unwrap();
    }
}
