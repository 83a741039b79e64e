//! The interface through which a link reaches the broker that runs it.

use std::io;
use std::sync::Arc;
use std::task::Context;

use leveret_frontend::LocalClient;
use leveret_model::QueueId;
use leveret_model::link::LinkProgress;
use leveret_model::topology::BindingWatch;
use leveret_model::view::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use crate::LinkError;

/// A byte stream that carries one AMQP 0-9-1 connection.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// The permissions of a connection to the local broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// Those of the user who defined the link. For a local URI without credentials.
    Owner,
    /// Those of the user that the handshake logs in. For a local URI with credentials.
    Login,
    /// All permissions in the link's vhost. For the downstream side of federation, which a policy
    /// authorises.
    Downstream,
}

/// The broker that runs a link. Each link has its own value, which knows the link's owner.
pub trait Host: Send + Sync {
    /// Opens a connection to the local broker without a socket. The caller starts with the protocol
    /// header, and authenticates with SASL `PLAIN` for [`Identity::Login`] and with `EXTERNAL`
    /// otherwise. leveret's own server needs no such stream, and keeps the default, which fails.
    fn connect(&self, _identity: Identity) -> BoxFuture<'_, Result<Box<dyn Transport>, LinkError>> {
        Box::pin(std::future::ready(Err(LinkError::new("this host has no stream to its broker"))))
    }
    /// Subscribes to the bindings from an exchange of the link's vhost, if that exchange exists.
    fn watch_bindings(&self, _exchange: &str) -> Option<BindingWatch> {
        None
    }
    /// Subscribes to whether a queue that this node leads should pull from its upstreams. The value
    /// reflects a publish before that is confirmed. It ends the host's previous subscription.
    fn demand(&self, _queue: QueueId) -> watch::Receiver<bool> {
        watch::Sender::new(false).subscribe()
    }
    /// Returns the cluster name.
    fn cluster_name(&self) -> String;
    /// Returns the name in the link's upstream queue: the cluster name, except that a default one
    /// stays as it was when the upstream was defined.
    fn downstream_name(&self) -> String {
        self.cluster_name()
    }
    /// Returns an id that all nodes of the cluster share and that survives a change of its name.
    fn cluster_id(&self) -> String;
    /// Returns the node name.
    fn node_name(&self) -> Arc<str>;
    /// Returns the wall-clock time, in milliseconds since the Unix epoch.
    fn unix_millis(&self) -> u64;
    /// Returns the services that only leveret's own server has.
    #[doc(hidden)]
    fn services(&self) -> Option<&dyn Services> {
        None
    }
}

/// The broker's side of a connection without frames. Dropping it disconnects.
#[doc(hidden)]
pub trait LocalSession: Send {
    /// Returns the client, which queues the requests and the results.
    fn client(&mut self) -> &mut LocalClient;
    /// Lets the broker process requests, events and timers, and deliver while there is room.
    /// Returns whether anything happened. If not, the task is woken when it can.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> bool;
    /// Returns whether the results may be read. If so, the caller must read all of them, which
    /// makes room for more.
    ///
    /// # Errors
    /// Fails if they include deliveries that may have gone to other consumers. The connection has
    /// ended then.
    fn take_output(&mut self) -> Result<bool, LinkError>;
    /// Returns whether the broker would process a publish now. An alarm blocks the connection.
    fn announce_publish(&mut self) -> bool;
    /// Returns an empty place in the node's memory budget.
    fn reservation(&mut self) -> leveret_frontend::memory::Reservation;
    /// Stops or resumes deliveries, which meanwhile stay in their queue.
    fn pause_deliveries(&mut self, is_paused: bool);
    /// Delivers messages that another node has sent already, if they hold up other consumers.
    /// Returns whether it has.
    fn deliver_for_disk(&mut self) -> bool;
}

/// A temporary file, which ends when it is dropped.
#[doc(hidden)]
pub trait ScratchFile: Send + Sync {
    /// Creates an empty file on the same disk.
    fn another(&self) -> io::Result<Box<dyn ScratchFile>>;
    /// Claims disk space for at least `bytes` in all.
    fn grow_to(&mut self, bytes: usize) -> io::Result<()>;
    /// Writes within the claimed space.
    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()>;
    /// Fills `bytes` with written ones.
    fn read_at(&self, offset: usize, bytes: &mut [u8]) -> io::Result<()>;
}

/// The server's local connections, its descriptor budget, and its storage for one link.
#[doc(hidden)]
pub trait Services: Send + Sync {
    /// Opens a connection to the local broker, in place of [`Host::connect`].
    ///
    /// # Errors
    /// Fails if the link has no owner whose permissions it could use.
    fn open_session(&self, identity: Identity) -> Result<Box<dyn LocalSession>, LinkError>;
    /// Takes one descriptor from the budget, until the result is dropped.
    ///
    /// # Errors
    /// Fails if the share of links is used up.
    fn reserve_socket(&self) -> Result<Box<dyn Send + Sync>, LinkError>;
    /// Returns the bytes of unconfirmed messages that the node's memory allows one link.
    fn window_bytes(&self) -> usize {
        usize::MAX
    }
    /// Returns the count of the unconfirmed messages of all links of the node.
    fn windows(&self) -> Arc<leveret_frontend::memory::MemoryBudget> {
        Arc::default()
    }
    /// Returns the size of the largest message that the node's memory allows.
    fn message_bytes_max(&self) -> usize {
        usize::MAX
    }
    /// Creates an empty temporary file.
    ///
    /// # Errors
    /// Fails if the node has no data directory, or cannot create a file in it.
    fn scratch_file(&self) -> io::Result<Box<dyn ScratchFile>>;
    /// Returns whether the feature level allows [`Self::store_progress`].
    fn stores_progress(&self) -> bool;
    /// Returns the shovel's stored progress.
    fn load_progress(&self) -> Option<LinkProgress>;
    /// Stores or removes the shovel's progress durably, where every node finds it.
    fn store_progress(
        &self,
        progress: Option<LinkProgress>,
    ) -> BoxFuture<'_, Result<(), LinkError>>;
}
