//! Recognises the directories of RabbitMQ nodes, whose data leveret cannot read, and gives the
//! steps that move it.

use super::MNESIA;
use std::cmp::Reverse;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// A node's directory has one of these.
const MARKERS: [&str; 4] = [
    // The messages, since 3.7 and before it.
    "msg_stores",
    "msg_store_persistent",
    // The users and queues, in Mnesia and in Khepri.
    "schema.DAT",
    "coordination",
];

/// RabbitMQ creates these beside a node's directory, with the node's name in front.
pub(super) const SIBLING_SUFFIXES: [&str; 2] = ["-feature_flags", "-plugins-expand"];

/// Returns the node directories that are `data_dir` itself or lie beside it, the newest first.
pub fn near(data_dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::from_iter(is_node(data_dir).then(|| data_dir.to_owned()));
    let Some(parent) = data_dir.parent() else { return found };
    found.extend(nodes_in(parent).into_iter().filter(|node| node != data_dir));
    // The second is the directory of RabbitMQ's packages, seen from `/var/lib/leveret`.
    for base in [parent.join(MNESIA), parent.join("rabbitmq").join(MNESIA)] {
        found.extend(if hides_directories(&base) { vec![base] } else { nodes_in(&base) });
    }
    // A container without a fixed host name leaves a directory for each name that it has had.
    found.sort_by_cached_key(|node| Reverse(fs::metadata(node).and_then(|it| it.modified()).ok()));
    found
}

/// Returns the steps that move the contents of a node's directory to leveret. Their line breaks
/// suit a terminal, and may be replaced by spaces.
pub fn migration_steps(node: &Path) -> [String; 4] {
    let name = node.file_name().unwrap_or_default().to_string_lossy();
    // RabbitMQ finds its data by its node name.
    let (identity, host) = match name.split_once('@') {
        Some((_, host)) => (format!("the host name {host} and RABBITMQ_NODENAME={name}"), host),
        None => ("its former host name and node name".to_owned(), "HOST"),
    };
    [
        format!("Start the same release of RabbitMQ on this data again,\nwith {identity}"),
        "Start leveret beside it, with a new volume or data directory, and with\n\
         RABBITMQ_DEFAULT_USER and RABBITMQ_DEFAULT_PASS set"
            .to_owned(),
        format!(
            "Stop the clients, and run this where leveret runs, with the login of a RabbitMQ \
             administrator:\nleveret migrate --from http://USER:PASSWORD@{host}:15672 --amqp \
             amqp://USER:PASSWORD@{host}:5672"
        ),
        "Point the clients at leveret".to_owned(),
    ]
}

fn nodes_in(base: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(base).into_iter().flatten().flatten();
    let named = entries.filter(|entry| entry.file_name().to_string_lossy().contains('@'));
    named.map(|entry| entry.path()).filter(|path| is_node(path)).collect()
}

fn is_node(directory: &Path) -> bool {
    let has_sibling = |suffix: &&str| {
        let mut sibling = directory.as_os_str().to_owned();
        sibling.push(suffix);
        Path::new(&sibling).exists()
    };
    MARKERS.iter().any(|name| directory.join(name).exists())
        // The private directory of another leveret node has no such sibling.
        || (hides_directories(directory) && SIBLING_SUFFIXES.iter().any(has_sibling))
}

/// Returns whether this account may not list `directory`, and it may have subdirectories. Most file
/// systems give a directory without any exactly two links.
fn hides_directories(directory: &Path) -> bool {
    fs::read_dir(directory).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
        && fs::metadata(directory).is_ok_and(|it| it.is_dir() && it.nlink() != 2)
}
