//! [`SocketPath`]: a path to a Unix socket that fits into a socket address.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

/// A path for `bind` and `connect`, which accept only 107 bytes.
///
/// A longer path is reached through a descriptor of its directory in `/proc`. The socket is the
/// same file either way, so the modes of the file and of its directory still decide on access.
#[derive(Debug)]
pub struct SocketPath {
    path: PathBuf,
    /// The path is valid only while this descriptor is open.
    _directory: Option<File>,
}

impl SocketPath {
    /// Returns a path that leads to `socket` for as long as the result lives.
    ///
    /// # Errors
    /// Fails if `socket` is too long and its directory cannot be opened or `/proc` is missing.
    pub fn new(socket: &Path) -> io::Result<Self> {
        let is_too_long = SocketAddr::from_pathname(socket).is_err();
        let (parent, name) = match socket.parent().zip(socket.file_name()) {
            Some(parts) if is_too_long => parts,
            _ => return Ok(Self { path: socket.to_owned(), _directory: None }),
        };
        let directory = File::open(parent)?;
        let alias = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        if !alias.exists() {
            return Err(io::Error::other("a socket with so long a path needs /proc"));
        }
        Ok(Self { path: alias.join(name), _directory: Some(directory) })
    }

    /// Returns the path. This is no `AsRef`, because a function that took the value could drop it,
    /// and so close the descriptor, before it uses the path.
    #[must_use]
    pub fn as_path(&self) -> &Path {
        &self.path
    }
}
