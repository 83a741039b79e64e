//! Tests of the connection core on a fake node.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::Poll;

use leveret_model::ConnectionId;
use leveret_model::auth::{AccessCheck, Authorizer, Subject, Unavailable, User};
use leveret_model::view::BoxFuture;

use super::*;
use crate::contract::Event;
use crate::limits::DECISIONS_CACHED_MS;
use crate::testing::FakeNode;
use crate::{Access, Mechanism, Peer};

const NOW: Timestamp = Timestamp(0);

#[derive(Default)]
struct Backend {
    is_stalled: AtomicBool,
    denies: AtomicBool,
    n_answers: AtomicU32,
}

impl Authorizer for Backend {
    fn allows<'a>(
        &'a self,
        _: &'a Subject,
        _: &'a AccessCheck,
    ) -> BoxFuture<'a, Result<bool, Unavailable>> {
        Box::pin(std::future::poll_fn(|_| {
            if self.is_stalled.load(Ordering::Relaxed) {
                return Poll::Pending;
            }
            self.n_answers.fetch_add(1, Ordering::Relaxed);
            Poll::Ready(Ok(!self.denies.load(Ordering::Relaxed)))
        }))
    }
}

fn local_client() -> ClientState {
    ClientState::new(ConnectionId(1), Peer { loopback: true, ..Peer::default() })
}

fn client_of(backend: &Arc<Backend>) -> ClientState {
    let subject = Subject { name: "u".into(), tags: Vec::new(), ip: "::1".into() };
    let mut client = local_client();
    client.set_user(Arc::new(User::with_authorizer(subject, Arc::<Backend>::clone(backend))));
    client
}

fn log_in(password: &[u8], vhost: Option<&str>) -> Result<LoginProgress, LoginFailure> {
    let (mut node, mut client) = (FakeNode::new(NOW), local_client());
    let credentials = LoginCredentials::new("guest", password);
    let mut login = Login::start(credentials, vhost.map(Arc::from), &client, &node, NOW);
    login.advance(None, &mut client, &mut node, NOW)
}

fn with_timeouts(receive_ms: u32, send_ms: u32) -> ConnectionCore {
    let mut core = ConnectionCore::new(NOW);
    let timeouts = IdleTimeouts { heartbeat_s: 1, receive_ms, send_ms, paused_send_ms: 15_000 };
    core.idle = IdleTimer::new(timeouts, NOW);
    core
}

#[test]
fn login_checks_the_password_before_it_reveals_a_missing_vhost() {
    assert!(matches!(log_in(b"guest", Some("/")), Ok(LoginProgress::Open)));
    assert!(matches!(log_in(b"guest", None), Ok(LoginProgress::Authenticated)));
    assert!(matches!(log_in(b"guest", Some("none")), Err(LoginFailure::Vhost(_))));
    assert!(matches!(log_in(b"wrong", Some("none")), Err(LoginFailure::Credentials { .. })));
}

#[test]
fn login_waits_for_the_node_and_then_for_the_backend() {
    let backend = Arc::new(Backend { is_stalled: true.into(), ..Backend::default() });
    let (mut node, mut client) = (FakeNode::new(NOW), client_of(&backend));
    node.defer = true;
    let mut login = Login::open("/".into());
    assert_eq!(login.advance(None, &mut client, &mut node, NOW).unwrap(), LoginProgress::Pending);
    node.answer_calls(1);
    let Some((_, Event::Answer { answer, .. })) = node.take_event() else { panic!("no answer") };
    let admitted = login.advance(Some(answer), &mut client, &mut node, NOW);
    assert_eq!(admitted.unwrap(), LoginProgress::Pending);
    backend.is_stalled.store(false, Ordering::Relaxed);
    assert_eq!(login.advance(None, &mut client, &mut node, NOW).unwrap(), LoginProgress::Open);
}

#[test]
fn login_that_checks_access_first_does_not_admit_a_refused_user() {
    let backend = Arc::new(Backend { denies: true.into(), ..Backend::default() });
    let (mut node, mut client) = (FakeNode::new(NOW), client_of(&backend));
    node.defer = true;
    let mut login = Login::open("/".into()).checking_access_first();
    let result = login.advance(None, &mut client, &mut node, NOW);
    assert!(matches!(result, Err(LoginFailure::Vhost(_))));
    assert_eq!(node.n_deferred(), 0);
}

