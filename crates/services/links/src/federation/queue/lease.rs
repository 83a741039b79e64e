//! Keeps an upstream queue from expiring while its link is no consumer.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::amqp::Request;
use crate::transfer::Caller;

/// The shortest time between two renewals.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The longest time between two renewals. It also applies if no expiry is known, because a policy
/// can set one at any time, and RabbitMQ does not reveal policies.
pub(super) const INTERVAL_MAX: Duration = Duration::from_secs(30);

/// The means to restart the expiry timer of an upstream queue.
pub(super) struct Lease {
    /// The declare that restarts the timer.
    pub(super) renewal: Request,
    pub(super) expires_ms: Option<u64>,
    /// The demand of a federated queue that expires too. An empty upstream queue is then left alone
    /// until that changes, or two queues that federate each other would never expire.
    pub(super) demand: Option<watch::Receiver<bool>>,
}

impl Lease {
    /// Renews the queue three times in each period of expiry, until it is dropped.
    pub(super) async fn keep(mut self, upstream: Caller) -> Infallible {
        let mut interval = self.interval();
        loop {
            sleep(interval).await;
            if let Some(demand) = &mut self.demand {
                demand.mark_unchanged();
            }
            // The link declares a missing queue again when it next consumes.
            let Ok((queue, description)) = upstream.send(vec![self.renewal.clone()]).await else {
                interval = (interval * 2).min(INTERVAL_MAX);
                continue;
            };
            self.expires_ms = description.expires_ms.or(self.expires_ms);
            interval = self.interval();
            if let (0, Some(demand)) = (queue.n_messages, &mut self.demand) {
                if demand.changed().await.is_err() {
                    return pending().await;
                }
                interval = INTERVAL_MIN;
            }
        }
    }

    fn interval(&self) -> Duration {
        let third = |ms| Duration::from_millis(ms / 3).clamp(INTERVAL_MIN, INTERVAL_MAX);
        self.expires_ms.map_or(INTERVAL_MAX, third)
    }
}
