//! Runs the requests of operators and other clients on the connection that has the deliveries.

use leveret_engine::Timestamp;
use leveret_frontend::Container;
use leveret_frontend::contract::Protocol;

use super::ClientSession;
use crate::state::{Errand, LockCall, Turn};

#[cold]
pub(super) fn run<P: Protocol>(
    errands: Vec<Errand>,
    session: &mut ClientSession<P>,
    now: Timestamp,
) {
    for errand in errands {
        let mut holders = Vec::new();
        let mut n_released = 0;
        session.turn(now, |connection, broker, out| {
            connection.visit_subscribers(now, broker, out, |subscriber, cx| match errand {
                Errand::Survey(survey, _) => holders.extend(subscriber.holders(survey, cx)),
                Errand::Release(queue, id, _) => n_released += subscriber.release(queue, id, cx),
                Errand::EndLocks => subscriber.end_locks(cx),
                Errand::Sessions(_) | Errand::StreamClients(_) => {}
            });
        });
        match errand {
            Errand::Survey(_, answer) => answer(holders),
            Errand::Release(.., answer) => answer(n_released),
            Errand::EndLocks => {}
            Errand::StreamClients(answer) => answer(session.protocol().stream_clients()),
            Errand::Sessions(answer) => {
                answer(session.protocol().container().map(Container::sessions).unwrap_or_default());
            }
        }
    }
}

/// Renews and settles the connection's locks, for itself and for other clients.
#[cold]
pub(super) fn serve_lock_calls<P: Protocol>(
    calls: Vec<LockCall>,
    session: &mut ClientSession<P>,
    now: Timestamp,
) {
    for call in calls {
        let mut found = None;
        session.turn(now, |connection, broker, out| {
            connection.visit_subscribers(now, broker, out, |subscriber, cx| {
                found = found.take().or_else(|| subscriber.serve_lock(&call.request, cx));
            });
        });
        let mut turn = Turn::new(now);
        session.services.origin.lookups().finish_lock_call(&call, found, &mut turn);
        session.services.dispatcher.finish(&mut turn);
    }
}
