//! Times out publishes, requests and consumers whose queue has no reachable leader, and publishes
//! and gets whose quorum queue has no majority.
//!
//! They wait first, because most outages are short. The wait is bounded, because a connection with
//! too many unconfirmed bytes is not read, and a client blocks on its request. Consumers are
//! cancelled after the same time, before the leader gives up on them.

use leveret_engine::Timestamp;
use leveret_engine::drops::DropCause;
use leveret_frontend::memory::StalledPublishes;
use leveret_frontend::{Unstored, UnstoredCause};

use super::OriginFailover;
use crate::proxy::origin::credit::resend_held_up;
use crate::proxy::producer::Producer;
use crate::proxy::table::{Followed, QueueProxy};
use crate::state::{Service, Turn};

impl OriginFailover {
    /// Nacks the publishes, fails the requests and cancels the consumers that have waited too long,
    /// sends the requests that need wait no longer, and repeats the reports of held-up consumers.
    /// Tells the memory budget which publishes still wait, and frees the lists of idle producers.
    /// Called at each lease renewal.
    pub(crate) fn apply_timeouts(&self, now: Timestamp) {
        let mut turn = Turn::new(now);
        let mut stalled = StalledPublishes::default();
        self.proxies.review_active(|proxy| {
            self.requests.end_if_deleted(proxy, &mut turn);
            let requests = self.open_requests.numbers(proxy.id);
            let has_requests = !requests.is_empty();
            self.review(proxy, requests, &mut turn);
            resend_held_up(&self.peers, proxy);
            let mut state = proxy.state.lock();
            state.add_stalled_publishes(&mut stalled);
            state.producers.values_mut().for_each(Producer::release_if_idle);
            has_requests || state.needs_review()
        });
        self.state.memory().set_stalled_publishes(stalled);
        self.state.finish(&mut turn);
    }

    fn review(&self, proxy: &QueueProxy, mut requests: Vec<u64>, turn: &mut Turn<'_>) {
        let service = self.peers.service(proxy.id);
        if service == Service::NoMajority {
            self.requests.send_held(proxy.id, requests.clone(), turn);
        }
        let _guard = (service == Service::Unreachable).then(|| self.proxies.lock_consumers());
        let mut state = proxy.state.lock();
        let overdue = state.overdue(service, !requests.is_empty(), turn.now);
        if overdue == Service::Full {
            drop(state);
            if service == Service::Full {
                self.resume(proxy, requests, turn);
            }
            return;
        }
        let (confirms, refused, n_dropped) = state.refuse_publishes();
        let is_unreachable = overdue == Service::Unreachable;
        let cancelled = if is_unreachable { state.cancel_consumers() } else { Vec::new() };
        drop(state);
        requests.retain(|number| is_unreachable || self.open_requests.is_get(*number));
        refused.into_iter().for_each(|refused| self.state.sample_refused(proxy.id, refused, turn));
        self.state.record_drop_in(proxy.id, DropCause::Refused, n_dropped, turn);
        let why = Unstored { queue: proxy.id, cause: UnstoredCause::Unavailable };
        self.state.confirm_publishers(confirms, Some(why), turn);
        self.requests.refuse_requests(proxy.id, requests, turn);
        cancelled.iter().for_each(|consumer| self.consumers.notify_cancelled(consumer, turn));
    }

    /// Sends the work that a usable queue's proxy still holds. A majority or a lease can return
    /// without a change of the queue's assignment.
    fn resume(&self, proxy: &QueueProxy, requests: Vec<u64>, turn: &mut Turn<'_>) {
        let (is_detached, has_unsent) = {
            let state = proxy.state.lock();
            (matches!(state.followed, Followed::Detached(_)), !state.waiting.is_empty())
        };
        if is_detached && !self.peers.leads(proxy.id) {
            // The local queue turned down work just as the leadership moved on.
            return self.resync(proxy, turn);
        }
        if has_unsent {
            self.publishes.send_waiting(proxy, turn);
        }
        self.requests.send_held(proxy.id, requests, turn);
    }
}
