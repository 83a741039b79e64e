//! Tells systemd how the broker is, where systemd started it: `systemctl start` then returns when clients can connect.
//! The protocol is that of sd_notify: a datagram to the socket that `NOTIFY_SOCKET` names.

use std::os::unix::net::UnixDatagram;
use std::path::Path;
use tracing::warn;

/// What a service manager is told.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Phase {
    /// Clients can connect.
    Ready,
    /// The end has begun.
    Stopping,
}

/// Tells it, if there is one.
pub(crate) fn tell(phase: Phase) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send(Path::new(&socket), phase) {
        warn!(%error, "the service manager could not be told");
    }
}

fn send(socket: &Path, phase: Phase) -> std::io::Result<()> {
    let text = match phase {
        Phase::Ready => "READY=1",
        Phase::Stopping => "STOPPING=1",
    };
    UnixDatagram::unbound()?.send_to(text.as_bytes(), socket).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_manager_hears_when_clients_can_connect() {
        let path = std::env::temp_dir().join(format!("leveret-notify-{}", std::process::id()));
        let manager = UnixDatagram::bind(&path).unwrap();
        send(&path, Phase::Ready).unwrap();
        let mut heard = [0; 32];
        let length = manager.recv(&mut heard).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(&heard[..length], b"READY=1");
        assert!(send(&path, Phase::Stopping).is_err(), "nobody is there any more");
    }
}
