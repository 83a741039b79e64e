//! `leveret repair`: restores `cluster.json`, and rebuilds the stores that are corrupt.

use super::data_commands::{DataArgs, new_id, show};
use crate::cluster::membership::{self, backup};
use crate::config::data_files::{MESSAGES, META, is_member};
use crate::startup::read_topology;
use anyhow::Context as _;
use leveret_cluster::trim_salvaged_log;
use leveret_node::QueueRescue;
use leveret_store::{
    MetaError, MetaRepair, RocksMeta, StoreError, check_directory, repair_with_rescue,
};
use std::path::Path;
use std::process::ExitCode;

/// The consequences of a repair that may have lost messages, on a cluster member.
const MEMBER_OUTCOME: &str = "this node is a cluster member: when it starts, it discards its \
    replicas and copies them from the other nodes\n\
    a queue with no complete replica elsewhere stays down until `leveret ctl promote_queue QUEUE \
    NODE` accepts the data that was kept";

const ONLY_CHUNKS: &str = "only chunks are corrupt: the running node fetches their messages from \
    the other replicas, and counts those that none has as dropped";

const METADATA_FROM_PEERS: &str = "the metadata is incomplete: when this node starts, it gets it \
    from the other nodes, and keeps its identity and its queues. It waits until they have a \
    leader, or until all of them run";

const METADATA_INCOMPLETE: &str = "recent changes are missing. The next start saves the messages \
    of missing queues in `set-aside`, and creates the default user if nothing was kept";

const NO_PEERS: &str = "no other node has the metadata, so this node starts as a standalone \
    broker; `leveret cluster init` makes it a cluster again";

/// Runs `leveret repair`: keeps the readable data and reports the rest.
pub(crate) fn run(args: &DataArgs) -> anyhow::Result<ExitCode> {
    let dir = args.lock()?;
    let data_dir = dir.path();
    let has_restored_membership = backup::restore(data_dir)?;
    if has_restored_membership {
        show(&"restored `cluster.json` from its copy")?;
    }
    let is_metadata_corrupt =
        RocksMeta::check(&data_dir.join(META)).is_err_and(|error| error.is_corruption());
    if is_metadata_corrupt {
        repair_metadata(data_dir).context("cannot repair the metadata")?;
    }
    let has_found_damage = has_restored_membership || is_metadata_corrupt;
    if has_found_damage
        && check_directory(&data_dir.join(MESSAGES)).is_ok_and(|report| report.is_intact())
    {
        show(&"the message store is intact and was not modified")?;
    } else {
        repair_messages(data_dir).context("cannot repair the message store")?;
    }
    Ok(ExitCode::SUCCESS)
}

fn repair_messages(data_dir: &Path) -> anyhow::Result<()> {
    let new_id = new_id();
    let report = match repair_with_rescue(&data_dir.join(MESSAGES), new_id, &QueueRescue) {
        Err(StoreError::Damaged { what, detail }) => return Err(failing_disk(&what, &detail)),
        report => report?,
    };
    let outcome = if report.id != new_id && report.kept.is_intact() {
        "nothing is lost"
    } else if report.id != new_id && is_member(data_dir) {
        ONLY_CHUNKS
    } else if is_member(data_dir) {
        MEMBER_OUTCOME
    } else {
        "data reported as corrupt is lost"
    };
    let originals = report.damaged.display();
    show(&format_args!(
        "kept:\n{}\n{outcome}; the original files are in {originals}",
        report.kept
    ))?;
    Ok(())
}

fn repair_metadata(data_dir: &Path) -> anyhow::Result<()> {
    let mut repair = MetaRepair::begin(&data_dir.join(META))?;
    let is_complete = trim_salvaged_log(&mut repair.content)? && repair.is_complete;
    let record = membership::read_member(data_dir)?;
    let has_peers = record.as_ref().is_some_and(|record| !record.peers().is_empty());
    let outcome = if is_complete {
        "the metadata is complete".to_owned()
    } else if has_peers {
        // A part of the log would pass for an older copy, with members that may have changed since.
        repair.mark_lost();
        METADATA_FROM_PEERS.to_owned()
    } else {
        // The vote may be older than the last entry, from which Raft can derive one.
        repair.content.vote = None;
        let kept = read_topology(&repair.content)?;
        if record.is_some() {
            backup::make_standalone(data_dir)?;
            show(&NO_PEERS)?;
        }
        let n_vhosts = kept.vhosts().count();
        let n_users = kept.users().count();
        let n_queues = kept.n_queues();
        format!(
            "kept: {n_vhosts} vhosts, {n_users} users, {n_queues} queues\n{METADATA_INCOMPLETE}"
        )
    };
    let originals = match repair.commit() {
        Err(MetaError::Damaged { path, what }) => {
            return Err(failing_disk(&path.display().to_string(), &what));
        }
        originals => originals?,
    };
    show(&outcome)?;
    if originals.exists() {
        show(&format_args!("the original files are in {}", originals.display()))?;
    }
    Ok(())
}

/// Returns the error for corruption in files that the repair itself has written.
fn failing_disk(what: &str, detail: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "{what} does not read back as it was just written ({detail}). The original files are \
         unchanged; move the data directory to another disk"
    )
}
