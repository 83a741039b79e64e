//! A second copy of `cluster.json`, from which a repair restores it. The copy is in the message
//! store's directory, so it is retired with the store whose identity it states.

use super::{MemberRecord, MembershipFileError, failed, read, read_member, write_record};
use crate::config::data_files::{MEMBER, MESSAGES};
use std::fs;
use std::path::{Path, PathBuf};

/// The name under which a repair keeps a `cluster.json` that it has replaced or withdrawn.
const SET_ASIDE: &str = "cluster.damaged";

const NO_COPY: &str = "it is corrupt, and there is no intact copy. Take the file of another node, \
    remove its `checksum`, and exchange its `node` and `address` with this node's entry in \
    `others`. If there is no other node, delete the file, and the broker starts standalone";

/// Makes the copy match the membership with which the broker runs.
pub(crate) fn update_copy(
    data_dir: &Path,
    record: Option<&MemberRecord>,
) -> Result<(), MembershipFileError> {
    let path = copy_path(data_dir);
    match record {
        Some(_) if !data_dir.join(MESSAGES).exists() => Ok(()),
        Some(record) if read(&path).is_ok_and(|copy| copy == *record) => Ok(()),
        Some(record) => write_record(&path, record),
        None if path.exists() => fs::remove_file(&path).map_err(|error| failed(&path, &error)),
        None => Ok(()),
    }
}

/// Restores a corrupt or missing `cluster.json` from its copy. Returns whether it did.
pub(crate) fn restore(data_dir: &Path) -> Result<bool, MembershipFileError> {
    let path = data_dir.join(MEMBER);
    match (read_member(data_dir), read(&copy_path(data_dir))) {
        (Ok(Some(_)), _) | (Ok(None), Err(_)) => Ok(false),
        (Err(_), Err(_)) => Err(MembershipFileError { path, reason: NO_COPY.to_owned() }),
        (_, Ok(copy)) => {
            withdraw(data_dir)?;
            write_record(&path, &copy)?;
            Ok(true)
        }
    }
}

/// Makes a member a standalone broker.
pub(crate) fn make_standalone(data_dir: &Path) -> Result<(), MembershipFileError> {
    update_copy(data_dir, None)?;
    withdraw(data_dir)
}

fn withdraw(data_dir: &Path) -> Result<(), MembershipFileError> {
    let path = data_dir.join(MEMBER);
    if !path.exists() {
        return Ok(());
    }
    let renamed = fs::rename(&path, data_dir.join(SET_ASIDE));
    let synced = renamed.and_then(|()| fs::File::open(data_dir)?.sync_all());
    synced.map_err(|error| failed(&path, &error))
}

fn copy_path(data_dir: &Path) -> PathBuf {
    data_dir.join(MESSAGES).join(MEMBER)
}
