//! Tests shutdown and startup failures: signals, a locked data directory, a port in use and an
//! invalid configuration.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::net::TcpListener;
use std::time::Duration;

use leveret_tests::{Broker, Client, Folder, Listener, Login, Options, Outgoing, Stopwatch};
use rustix::process::Signal;

#[test]
fn sigterm_closes_every_connection_and_exits_successfully() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let mut busy = Client::connect(&broker);
    busy.confirms(1);
    let queue = busy.declare_exclusive(1);
    busy.consume(1, &queue, "", false);
    busy.publish_confirmed(1, &Outgoing::number(&queue, 1));
    let _ = busy.next_message(1);
    let mut idle = Client::login(broker.amqp(), &Login::default());
    let mut unauthenticated = Client::raw(broker.amqp());
    unauthenticated.greet();
    broker.signal(Signal::TERM);
    let text = "CONNECTION_FORCED - broker forced connection closure with reason 'shutdown'";
    for client in [&mut busy, &mut idle] {
        client.expect_close(0, 320, text);
        client.expect_end();
    }
    unauthenticated.expect_end();
    let (status, log) = broker.wait();
    assert!(status.success(), "{status}:\n{log}");
}

#[test]
fn sigterm_does_not_wait_for_clients_that_never_answer() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    // This client does not read, so it never replies to `connection.close`.
    let silent = Client::connect(&broker);
    broker.signal(Signal::TERM);
    let (status, log) = broker.wait();
    assert!(status.success(), "{status}:\n{log}");
    assert!(!log.contains("did not close in time"), "{log}");
    drop(silent);
}

#[test]
fn second_sigint_exits_immediately() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let mut silent = Client::connect(&broker);
    let queue = silent.declare_exclusive(1);
    silent.confirms(1);
    silent.publish_confirmed(1, &Outgoing::number(&queue, 1));
    silent.consume(1, &queue, "", false);
    let _unacked = silent.next_message(1);
    let mut responsive = Client::connect(&broker);
    broker.signal(Signal::INT);
    // After the first signal, the broker closes connections and waits for the silent client.
    assert_eq!(responsive.closed().code, 320);
    let time = Stopwatch::start();
    broker.signal(Signal::INT);
    let (status, log) = broker.wait();
    assert_eq!(status.code(), Some(130), "{status}:\n{log}");
    assert!(time.elapsed() < Duration::from_secs(2), "{:?}", time.elapsed());
    drop(silent);
}

#[test]
fn broker_restarts_on_its_data_directory() {
    let folder = Folder::new("again");
    let options = Options { data_dir: Some(folder.data()), ..Options::default() };
    for _ in 0..3 {
        let Some(broker) = Broker::own(&options) else { return };
        let mut client = Client::connect(&broker);
        client.declare_exclusive(1);
        client.close();
        broker.signal(Signal::TERM);
        let (status, log) = broker.wait();
        assert!(status.success(), "{status}:\n{log}");
    }
    // Also restart after a kill, which leaves the lock file behind.
    drop(Broker::own(&options));
    let Some(broker) = Broker::own(&options) else { return };
    let _ = Client::connect(&broker);
}

#[test]
fn second_broker_on_the_same_data_is_refused() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let dir = broker.data_dir();
    let stderr = Broker::refusal(&Options { data_dir: Some(dir.clone()), ..Options::default() });
    assert!(stderr.contains("is in use by another leveret"), "{stderr}");
    assert!(stderr.contains(&dir.display().to_string()), "{stderr}");
    // The first broker is unaffected.
    let _ = Client::connect(&broker);
}

#[test]
fn port_in_use_is_named() {
    for listener in [Listener::Amqp, Listener::Management, Listener::Prometheus] {
        let holder = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let taken = holder.local_addr().unwrap();
        let addresses = [(listener, taken)].into();
        let stderr = Broker::refusal(&Options { addresses, ..Options::default() });
        let expected = format!("cannot listen on {taken}");
        assert!(stderr.contains(&expected), "{expected} is not in:\n{stderr}");
    }
}

#[test]
fn wrong_configuration_is_named() {
    let folder = Folder::new("config");
    let file = folder.path().join("leveret.toml");
    std::fs::write(&file, "[amqp]\nheartbeet = 5\n").unwrap();
    let arguments = vec!["--config".into(), file.into()];
    let stderr = Broker::refusal(&Options { arguments, ..Options::default() });
    assert!(stderr.contains("heartbeet") && stderr.contains("heartbeat"), "{stderr}");
}
