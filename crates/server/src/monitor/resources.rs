//! Reads the process's memory, file descriptor and disk usage from `/proc`, cgroups and the file
//! system. An unavailable value is `None` or 0.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::path::Path;

/// The file descriptor limit below which startup logs a warning; RabbitMQ's advice for production.
pub const DESCRIPTORS_WANTED: u64 = 65_536;

/// File descriptors reserved for files and peers rather than clients and links. Half of them are
/// for the message store, whose share is larger if the limit is above 4,096.
pub const DESCRIPTORS_RESERVED: u64 = 512;

/// The maximum number of connections per HTTP listener. Dashboards and scrapers use only a few, and
/// each costs a task.
const HTTP_CONNECTIONS_MAX: u64 = 1000;

/// The number of HTTP listener kinds: management and metrics, each plain and with TLS.
const HTTP_LISTENERS: u64 = 4;

/// The most resident bytes of the program's files that count as used memory. The kernel may map far
/// more than the broker executes, and drops them when it needs the room. No consumer can free them,
/// so they could keep an alarm on for good.
const PROGRAM_BYTES_MAX: u64 = 32 << 20;

/// A snapshot of the process's resource usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Readings {
    /// Resident memory in bytes.
    pub memory_used: u64,
    /// Free bytes on the data directory's disk, or `None` if unknown.
    pub disk_free: Option<u64>,
    /// The number of open file descriptors.
    pub descriptors_used: u64,
}

/// Reads the current usage. Takes microseconds, or longer with many thousands of descriptors.
#[must_use]
pub fn read(data_dir: &Path) -> Readings {
    Readings {
        memory_used: resident_bytes().unwrap_or(0),
        disk_free: disk_free(data_dir),
        descriptors_used: descriptors_used().unwrap_or(0),
    }
}

pub(crate) fn resident_bytes() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    resident_in(&statm, rustix::param::page_size() as u64)
}

fn resident_in(statm: &str, page_bytes: u64) -> Option<u64> {
    let bytes_at = |field: usize| {
        let pages: u64 = statm.split_whitespace().nth(field)?.parse().ok()?;
        Some(pages * page_bytes)
    };
    let resident = bytes_at(1)?;
    let of_files = bytes_at(2)?;
    resident.checked_sub(of_files.saturating_sub(PROGRAM_BYTES_MAX))
}

fn descriptors_used() -> Option<u64> {
    // One entry is the descriptor of the directory being read.
    Some((std::fs::read_dir("/proc/self/fd").ok()?.count() as u64).saturating_sub(1))
}

pub(crate) fn disk_free(path: &Path) -> Option<u64> {
    let stat = rustix::fs::statvfs(path).ok()?;
    Some(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Returns the size in bytes of the file system that holds `path`, or `u64::MAX` if it is unknown
/// or unlimited.
pub(crate) fn disk_total(path: &Path) -> u64 {
    let bytes = rustix::fs::statvfs(path).map(|stat| stat.f_blocks.saturating_mul(stat.f_frsize));
    bytes.ok().filter(|bytes| *bytes > 0).unwrap_or(u64::MAX)
}

/// Returns the memory available to the process in bytes: the machine's memory or a lower cgroup
/// limit.
#[must_use]
pub fn memory_total() -> Option<u64> {
    let machine = std::fs::read_to_string("/proc/meminfo").ok().as_deref().and_then(meminfo_total);
    match (machine, cgroup_limit()) {
        (Some(machine), Some(group)) => Some(machine.min(group)),
        (machine, group) => machine.or(group),
    }
}

fn meminfo_total(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the lowest memory limit among the process's cgroups.
fn cgroup_limit() -> Option<u64> {
    let read = |file: &str| std::fs::read_to_string(file).ok();
    lowest_limit(&read("/proc/self/cgroup")?, read)
}

fn lowest_limit(groups: &str, read: impl Fn(&str) -> Option<String>) -> Option<u64> {
    cgroup_limit_files(groups)
        .iter()
        .filter_map(|file| read(file))
        // For no limit, cgroup v2 has `max` and v1 a number near 2^63. Neither is below the
        // machine's memory.
        .filter_map(|text| text.trim().parse::<u64>().ok())
        .min()
}

/// Returns the memory limit files of each cgroup and its ancestors, for cgroup v1 and v2.
fn cgroup_limit_files(groups: &str) -> Vec<String> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':');
        let (_, controllers, path) = (fields.next(), fields.next(), fields.next());
        let (base, names): (_, &[&str]) = match controllers {
            // The kernel throttles the process at `memory.high`, and kills it at `memory.max`.
            Some("") => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            Some(list) if list.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        let mut path = path.unwrap_or("/").trim_end_matches('/');
        loop {
            files.extend(names.iter().map(|name| format!("{base}{path}/{name}")));
            match path.rfind('/') {
                Some(at) => path = &path[..at],
                None => break,
            }
        }
    }
    files
}

/// Returns the file descriptor limit, or `u64::MAX` if there is none.
#[must_use]
pub fn descriptor_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises the soft file descriptor limit to the hard limit and returns the resulting limit.
pub fn raise_descriptor_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            tracing::debug!(%error, "cannot raise the limit of open files");
        }
    }
    descriptor_limit()
}

