//! The settings with which a [`LocalClient`](super::LocalClient) serves a link.

use std::fmt;

use leveret_codec::Table;

/// The facts that a shovel or federation link would tell a remote broker in its handshake.
#[derive(Debug)]
pub struct Introduction {
    /// The client properties, with the capabilities of [`leveret_model::link`].
    pub client_properties: Table,
    /// The credentials, unless the peer is [known](crate::Peer::known).
    pub login: Option<Login>,
    /// The channel limit to show in the management API.
    pub channel_max: u16,
    /// The frame size limit to show in the management API.
    pub frame_max: u32,
}

/// A user name and password. `Debug` omits both.
pub struct Login {
    /// The user's name.
    pub user: String,
    /// The password or token.
    pub password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Login")
    }
}
