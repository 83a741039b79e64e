//! Restores a shovel's bindings at its source. An exchange that is deleted takes them along, and
//! AMQP does not tell a consumer.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use tokio::time::sleep;

use crate::amqp::Request;
use crate::transfer::Caller;
use crate::{LinkContext, log};

/// The time between two repetitions of the binds. One that changes nothing costs no write.
pub(super) const REBIND_INTERVAL: Duration = Duration::from_secs(10);

/// Repeats `binds` until it is dropped, and sooner after a failure if `retry_delay` is shorter. The
/// transfer continues meanwhile, because the queue may still have messages, and may be exclusive.
pub(super) async fn keep_bound(
    cx: &LinkContext,
    source: Caller,
    binds: &[Request],
    retry_delay: Option<Duration>,
) -> Infallible {
    if binds.is_empty() {
        return pending().await;
    }
    let mut delay = REBIND_INTERVAL;
    loop {
        sleep(delay).await;
        let mut failure = None;
        // One call each, so that a missing exchange does not keep the others from being bound.
        for bind in binds {
            if let Err(error) = source.call(bind.clone()).await {
                failure.get_or_insert(error);
            }
        }
        delay = REBIND_INTERVAL;
        if let Some(error) = failure {
            log::warning(
                cx,
                &format!("it misses an exchange's messages while it cannot bind to it: {error}"),
            );
            delay = retry_delay.map_or(delay, |it| it.min(delay));
        }
    }
}
