//! Serves the [`Request`]s of a connection, on the local queue or through its proxy.

use std::sync::Arc;

use leveret_engine::{ChannelKey, ConsumerId, Flow, QueueId};
use leveret_frontend::Request;

use super::ClientServices;
use crate::state::{ConnectionHandle, Ready, Source, Turn};

pub(super) fn serve(
    services: &ClientServices,
    (handle, channel): (&ConnectionHandle, ChannelKey),
    request: Request,
    turn: &mut Turn<'_>,
) {
    let state = &services.state;
    match request {
        Request::Flow { queue, consumer, flow } => {
            handle.note_credit();
            set_flow(services, (queue, consumer), flow, turn);
        }
        Request::PutBack { queue, consumer, ranges } => {
            if !state.is_deleted(queue) {
                services.origin.settles().put_back((queue, consumer), &ranges, turn);
            }
        }
        Request::Amend { queue, position, amendment } => {
            if !state.is_deleted(queue) {
                services.proxies.annotations().hold(queue, position, amendment, turn.now);
            }
        }
        Request::Lookup { queue, ticket, lookup } => {
            services.origin.lookups().start((channel, ticket), queue, lookup, turn);
        }
        Request::ReportUnstored => handle.report_unstored(),
        Request::WatchQueue(queue) => {
            state.queue_watchers().add(queue, channel);
            if state.is_deleted(queue) {
                state.notify_watchers(queue);
            }
        }
        Request::UnwatchQueue(queue) => state.queue_watchers().remove(queue, channel),
        Request::CheckReply(token) => services.origin.replies().check(token, (handle, channel)),
    }
}

fn set_flow(
    services: &ClientServices,
    (queue, consumer): (QueueId, ConsumerId),
    flow: Flow,
    turn: &mut Turn<'_>,
) {
    // The flow would be lost if the consumer moved between the queue and its proxy meanwhile.
    let _guard = services.proxies.lock_consumers();
    if let Some(proxied) = services.proxies.consumer(queue, consumer) {
        if proxied.set_flow(flow, &services.peers) {
            let source = Source::Proxy(Arc::clone(&proxied));
            turn.ready(&proxied.handle, Ready { source, consumer });
        }
    } else if let Some(cell) = services.state.queues().get(queue) {
        let now = turn.now;
        services
            .executor
            .with_queue(&cell, turn, |queue, fx| queue.set_flow(consumer, flow, None, now, fx));
    }
}
