//! The process-wide configuration: the watched directory and the error to inject.

use std::ffi::{CStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use libc::{c_char, c_int};

use crate::journal::Journal;
use crate::system::{self, link_target};

/// The state of a watched process.
pub(crate) struct State {
    dir: Vec<u8>,
    journal: Mutex<Journal>,
    fails: Option<InjectedFault>,
}

struct InjectedFault {
    error: c_int,
    sync: bool,
    /// Whether all later calls fail too.
    lasts: bool,
    /// Whether the failed sync drops the writes that it covered.
    drops: bool,
    /// Only syncs of paths that contain the first string and end with the second are counted.
    files: (String, String),
    at: u64,
    passed: AtomicU64,
}

/// Returns the process state, or `None` if the process is not watched.
pub(crate) fn state() -> Option<&'static State> {
    static STATE: OnceLock<Option<State>> = OnceLock::new();
    STATE.get_or_init(State::from_environment).as_ref()
}

impl State {
    fn from_environment() -> Option<Self> {
        let variable = |name| std::env::var_os(name).map(OsString::into_vec);
        let dir = variable("LEVERET_POWER_DIR")?;
        let journal = Journal::open(&variable("LEVERET_POWER_LOG")?)?;
        let fails =
            std::env::var("LEVERET_POWER_FAIL").ok().and_then(|text| InjectedFault::parse(&text));
        Some(Self { dir, journal: Mutex::new(journal), fails })
    }

    pub(crate) fn journal(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a path is the watched directory or inside it.
    pub(crate) fn watches(&self, path: &[u8]) -> bool {
        path.strip_prefix(self.dir.as_slice())
            .is_some_and(|rest| rest.first().is_none_or(|byte| *byte == b'/'))
    }

    /// Returns whether a descriptor refers to a watched path.
    pub(crate) fn watches_descriptor(&self, fd: c_int) -> bool {
        link_target(&format!("/proc/self/fd/{fd}")).is_some_and(|path| self.watches(&path))
    }

    /// Counts a write and returns the error to inject, if any.
    pub(crate) fn write_fails(&self) -> Option<c_int> {
        self.fails.as_ref().filter(|fails| !fails.sync)?.pass()
    }

    /// Counts a sync and returns the error to inject, if any.
    pub(crate) fn sync_fails(&self, fd: c_int) -> Option<c_int> {
        let fails = self.fails.as_ref().filter(|fails| fails.sync)?;
        let path = link_target(&format!("/proc/self/fd/{fd}"))?;
        let (path, (part, end)) = (String::from_utf8_lossy(&path), &fails.files);
        if path.contains(part) && path.ends_with(end) { fails.pass() } else { None }
    }

    /// Whether a failed sync drops the writes that it covered.
    pub(crate) fn failed_sync_drops(&self) -> bool {
        self.fails.as_ref().is_some_and(|fails| fails.drops)
    }
}

impl InjectedFault {
    fn parse(text: &str) -> Option<Self> {
        let (what, at) = text.split_once(':')?;
        let (at, pattern) = at.split_once(':').unwrap_or((at, "*"));
        let files = pattern.split_once('*').map(|(part, end)| (part.into(), end.into()))?;
        let (error, sync, lasts) = match what {
            "ENOSPC" => (libc::ENOSPC, false, true),
            "EIO" => (libc::EIO, false, false),
            "EIO-SYNC" | "EIO-DROP" => (libc::EIO, true, false),
            _ => return None,
        };
        let drops = what == "EIO-DROP";
        Some(Self {
            error,
            sync,
            lasts,
            drops,
            files,
            at: at.parse().ok()?,
            passed: AtomicU64::new(0),
        })
    }

    fn pass(&self) -> Option<c_int> {
        let now = self.passed.fetch_add(1, Ordering::Relaxed) + 1;
        let fails = now == self.at || (self.lasts && now > self.at);
        fails.then_some(self.error)
    }
}

/// Resolves a call's path argument to an absolute path.
pub(crate) fn whole_path(dir: c_int, path: *const c_char) -> Option<Vec<u8>> {
    if path.is_null() {
        return None;
    }
    // SAFETY: callers of the intercepted function pass a NUL-terminated string.
    let path = unsafe { CStr::from_ptr(path) }.to_bytes();
    if path.first() == Some(&b'/') {
        return Some(path.to_vec());
    }
    let mut whole = if dir == libc::AT_FDCWD {
        link_target("/proc/self/cwd")?
    } else {
        link_target(&format!("/proc/self/fd/{dir}"))?
    };
    whole.push(b'/');
    whole.extend_from_slice(path);
    Some(whole)
}

/// Returns the inode of a path's parent directory, and the file name.
pub(crate) fn parent(path: &[u8]) -> Option<(u64, &[u8])> {
    let at = path.iter().rposition(|byte| *byte == b'/')?;
    let (folder, name) = (path.get(..at)?, path.get(at + 1..)?);
    Some((system::status_at(folder)?.st_ino, name))
}