#[test]
fn granted_operation_is_not_asked_for_again_until_the_decision_expires() {
    let backend = Arc::new(Backend::default());
    let (node, mut client) = (FakeNode::new(NOW), client_of(&backend));
    client.vhost = "/".into();
    let run = |client: &mut ClientState| {
        let mut operations = Operations::default();
        while operations.poll() {
            let result =
                Access::new(client, &crate::contract::Broker::topology(&node)).check_vhost();
            if !operations.must_repeat(&result, client.key(), client, &node, NOW) {
                return result.is_ok();
            }
        }
        panic!("the backend is not stalled");
    };
    assert!(run(&mut client) && run(&mut client));
    assert_eq!(backend.n_answers.load(Ordering::Relaxed), 1);
    let mut core = ConnectionCore::new(NOW);
    let expiry = NOW.plus(DECISIONS_CACHED_MS);
    assert_eq!(core.next_deadline(&client), Some(expiry));
    assert!(core.tick(&mut client, &Output::new(), expiry).unwrap().clear_routes);
    backend.denies.store(true, Ordering::Relaxed);
    assert!(!run(&mut client));
}

#[test]
fn sasl_responses_give_their_credentials_or_none() {
    let peer = Peer { certificate_name: Some("cn".into()), ..Peer::default() };
    let expected = Some(LoginCredentials::new("u", b"p"));
    for good in [&b"\0u\0p"[..], b"u\0u\0p"] {
        assert_eq!(sasl::parse(Mechanism::Plain, good, &peer), expected);
    }
    for bad in [&b"u\0p"[..], b"a\0u\0p", b"\0u\0p\0", b"\0u", b""] {
        assert_eq!(sasl::parse(Mechanism::Plain, bad, &peer), None, "{bad:?}");
    }
    let login = b"\x05LOGINS\0\0\0\x01u";
    let both = [&login[..], b"\x08PASSWORDS\0\0\0\x01p"].concat();
    assert_eq!(sasl::parse(Mechanism::AmqPlain, &both, &peer), expected);
    assert_eq!(sasl::parse(Mechanism::AmqPlain, login, &peer), None);
    assert_eq!(sasl::parse(Mechanism::AmqPlain, b"\xff", &peer), None);
    let external = sasl::parse(Mechanism::External, b"", &peer);
    assert_eq!(external, Some(LoginCredentials::verified("cn")));
    assert_eq!(sasl::parse(Mechanism::External, b"", &Peer::default()), None);
}

#[test]
fn heartbeat_follows_a_check_without_output() {
    let (mut core, mut out) = (with_timeouts(0, 500), Output::new());
    out.buf().extend_from_slice(b"frame");
    assert_eq!(core.tick_idle(&out, Timestamp(500)), Ok(false));
    assert_eq!(core.tick_idle(&out, Timestamp(999)), Ok(false));
    assert_eq!(core.tick_idle(&out, Timestamp(1000)), Ok(true));
    out.buf().extend_from_slice(b"beat");
    core.idle.discount_heartbeat(out.total());
    assert_eq!(core.tick_idle(&out, Timestamp(1500)), Ok(true));
}

#[test]
fn silence_counts_only_while_the_socket_is_read() {
    let (mut core, out) = (with_timeouts(3000, 0), Output::new());
    assert_eq!(core.track_backpressure(false, &out, Timestamp(3000)), Input::HeldBack);
    assert_eq!(core.tick_idle(&out, Timestamp(3000)), Ok(false));
    assert_eq!(core.track_backpressure(true, &out, Timestamp(9000)), Input::Processed);
    assert_eq!(core.idle.next_deadline(), Some(Timestamp(12_000)));
    assert_eq!(core.tick_idle(&out, Timestamp(12_000)), Err(Expiry::Idle));
    core.note_closed(&local_client());
    assert_eq!(core.end(), ConnectionEnd::HeartbeatTimeout { seconds: 1 });
}

#[test]
fn client_without_heartbeats_gets_them_only_while_it_is_not_read() {
    let (mut core, out) = (with_timeouts(0, 0), Output::new());
    assert_eq!(core.idle.next_deadline(), None);
    core.set_input_paused(true);
    core.track_backpressure(true, &out, Timestamp(1000));
    assert_eq!(core.idle.next_deadline(), Some(Timestamp(16_000)));
    assert_eq!(core.tick_idle(&out, Timestamp(16_000)), Ok(true));
    core.note_input(Timestamp(17_000));
    core.track_backpressure(true, &out, Timestamp(17_000));
    assert_eq!(core.idle.next_deadline(), None);
}
