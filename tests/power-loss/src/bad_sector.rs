//! Replacements for libc's read functions that fail at one byte of one file, as a bad sector does.

use std::sync::OnceLock;

use libc::{FILE, c_int, c_void, off_t, size_t, ssize_t};

use crate::system::{call, fail, status};

struct BadSector {
    device: u64,
    inode: u64,
    offset: off_t,
}

impl BadSector {
    fn from_environment() -> Option<Self> {
        let text = std::env::var("LEVERET_BAD_SECTOR").ok()?;
        let mut fields = text.split(':');
        Some(Self {
            device: fields.next()?.parse().ok()?,
            inode: fields.next()?.parse().ok()?,
            offset: fields.next()?.parse().ok()?,
        })
    }
}

/// Returns the unreadable offset of a descriptor's file, if it has one.
pub(crate) fn bad_offset(fd: c_int) -> Option<off_t> {
    static SECTOR: OnceLock<Option<BadSector>> = OnceLock::new();
    // SAFETY: the name is NUL-terminated. The allocator reads files while it starts, so the check
    // comes before anything that allocates.
    if unsafe { libc::getenv(c"LEVERET_BAD_SECTOR".as_ptr()) }.is_null() {
        return None;
    }
    let file = status(fd).filter(|file| file.st_size > 0)?;
    let sector = SECTOR.get_or_init(BadSector::from_environment).as_ref()?;
    (file.st_dev == sector.device && file.st_ino == sector.inode).then_some(sector.offset)
}

/// Returns whether a read of `len` bytes at the offset that `at` returns fails.
fn is_failing(fd: c_int, len: size_t, at: impl FnOnce() -> off_t) -> bool {
    bad_offset(fd).is_some_and(|bad| usize::try_from(bad - at()).is_ok_and(|ahead| ahead < len))
}

/// Intercepts `read`.
///
/// # Safety
/// As for libc's function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn read(fd: c_int, bytes: *mut c_void, len: size_t) -> ssize_t {
    if is_failing(fd, len, || call!(SYS_lseek, fd, 0, libc::SEEK_CUR)) {
        return fail(libc::EIO) as ssize_t;
    }
    call!(SYS_read, fd, bytes, len) as ssize_t
}

/// Intercepts `pread`.
#[unsafe(no_mangle)]
pub extern "C" fn pread(fd: c_int, bytes: *mut c_void, len: size_t, at: off_t) -> ssize_t {
    if is_failing(fd, len, || at) {
        return fail(libc::EIO) as ssize_t;
    }
    call!(SYS_pread64, fd, bytes, len, at) as ssize_t
}

/// Intercepts `pread64`.
#[unsafe(no_mangle)]
pub extern "C" fn pread64(fd: c_int, bytes: *mut c_void, len: size_t, at: off_t) -> ssize_t {
    pread(fd, bytes, len, at)
}

/// Intercepts `fread_unlocked`, with which RocksDB reads its logs and manifests.
///
/// # Safety
/// The same as for `fread`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fread_unlocked(
    bytes: *mut c_void,
    size: size_t,
    count: size_t,
    file: *mut FILE,
) -> size_t {
    // SAFETY: the caller guarantees a valid stream and buffer.
    unsafe {
        if is_failing(libc::fileno(file), size * count, || libc::ftello(file)) {
            fail(libc::EIO);
            return 0;
        }
        libc::fread(bytes, size, count, file)
    }
}
