//! The control socket: a Unix socket in the data directory, which serves HTTP to local commands.
//!
//! There is no authentication, because an account that can open the socket can also read and change
//! the files beside it.

use super::http;
use leveret_ctl::SocketPath;
use leveret_ctl::control_api::SOCKET;
use leveret_management::Client;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tracing::{debug, warn};

/// The pause after a failed accept, such as when file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Binds the control socket. A failure is logged and not fatal, since only local commands need it.
pub(crate) fn listen(data_dir: &Path) -> Option<UnixListener> {
    let path = data_dir.join(SOCKET);
    // This process holds the directory lock, so an existing socket file is stale.
    let _ = fs::remove_file(&path);
    let opened = SocketPath::new(&path).and_then(|socket| {
        let listener = UnixListener::bind(socket.as_path())?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        Ok(listener)
    });
    opened
        .inspect_err(|error| {
            let path = path.display();
            warn!(%path, %error, "cannot open the control socket; `leveret ctl` needs --url and backups are unavailable");
        })
        .ok()
}

/// Accepts connections until the task is dropped. Each connection uses the router that is current
/// when it arrives. Once `closing` is set, connections close after their in-flight request.
pub(crate) async fn run(
    listener: UnixListener,
    router: watch::Receiver<axum::Router>,
    closing: watch::Receiver<bool>,
) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let router = router.borrow().clone();
                let closing = closing.clone();
                tokio::spawn(http::serve(stream, Client::Trusted, router, closing));
            }
            Err(error) => {
                debug!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}
