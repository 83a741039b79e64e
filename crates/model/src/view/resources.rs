//! A node's listeners, certificates, resources and alarms.

use crate::time::Timestamp;
use std::sync::Arc;

/// A listener of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerView {
    /// RabbitMQ's name of the protocol: `amqp`, `amqp/ssl`, `http`, `https`, `http/prometheus`.
    pub protocol: Arc<str>,
    /// The address.
    pub ip: Arc<str>,
    /// The port.
    pub port: u16,
}

/// A certificate that listeners present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateView {
    /// The certificate file.
    pub file: Arc<str>,
    /// The expiry time.
    pub not_after: Timestamp,
}

/// A resource alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Alarm {
    /// Free disk space is below its limit.
    Disk,
    /// Memory use is above the high watermark.
    Memory,
}

impl Alarm {
    /// Returns the resource's name, as used in the HTTP API and in `connection.blocked`.
    #[must_use]
    pub const fn resource(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Memory => "memory",
        }
    }
}

/// An alarm of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAlarm {
    /// The name of the node.
    pub node: Arc<str>,
    /// The resource that is low.
    pub alarm: Alarm,
}

/// The resource usage and limits of the process. A value is 0 if the system does not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// Bytes of memory in use.
    pub memory_used: u64,
    /// The memory alarm threshold, in bytes.
    pub memory_limit: u64,
    /// Free bytes on the disk of the data directory.
    pub disk_free: u64,
    /// The disk alarm threshold, in free bytes.
    pub disk_limit: u64,
    /// Open file descriptors.
    pub descriptors_used: u64,
    /// The file descriptor limit.
    pub descriptors_total: u64,
    /// The number of client connections that the descriptor limit allows.
    pub sockets_total: u64,
    /// The number of CPU cores.
    pub processors: u64,
    /// The process id.
    pub os_pid: u32,
}
