//! A background client that must be unaffected by the test. It publishes with confirms and
//! consumes, one message at a time, until the test ends.

use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::broker::Broker;
use crate::client::{Client, Outgoing};
use crate::clock::Stopwatch;

/// The pause between messages: many round trips per test, with little load.
const PAUSE: Duration = Duration::from_millis(5);

/// The timeout for one message to be confirmed and delivered. Exceeding it fails the test.
const ROUND_LIMIT: Duration = Duration::from_secs(5);

/// A running bystander client.
#[derive(Debug)]
pub struct Bystander {
    stop: SyncSender<()>,
    thread: JoinHandle<BystanderStats>,
}

/// A bystander's statistics.
#[derive(Clone, Copy, Debug, Default)]
pub struct BystanderStats {
    /// The number of messages confirmed and delivered.
    pub messages: u64,
    /// The slowest round trip.
    pub slowest: Duration,
}

impl Bystander {
    /// Connects and starts publishing.
    ///
    /// # Panics
    /// If the broker refuses.
    #[must_use]
    pub fn start(broker: &Broker) -> Self {
        Self::with(Client::connect(broker), size_of::<u64>(), ROUND_LIMIT)
    }

    /// Like [`Self::start`], with another client, size of the bodies and timeout for a round trip.
    ///
    /// # Panics
    /// If the broker refuses.
    #[must_use]
    pub fn with(mut client: Client, body_bytes: usize, timeout: Duration) -> Self {
        client.set_timeout(timeout);
        client.confirms(1);
        let queue = client.declare_exclusive(1);
        client.consume(1, &queue, "bystander", false);
        let (stop, stopped) = sync_channel(1);
        let thread = std::thread::spawn(move || {
            let mut stats = BystanderStats::default();
            loop {
                let last = !matches!(stopped.recv_timeout(PAUSE), Err(RecvTimeoutError::Timeout));
                let round = Stopwatch::start();
                stats.messages += 1;
                round_trip(&mut client, &queue, stats.messages, body_bytes);
                stats.slowest = stats.slowest.max(round.elapsed());
                if last {
                    client.close();
                    return stats;
                }
            }
        });
        Self { stop, thread }
    }

    /// Stops the bystander after one more message and returns its statistics.
    ///
    /// # Panics
    /// If any round trip failed.
    #[track_caller]
    pub fn finish(self) -> BystanderStats {
        // The send fails only if the thread has panicked, which the join reports.
        let _ = self.stop.send(());
        match self.thread.join() {
            Ok(stats) => stats,
            Err(_) => panic!("the bystander failed; see its panic message above"),
        }
    }
}

/// Publishes one message, then receives and acks it.
fn round_trip(client: &mut Client, queue: &str, number: u64, body_bytes: usize) {
    let mut body = number.to_be_bytes().to_vec();
    body.resize(body_bytes, 0);
    client.publish(1, &Outgoing::new("", queue, body));
    assert_eq!(client.next_confirm(1), (number, false, true));
    let message = client.next_message(1);
    assert_eq!((message.number(), message.redelivered), (number, false));
    client.ack(1, message.delivery_tag, false);
}
