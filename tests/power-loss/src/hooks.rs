//! Replacements for libc functions. Each journals the change that it is about to make to a watched
//! file, then makes it. Calls inside libc bypass them, so RocksDB's info log, written with
//! `fwrite`, is not tracked.

use libc::{c_char, c_int, c_long, c_void, iovec, mode_t, off_t, size_t, ssize_t};

use crate::bad_sector::bad_offset;
use crate::state::{State, state, whole_path};
use crate::system::{call, fail, status, status_at};

/// Returns the state if the descriptor is watched.
fn watched(fd: c_int) -> Option<&'static State> {
    state().filter(|state| state.watches_descriptor(fd))
}

/// Returns the state and the absolute path if the path is watched.
fn watched_path(dir: c_int, path: *const c_char) -> Option<(&'static State, Vec<u8>)> {
    let state = state()?;
    let path = whole_path(dir, path)?;
    state.watches(&path).then_some((state, path))
}

fn write_at(fd: c_int, offset: u64, len: u64, write: impl FnOnce() -> c_long) -> c_long {
    let Some(state) = watched(fd) else { return write() };
    if let Some(error) = state.write_fails() {
        return fail(error);
    }
    let journal = state.journal();
    journal.write(fd, offset, len);
    write()
}

/// Returns the file offset of a write that specifies none.
fn current_offset(fd: c_int) -> u64 {
    let flags = call!(SYS_fcntl, fd, libc::F_GETFL);
    let at = if flags & c_long::from(libc::O_APPEND) != 0 {
        status(fd).map_or(0, |found| found.st_size)
    } else {
        call!(SYS_lseek, fd, 0, libc::SEEK_CUR)
    };
    u64::try_from(at).unwrap_or(0)
}

/// Intercepts `write`.
///
/// # Safety
/// As for libc's function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn write(fd: c_int, bytes: *const c_void, len: size_t) -> ssize_t {
    write_at(fd, current_offset(fd), len as u64, || call!(SYS_write, fd, bytes, len)) as ssize_t
}

/// Intercepts `pwrite`.
#[unsafe(no_mangle)]
pub extern "C" fn pwrite(fd: c_int, bytes: *const c_void, len: size_t, at: off_t) -> ssize_t {
    write_at(fd, at as u64, len as u64, || call!(SYS_pwrite64, fd, bytes, len, at)) as ssize_t
}

/// Intercepts `pwrite64`.
#[unsafe(no_mangle)]
pub extern "C" fn pwrite64(fd: c_int, bytes: *const c_void, len: size_t, at: off_t) -> ssize_t {
    pwrite(fd, bytes, len, at)
}

/// Intercepts `writev`.
///
/// # Safety
/// `parts` must point to `count` valid `iovec`s.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn writev(fd: c_int, parts: *const iovec, count: c_int) -> ssize_t {
    let n = usize::try_from(count).unwrap_or(0);
    // SAFETY: guaranteed by the caller.
    let all = unsafe { std::slice::from_raw_parts(parts, n) };
    let len: usize = all.iter().map(|part| part.iov_len).sum();
    write_at(fd, current_offset(fd), len as u64, || call!(SYS_writev, fd, parts, count)) as ssize_t
}

/// Intercepts `ftruncate`.
#[unsafe(no_mangle)]
pub extern "C" fn ftruncate(fd: c_int, size: off_t) -> c_int {
    let Some(state) = watched(fd) else { return call!(SYS_ftruncate, fd, size) as c_int };
    let journal = state.journal();
    journal.resize(fd, size as u64);
    call!(SYS_ftruncate, fd, size) as c_int
}

/// Intercepts `ftruncate64`.
#[unsafe(no_mangle)]
pub extern "C" fn ftruncate64(fd: c_int, size: off_t) -> c_int {
    ftruncate(fd, size)
}

/// Intercepts `fallocate`. Allocated space holds zeros, so only the size can change.
#[unsafe(no_mangle)]
pub extern "C" fn fallocate(fd: c_int, mode: c_int, at: off_t, len: off_t) -> c_int {
    let allocate = || call!(SYS_fallocate, fd, mode, at, len);
    write_at(fd, u64::MAX, 0, allocate) as c_int
}

/// Intercepts `posix_fallocate`, which returns the error number directly.
#[unsafe(no_mangle)]
pub extern "C" fn posix_fallocate(fd: c_int, at: off_t, len: off_t) -> c_int {
    if fallocate(fd, 0, at, len) == 0 {
        return 0;
    }
    // SAFETY: the location of this thread's `errno` is always valid.
    unsafe { *libc::__errno_location() }
}

fn sync(fd: c_int, sync: impl FnOnce() -> c_long) -> c_int {
    let Some(state) = watched(fd) else { return sync() as c_int };
    if let Some(error) = state.sync_fails(fd) {
        if state.failed_sync_drops() {
            state.journal().dropped(fd);
        }
        return fail(error) as c_int;
    }
    state.journal().synced(fd);
    0
}

/// Intercepts `fsync`. For a watched file, the sync is only journaled.
#[unsafe(no_mangle)]
pub extern "C" fn fsync(fd: c_int) -> c_int {
    sync(fd, || call!(SYS_fsync, fd))
}

/// Intercepts `fdatasync`. For a watched file, the sync is only journaled.
#[unsafe(no_mangle)]
pub extern "C" fn fdatasync(fd: c_int) -> c_int {
    sync(fd, || call!(SYS_fdatasync, fd))
}

