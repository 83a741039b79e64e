//! The declares, binds, deletes and purges of clients, and what their responses tell the checkers.

use leveret_cluster::ids::Epoch;
use leveret_engine::Table;

use super::Scene;
use super::plan::{Feature, Kind};
use super::routes::Version;
use super::user::KEY;
use super::wire::Fields;
use super::wire::amqp091::{self, Arg, TOPOLOGY};
use crate::testing::Socket;

/// A request about the queues and exchanges of the plan, by index.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    DeclareQueue(usize),
    DeleteQueue { queue: usize, if_unused: bool, if_empty: bool },
    Purge(usize),
    DeclareExchange(usize),
    DeleteExchange(usize),
    Bind { exchange: usize, queue: usize },
    Unbind { exchange: usize, queue: usize },
}

/// A request without a response.
pub(super) struct OpenRequest {
    pub(super) request: Request,
    sent_at: u64,
    /// The version of the route that it creates.
    version: Option<Version>,
    /// The epoch of the queue that it purges, if all nodes knew that epoch when it was sent.
    epoch: Option<Epoch>,
}

impl Request {
    pub(super) fn send(self, socket: &mut Socket, scene: &mut Scene) -> OpenRequest {
        let Scene { plan, routes, ledger, streams, .. } = scene;
        let of_queue = |queue: usize| Arg::Name(&plan.queues[queue].name);
        let of_exchange = |exchange: usize| Arg::Name(&plan.exchanges[exchange].name);
        let (none, empty, mut version) = (Arg::Bits(0), Table::new(), None);
        let mut send = |id, arguments: Vec<Arg<'_>>| {
            let all = Vec::from_iter([Arg::Short(0)].into_iter().chain(arguments));
            amqp091::send(socket, TOPOLOGY, id, &all);
        };
        match self {
            Self::DeclareQueue(queue) => {
                let it = &plan.queues[queue];
                let bits = u8::from(it.is_durable()) << 1
                    | u8::from(it.kind == Kind::Exclusive) << 2
                    | u8::from(it.has(Feature::AutoDelete)) << 3;
                send((50, 10), vec![of_queue(queue), Arg::Bits(bits), Arg::Table(&it.arguments())]);
                version = Some(routes.queue_version(queue));
            }
            Self::DeleteQueue { queue, if_unused, if_empty } => {
                let bits = u8::from(if_unused) | u8::from(if_empty) << 1;
                send((50, 40), vec![of_queue(queue), Arg::Bits(bits)]);
                routes.delete_started(queue);
                streams.delete_started(queue);
            }
            Self::Purge(queue) => {
                send((50, 30), vec![of_queue(queue), none]);
                ledger.purge_started(queue);
            }
            Self::DeclareExchange(x) => {
                let (kind, arguments) = plan.exchanges[x].definition();
                let bits = Arg::Bits(u8::from(plan.exchanges[x].is_durable) << 1);
                send((40, 10), vec![of_exchange(x), Arg::Name(kind), bits, Arg::Table(&arguments)]);
            }
            Self::DeleteExchange(exchange) => {
                send((40, 20), vec![of_exchange(exchange), none]);
                routes.removal_started(exchange, None, ledger);
            }
            Self::Bind { exchange, queue } => {
                let (to, from) = (of_queue(queue), of_exchange(exchange));
                send((50, 20), vec![to, from, Arg::Name(KEY), none, Arg::Table(&empty)]);
                version = routes.binding_version(exchange, queue);
            }
            Self::Unbind { exchange, queue } => {
                let (to, from) = (of_queue(queue), of_exchange(exchange));
                send((50, 50), vec![to, from, Arg::Name(KEY), Arg::Table(&empty)]);
                routes.removal_started(exchange, Some(queue), ledger);
            }
        }
        let epoch = if let Self::Purge(queue) = self { scene.known_epoch(queue) } else { None };
        OpenRequest { request: self, sent_at: scene.world.now, version, epoch }
    }
}

impl OpenRequest {
    /// Records the response that a client on `machine` has received.
    pub(super) fn answered(self, machine: usize, mut response: Fields, scene: &mut Scene) {
        match self.request {
            Request::DeclareQueue(queue) => {
                let name = &scene.plan.queues[queue].name;
                let found = scene.world.node(machine).unwrap().find_queue("/", name).ok();
                let existing = found.map(|meta| meta.id).filter(|id| scene.exists(*id));
                let id = existing.filter(|id| scene.is_in_service(*id));
                if let (Some(id), Some(version)) = (id, self.version) {
                    scene.routes.declared(queue, id, version, &mut scene.ledger);
                    if scene.routes.id(queue) == Some(id)
                        && scene.routes.queue_version(queue) == version
                    {
                        scene.routes.renewed(queue, self.sent_at);
                    }
                }
                if let Some(id) = existing
                    && scene.routes.id(queue) != Some(id)
                {
                    scene.routes.declared_in_doubt(queue, id);
                }
                scene.routes.renewal_ended(queue);
            }
            Request::Bind { exchange, queue } => scene.routes.bound(exchange, queue, self.version),
            Request::Purge(queue) => {
                // Each new leader runs the purge again, and only the last one's count is reported.
                let is_one_leader = self.epoch.is_some() && self.epoch == scene.epoch(queue);
                let is_exact = is_one_leader && scene.ledger.is_calm_since(self.sent_at);
                let count = is_exact.then(|| response.number(4));
                scene.ledger.purge_ended(queue, self.sent_at, count);
            }
            _ => self.ended(scene),
        }
    }

    /// Records an error. A request that has timed out may still be on its way.
    pub(super) fn refused(self, text: &str, scene: &mut Scene) {
        let has_timed_out = scene.world.now - self.sent_at >= 60_000;
        let was_forwarded = text.contains("home node") && self.sent_at < scene.world.now;
        if !has_timed_out && !was_forwarded {
            self.ended(scene);
        }
    }

    /// Records that the client's node has crashed. Its frames are lost, but not its Raft proposals.
    pub(super) fn lost_with_its_node(self, scene: &mut Scene) {
        if let Request::Purge(_) = self.request {
            self.ended(scene);
        }
    }

    /// Records that the request can no longer take effect.
    pub(super) fn ended(self, scene: &mut Scene) {
        match self.request {
            Request::DeleteQueue { queue, .. } => {
                scene.look_for_deletions();
                // A conversion that the deletion has overtaken brings the queue back for a moment.
                if scene.routes.id(queue).is_some_and(|id| scene.is_deleted_at_home(id)) {
                    scene.routes.orphan(queue);
                }
                scene.routes.delete_ended(queue);
            }
            Request::Purge(queue) => scene.ledger.purge_ended(queue, self.sent_at, None),
            Request::DeleteExchange(exchange) => scene.routes.removal_ended(exchange, None),
            Request::Unbind { exchange, queue } => {
                scene.routes.removal_ended(exchange, Some(queue))
            }
            Request::DeclareQueue(queue) => scene.routes.renewal_ended(queue),
            Request::DeclareExchange(_) | Request::Bind { .. } => {}
        }
    }
}