/// Returns the number of AMQP sockets, of clients and links together, that fit in a descriptor
/// limit, leaving room for files and HTTP.
#[must_use]
pub fn sockets_max(descriptor_limit: u64) -> u64 {
    let files = DESCRIPTORS_RESERVED / 2 + leveret_store::open_files_max(descriptor_limit);
    let others = files + HTTP_LISTENERS * http_sockets_max(descriptor_limit);
    descriptor_limit.saturating_sub(others).max(descriptor_limit / 2)
}

/// Returns the number of sockets that each HTTP listener may use.
#[must_use]
pub fn http_sockets_max(descriptor_limit: u64) -> u64 {
    HTTP_CONNECTIONS_MAX.min(descriptor_limit / 32)
}

/// Returns a warning with instructions if the descriptor limit is low.
#[must_use]
pub fn descriptor_warning(limit: u64) -> Option<String> {
    (limit < DESCRIPTORS_WANTED).then(|| {
        format!(
            "the open file limit is {limit}, enough for about {} connections; raise it with \
             `ulimit -n {DESCRIPTORS_WANTED}` in the shell, `LimitNOFILE={DESCRIPTORS_WANTED}` in \
             systemd or `--ulimit nofile={DESCRIPTORS_WANTED}` in Docker",
            sockets_max(limit)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_reflect_this_process() {
        let before = read(Path::new("/"));
        assert!(before.memory_used > 100_000, "{before:?}");
        assert!(before.disk_free.is_some(), "{before:?}");
        let files: Vec<_> = (0..50).map(|_| std::fs::File::open("/dev/null").unwrap()).collect();
        // Other tests open and close a few descriptors concurrently.
        let after = read(Path::new("/")).descriptors_used;
        assert!(after >= before.descriptors_used + 30, "{before:?} {after}");
        drop(files);
        assert!(memory_total().is_some_and(|total| total > before.memory_used));
    }

    #[test]
    fn pages_of_the_program_count_up_to_a_limit() {
        assert_eq!(resident_in("999 30 20 9 0 9 0", 1 << 20), Some(30 << 20));
        assert_eq!(resident_in("999 78 68 9 0 9 0", 1 << 20), Some(42 << 20));
    }

    #[test]
    fn meminfo_is_parsed() {
        let text = "MemTotal:       24589628 kB\nMemFree:  1 kB\n";
        assert_eq!(meminfo_total(text), Some(24_589_628 * 1024));
        assert_eq!(meminfo_total("nothing"), None);
    }

    #[test]
    fn ancestor_cgroups_are_included() {
        assert_eq!(
            cgroup_limit_files("0::/a/b\n"),
            [
                "/sys/fs/cgroup/a/b/memory.max",
                "/sys/fs/cgroup/a/b/memory.high",
                "/sys/fs/cgroup/a/memory.max",
                "/sys/fs/cgroup/a/memory.high",
                "/sys/fs/cgroup/memory.max",
                "/sys/fs/cgroup/memory.high",
            ]
        );
        assert_eq!(
            cgroup_limit_files("3:cpu:/x\n7:memory,hugetlb:/\n"),
            ["/sys/fs/cgroup/memory/memory.limit_in_bytes"]
        );
    }

    #[test]
    fn lower_of_memory_high_and_memory_max_applies() {
        for (high, max, limit) in
            [("5", "max", Some(5)), ("5", "7", Some(5)), ("9", "7", Some(7)), ("max", "max", None)]
        {
            let read = |file: &str| match file {
                "/sys/fs/cgroup/slice/memory.high" => Some(format!("{high}\n")),
                "/sys/fs/cgroup/slice/unit/memory.max" => Some(format!("{max}\n")),
                _ => None,
            };
            assert_eq!(lowest_limit("0::/slice/unit\n", read), limit);
        }
    }

    #[test]
    fn low_descriptor_limit_warns_with_instructions() {
        assert_eq!(descriptor_warning(DESCRIPTORS_WANTED), None);
        let text = descriptor_warning(1024).unwrap();
        assert!(text.contains("1024") && text.contains("ulimit -n 65536"), "{text}");
        assert_eq!(sockets_max(100_000), 89_494);
        for limit in [1024, 3000, 20_000] {
            let all = sockets_max(limit) + HTTP_LISTENERS * http_sockets_max(limit);
            let n_left = limit - all - leveret_store::open_files_max(limit);
            assert!(n_left >= 128, "{limit}: descriptors must remain for other files and peers");
        }
        assert!(raise_descriptor_limit() >= 256);
    }
}