/// Intercepts `sync_file_range` and does nothing, because it guarantees no durability.
#[unsafe(no_mangle)]
pub extern "C" fn sync_file_range(_: c_int, _: off_t, _: off_t, _: u32) -> c_int {
    0
}

fn open_at(dir: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    let open = || call!(SYS_openat, dir, path, flags, mode) as c_int;
    let writes = flags & (libc::O_CREAT | libc::O_TRUNC) != 0;
    let watched = if writes { watched_path(dir, path) } else { None };
    let Some((state, whole)) = watched else { return open() };
    let journal = state.journal();
    let was_there = status_at(&whole).is_some();
    if was_there && flags & libc::O_TRUNC != 0 {
        let read = call!(SYS_openat, dir, path, libc::O_RDONLY | libc::O_CLOEXEC) as c_int;
        if read >= 0 {
            journal.resize(read, 0);
            call!(SYS_close, read);
        }
    }
    let fd = open();
    if fd >= 0 && !was_there {
        journal.created(&whole);
    }
    fd
}

/// Intercepts `open`.
///
/// # Safety
/// As for libc's function: a mode follows if `flags` create a file.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn open(path: *const c_char, flags: c_int, mut rest: ...) -> c_int {
    let has_mode = flags & libc::O_CREAT != 0 || flags & libc::O_TMPFILE == libc::O_TMPFILE;
    // SAFETY: the caller has passed it.
    let mode = if has_mode { unsafe { rest.next_arg::<mode_t>() } } else { 0 };
    open_at(libc::AT_FDCWD, path, flags, mode)
}

/// Same as [`open`]. `mode` is ignored unless `flags` create a file.
#[unsafe(no_mangle)]
pub extern "C" fn open64(path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    open_at(libc::AT_FDCWD, path, flags, mode)
}

/// Same as [`open`], relative to `dir`.
#[unsafe(no_mangle)]
pub extern "C" fn openat(dir: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    open_at(dir, path, flags, mode)
}

/// Same as [`open`], relative to `dir`.
#[unsafe(no_mangle)]
pub extern "C" fn openat64(dir: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    open_at(dir, path, flags, mode)
}

/// Runs a call that creates a directory entry, and journals it.
fn create_entry(dir: c_int, path: *const c_char, make: impl FnOnce() -> c_long) -> c_int {
    let Some((state, whole)) = watched_path(dir, path) else { return make() as c_int };
    let journal = state.journal();
    let made = make();
    if made == 0 {
        journal.created(&whole);
    }
    made as c_int
}

/// Intercepts `mkdir`.
#[unsafe(no_mangle)]
pub extern "C" fn mkdir(path: *const c_char, mode: mode_t) -> c_int {
    create_entry(libc::AT_FDCWD, path, || call!(SYS_mkdirat, libc::AT_FDCWD, path, mode))
}

/// Intercepts `link`.
#[unsafe(no_mangle)]
pub extern "C" fn link(from: *const c_char, to: *const c_char) -> c_int {
    linkat(libc::AT_FDCWD, from, libc::AT_FDCWD, to, 0)
}

/// Intercepts `linkat`.
#[unsafe(no_mangle)]
pub extern "C" fn linkat(
    from_dir: c_int,
    from: *const c_char,
    to_dir: c_int,
    to: *const c_char,
    flags: c_int,
) -> c_int {
    create_entry(to_dir, to, || call!(SYS_linkat, from_dir, from, to_dir, to, flags))
}

/// Intercepts `rename`.
#[unsafe(no_mangle)]
pub extern "C" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    let here = libc::AT_FDCWD;
    let rename = || call!(SYS_renameat2, here, from, here, to, 0) as c_int;
    let (Some((state, old)), Some(new)) = (watched_path(here, from), whole_path(here, to)) else {
        return rename();
    };
    let mut journal = state.journal();
    journal.renaming(&old, &new);
    rename()
}

/// Intercepts `unlink`.
#[unsafe(no_mangle)]
pub extern "C" fn unlink(path: *const c_char) -> c_int {
    unlinkat(libc::AT_FDCWD, path, 0)
}

/// Intercepts `unlinkat`. Directory removals are not journaled.
#[unsafe(no_mangle)]
pub extern "C" fn unlinkat(dir: c_int, path: *const c_char, flags: c_int) -> c_int {
    let remove = || call!(SYS_unlinkat, dir, path, flags) as c_int;
    match watched_path(dir, path) {
        Some((state, whole)) if flags & libc::AT_REMOVEDIR == 0 => {
            let mut journal = state.journal();
            journal.removing(&whole);
            remove()
        }
        _ => remove(),
    }
}

/// Fails with `ENOSYS` for watched files, so that callers fall back to ordinary writes.
#[unsafe(no_mangle)]
pub extern "C" fn sendfile64(to: c_int, from: c_int, at: *mut off_t, len: size_t) -> ssize_t {
    if watched(to).is_some() || bad_offset(from).is_some() {
        return fail(libc::ENOSYS) as ssize_t;
    }
    call!(SYS_sendfile, to, from, at, len) as ssize_t
}

/// Same as [`sendfile64`].
#[unsafe(no_mangle)]
pub extern "C" fn copy_file_range(
    from: c_int,
    from_at: *mut off_t,
    to: c_int,
    to_at: *mut off_t,
    len: size_t,
    flags: u32,
) -> ssize_t {
    if watched(to).is_some() || bad_offset(from).is_some() {
        return fail(libc::ENOSYS) as ssize_t;
    }
    call!(SYS_copy_file_range, from, from_at, to, to_at, len, flags) as ssize_t
}
