//! Notices a container that has a volume, but keeps its data on none.

use super::{Container, variable};
use crate::files::{MOUNT_TABLE, MountEntry};
use std::path::{Path, PathBuf};

/// The directories whose mounts belong to the system, or hold configuration or scripts.
const NOT_VOLUMES: [&str; 11] = [
    "/dev",
    "/docker-entrypoint-initdb.d",
    "/etc",
    "/opt/rabbitmq",
    "/plugins",
    "/proc",
    "/run",
    "/sys",
    "/usr",
    "/var/lock",
    "/var/run",
];

/// The length of the hexadecimal name that Docker and Podman give an anonymous volume.
const ANONYMOUS_NAME_BYTES: usize = 64;

/// Returns a warning if this process runs in the image with a volume, and `data_dir` is on none.
pub fn warning(data_dir: &Path, environment: &[(String, String)]) -> Option<String> {
    variable(environment, super::VOLUME)?;
    let table = std::fs::read_to_string(MOUNT_TABLE).ok()?;
    let mut volumes = lasting_mounts(&table);
    volumes.retain(|point| point.is_dir());
    let mut existing = data_dir.ancestors().filter_map(|directory| directory.canonicalize().ok());
    let real_path = existing.next().unwrap_or_else(|| data_dir.to_owned());
    let volume = unused_volume(&real_path, &volumes)?;
    Some(describe(data_dir, volume))
}

/// Like [`warning`], for a new container with these variables and volumes. It reads no file.
pub fn planned_warning(environment: &[(String, String)], volumes: &[PathBuf]) -> Option<String> {
    let container = Container { mount_points: volumes.to_vec(), ..Container::of(environment)? };
    let data_dir = match variable(environment, "LEVERET_DATA_DIR") {
        Some(explicit) => PathBuf::from(explicit),
        None if container.is_mounted(&container.legacy) && !container.current_is_provided() => {
            container.legacy
        }
        None => container.inside_mounted_nodes().pop().unwrap_or(container.current),
    };
    Some(describe(&data_dir, unused_volume(&data_dir, volumes)?))
}

/// Returns the writable mounts that outlive a container. The image's own volume is anonymous, and
/// is removed with it.
fn lasting_mounts(table: &str) -> Vec<PathBuf> {
    let is_anonymous = |entry: &MountEntry<'_>| {
        let name = entry.root.strip_suffix("/_data").and_then(|path| path.rsplit('/').next());
        name.is_some_and(|name| {
            name.len() == ANONYMOUS_NAME_BYTES && name.bytes().all(|byte| byte.is_ascii_hexdigit())
        })
    };
    let entries = table.lines().filter_map(MountEntry::parse);
    let lasting = entries.filter(|entry| entry.is_writable && !is_anonymous(entry));
    let is_scratch = |point: &PathBuf| point == Path::new("/") || point == Path::new("/tmp");
    lasting.map(|entry| entry.point).filter(|point| !is_scratch(point)).collect()
}

/// Returns the volume that was most likely meant for the data, if `data_dir` is on none.
fn unused_volume<'a>(data_dir: &Path, volumes: &'a [PathBuf]) -> Option<&'a Path> {
    if volumes.iter().any(|volume| data_dir.starts_with(volume)) {
        return None;
    }
    let is_volume = |point: &&PathBuf| !NOT_VOLUMES.iter().any(|other| point.starts_with(other));
    let shared_depth = |volume: &&PathBuf| {
        let pairs = volume.components().zip(data_dir.components());
        pairs.take_while(|(left, right)| left == right).count()
    };
    volumes.iter().filter(is_volume).max_by_key(shared_depth).map(PathBuf::as_path)
}

fn describe(data_dir: &Path, volume: &Path) -> String {
    format!(
        "a volume is mounted on {}, but the data directory {} is on no volume, so its queues and \
         messages are lost when the container is replaced; mount a volume on /var/lib/rabbitmq, \
         or set LEVERET_DATA_DIR to a directory in a volume",
        volume.display(),
        data_dir.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_volume_beside_the_data_is_reported() {
        let anonymous = format!("/volumes/{}/_data /var/lib/rabbitmq rw", "a1".repeat(32));
        let named = "/volumes/mq/_data /var/lib/rabbitmq rw";
        let cases: [(&[&str], Option<&str>); 6] = [
            (&[&anonymous], None),
            (&[&anonymous, "/conf /etc/rabbitmq rw", "/certs /certs ro", "/ /tmp rw"], None),
            (&[&anonymous, "/volumes/mq/_data /my\\040data rw"], Some("/my data")),
            (&["/logs /logs rw", "/db /var/lib/rabbitmq/db rw"], Some("/var/lib/rabbitmq/db")),
            (&[named, "/logs /logs rw"], None),
            (&[&anonymous, "/mq /var/lib/rabbitmq/mnesia rw", "/logs /logs rw"], None),
        ];
        for (mounts, expected) in cases {
            let all = ["/ / rw", "/ /proc rw", "/ /dev/shm rw"].iter().chain(mounts);
            let lines: Vec<_> = all.map(|mount| format!("1 1 0:1 {mount} - ext4 x rw")).collect();
            let volumes = lasting_mounts(&lines.join("\n"));
            let unused = unused_volume(Path::new("/var/lib/rabbitmq/mnesia/leveret"), &volumes);
            assert_eq!(unused, expected.map(Path::new), "{mounts:?}");
        }
    }
}
