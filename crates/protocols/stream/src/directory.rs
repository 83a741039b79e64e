//! The commands that read the topology: Metadata, Route and Partitions.

use std::sync::Arc;

use leveret_frontend::{Access, ClientState, Output};
use leveret_model::{
    BrokerError, Permission, QueueKind, Routable, RouteDecision, Routed, Topology,
};

use crate::context::Refusal;
use crate::frame::{Code, FrameWriter, RequestId, key};
use crate::settings::Address;

/// The number of the only broker in a Metadata response, and the number that stands for none.
const THIS_NODE: u16 = 0;
const NO_NODE: u16 = u16::MAX;

/// The topology as one client may see it.
pub(crate) struct Directory<'a> {
    topology: &'a Topology,
    access: Access<'a>,
}

impl<'a> Directory<'a> {
    pub(crate) fn new(client: &'a ClientState, topology: &'a Topology) -> Self {
        Self { topology, access: Access::new(client, topology) }
    }

    /// Returns the code of a stream in a Metadata response.
    pub(crate) fn code_of(&self, stream: &str) -> Code {
        if read_or_write(|permission| self.access.check_queue(permission, stream)).is_err() {
            return Code::AccessRefused;
        }
        let is_stream =
            self.access.find_queue(stream).is_some_and(|it| it.kind == QueueKind::Stream);
        if is_stream { Code::Ok } else { Code::NoStream }
    }

    /// Returns the streams to which a super stream routes a key.
    pub(crate) fn route(&self, exchange: &str, key: &str) -> Result<Vec<Arc<str>>, Refusal> {
        self.access.check_exchange(Permission::Write, exchange)?;
        let vhost = self.topology.vhost(self.access.vhost_name()).ok_or(Code::NoStream)?;
        let keys = [key.as_bytes()];
        let mut routed = Routed::new(0);
        if !vhost.route(
            exchange,
            &Routable::from_keys(&keys),
            |_| RouteDecision::Route,
            &mut routed,
        ) {
            return Err(Code::NoStream.into());
        }
        let streams = vhost.routed(&routed).filter(|queue| queue.kind == QueueKind::Stream);
        let streams: Vec<_> = streams.map(|stream| Arc::clone(&stream.name)).collect();
        check_all(&streams, |stream| self.access.check_queue(Permission::Write, stream))?;
        Ok(streams)
    }

    /// Returns the streams of a super stream, in the order to which clients hash their keys.
    pub(crate) fn partitions(&self, exchange: &str) -> Result<Vec<Arc<str>>, Refusal> {
        read_or_write(|permission| self.access.check_exchange(permission, exchange))?;
        let vhost = self.topology.vhost(self.access.vhost_name());
        let partitions =
            vhost.and_then(|vhost| vhost.partitions(exchange)).ok_or(Code::NoStream)?;
        let streams: Vec<_> = partitions.iter().map(|it| Arc::clone(&it.stream.name)).collect();
        check_all(&streams, |stream| {
            read_or_write(|right| self.access.check_queue(right, stream))
        })?;
        Ok(streams)
    }
}

fn read_or_write(check: impl Fn(Permission) -> Result<(), BrokerError>) -> Result<(), BrokerError> {
    check(Permission::Read).or_else(|_| check(Permission::Write))
}

/// Returns the first refusal. It checks all streams, so that an external backend is asked once.
fn check_all(
    streams: &[Arc<str>],
    check: impl Fn(&str) -> Result<(), BrokerError>,
) -> Result<(), BrokerError> {
    let results: Vec<_> = streams.iter().map(|stream| check(stream)).collect();
    results.into_iter().collect()
}

pub(crate) fn put_streams(request: RequestId, streams: &[Arc<str>], out: &mut Output) {
    FrameWriter::response(request, Code::Ok, out).list(streams, |frame, name| frame.text(name));
}

/// Answers Metadata. Any node serves any stream, so this one is named as the leader of each, and
/// the client needs no other address than the one that it is known to reach.
pub(crate) fn put_metadata(
    request: RequestId,
    streams: &[&str],
    codes: &[Code],
    address: &Address,
    out: &mut Output,
) {
    let mut frame = FrameWriter::new(key::METADATA | key::RESPONSE, out);
    frame.u32(request.correlation);
    frame.list(codes.contains(&Code::Ok).then_some(address), |frame, address| {
        frame.u16(THIS_NODE).text(&address.host).u32(address.port.into())
    });
    frame.list(streams.iter().zip(codes), |frame, (stream, code)| {
        let leader = if *code == Code::Ok { THIS_NODE } else { NO_NODE };
        let n_replicas = 0;
        frame.text(stream).code(*code).u16(leader).u32(n_replicas)
    });
}
