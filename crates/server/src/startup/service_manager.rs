//! Notifies systemd with the `sd_notify` protocol, a datagram to `NOTIFY_SOCKET`. `systemctl start`
//! then returns once clients can connect.

use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use tracing::warn;

/// A state to report to the service manager.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Phase {
    /// Clients can connect.
    Ready,
    /// Shutdown has begun.
    Stopping,
}

/// Notifies the service manager, if there is one.
pub(crate) fn notify(phase: Phase) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send(Path::new(&socket), phase) {
        warn!(%error, "cannot notify the service manager");
    }
}

fn send(socket: &Path, phase: Phase) -> std::io::Result<()> {
    let text = match phase {
        Phase::Ready => "READY=1",
        Phase::Stopping => "STOPPING=1",
    };
    UnixDatagram::unbound()?.send_to_addr(text.as_bytes(), &address(socket)?).map(drop)
}

/// Parses `NOTIFY_SOCKET`: a path, or `@` and a name in Linux's abstract namespace.
fn address(socket: &Path) -> std::io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_os_str().as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_manager_receives_ready() {
        let path = std::env::temp_dir().join(format!("leveret-notify-{}", std::process::id()));
        let manager = UnixDatagram::bind(&path).unwrap();
        send(&path, Phase::Ready).unwrap();
        let mut received = [0; 32];
        let length = manager.recv(&mut received).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(&received[..length], b"READY=1");
        assert!(send(&path, Phase::Stopping).is_err(), "the socket has been removed");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn abstract_socket_receives_stopping() {
        use std::os::linux::net::SocketAddrExt as _;
        let name = format!("leveret-notify-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let manager = UnixDatagram::bind_addr(&address).unwrap();
        send(Path::new(&format!("@{name}")), Phase::Stopping).unwrap();
        let mut received = [0; 32];
        let length = manager.recv(&mut received).unwrap();
        assert_eq!(&received[..length], b"STOPPING=1");
    }
}
