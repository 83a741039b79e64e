//! Tests of a connection whose user an external backend authorises.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use leveret_model::auth::{AccessCheck, Authorizer, Subject, Unavailable, User};
use leveret_model::view::BoxFuture;
use leveret_model::{ChannelKey, ConnectionId};
use leveret_protocol::testing::World;
use leveret_protocol::{Answer, ConnectionConfig, Event, Mechanism, Peer};

use crate::script::{format_frames, frames, wire};

#[derive(Default)]
struct Backend {
    is_stalled: AtomicBool,
    denies: AtomicBool,
}

impl Authorizer for Backend {
    fn allows<'a>(
        &'a self,
        _: &'a Subject,
        _: &'a AccessCheck,
    ) -> BoxFuture<'a, Result<bool, Unavailable>> {
        Box::pin(std::future::poll_fn(|_| match self.is_stalled.load(Ordering::Relaxed) {
            true => Poll::Pending,
            false => Poll::Ready(Ok(!self.denies.load(Ordering::Relaxed))),
        }))
    }
}

struct Session {
    world: World,
    id: ConnectionId,
    backend: Arc<Backend>,
}

impl Session {
    /// Performs the handshake up to connection.open.
    fn start() -> Self {
        let backend = Arc::new(Backend::default());
        let subject = Subject { name: "u".into(), tags: Vec::new(), ip: "::1".into() };
        let known = Some(Arc::new(User::with_authorizer(subject, Arc::clone(&backend) as _)));
        let mechanisms = vec![Mechanism::External];
        let mut world = World::new(ConnectionConfig { mechanisms, ..ConnectionConfig::default() });
        let peer = Peer { certificate_name: Some("u".into()), known, ..Peer::default() };
        let id = world.connect_from(peer);
        world.send(id, b"AMQP\x00\x00\x09\x01");
        let mut session = Self { world, id, backend };
        session.send(
            0,
            "connection.start-ok properties={} mechanism=EXTERNAL response='' locale=en_US",
        );
        session.send(0, "connection.tune-ok channel_max=2047 frame_max=131072 heartbeat=0");
        session
    }

    /// Sends a line in the script format, and returns the server's output.
    fn send(&mut self, channel: u16, line: &str) -> String {
        self.world.send(self.id, &frames(channel, &wire::words(line)));
        self.received()
    }

    fn received(&mut self) -> String {
        let bytes = self.world.client(self.id).map(|client| std::mem::take(&mut client.received));
        format_frames(&bytes.unwrap_or_default()).join("\n")
    }
}

#[test]
fn waiting_for_the_backend_does_not_count_as_handshake_time() {
    let mut session = Session::start();
    session.backend.is_stalled.store(true, Ordering::Relaxed);
    assert_eq!(session.send(0, "connection.open vhost=/"), "");
    session.world.pass(12_000);
    session.backend.is_stalled.store(false, Ordering::Relaxed);
    let channel = ChannelKey { connection: session.id, number: 0, incarnation: 0 };
    session.world.tell_all(|| Event::Answer { channel, answer: Answer::Noted });
    assert!(session.received().contains("connection.open-ok"));
}

#[test]
fn revoked_permission_ends_a_cached_route_after_a_minute() {
    let mut session = Session::start();
    session.send(0, "connection.open vhost=/");
    session.send(1, "channel.open");
    assert_eq!(session.send(1, "publish key=q body=first"), "");
    session.backend.denies.store(true, Ordering::Relaxed);
    session.world.pass(59_999);
    assert_eq!(session.send(1, "publish key=q body=cached"), "");
    session.world.pass(1);
    assert!(session.send(1, "publish key=q body=refused").contains("channel.close code=403"));
}

#[test]
fn commit_succeeds_if_its_grant_leaves_the_cache_during_its_wait() {
    let mut session = Session::start();
    session.send(0, "connection.open vhost=/");
    for line in ["channel.open", "queue.declare queue=q", "tx.select", "publish key=q body=1"] {
        session.send(1, line);
    }
    session.world.node.is_remote = true;
    session.world.holds_events = true;
    assert_eq!(session.send(1, "tx.commit"), "");
    session.world.pass(60_000);
    session.world.holds_events = false;
    session.world.settle();
    assert_eq!(session.received(), "1: tx.commit-ok");
}
