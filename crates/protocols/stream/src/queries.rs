//! A connection's requests to the leaders of streams. They do not hold back other frames.

mod last_sequences;

use std::collections::BTreeMap;

use leveret_frontend::contract::Broker;
use leveret_frontend::stream;
use leveret_model::Permission;
use leveret_model::queue::lookup::{Found, LookupError};
use leveret_model::queue::tracking::{StreamAnswer, StreamCall, StreamStats, is_valid_reference};

use crate::command::Query;
use crate::context::{Context, Progress, Refusal};
use crate::frame::{Code, FrameWriter, RequestId, START_AT_OFFSET};
use crate::limits::QUERIES_MAX;

pub(crate) use self::last_sequences::LastSequences;

/// The unanswered requests.
#[derive(Debug, Default)]
pub(crate) struct Queries {
    /// By ticket. StoreOffset has no response, and the node reports its refusal.
    open: BTreeMap<u64, Option<RequestId>>,
    last_ticket: u64,
    pub(crate) last_sequences: LastSequences,
}

impl Queries {
    pub(crate) fn query<B: Broker>(
        &mut self,
        request: RequestId,
        stream: &str,
        query: Query<'_>,
        cx: &mut Context<'_, B>,
    ) -> Result<Progress, Refusal> {
        let call = match query {
            Query::Sequence { reference } => {
                StreamCall::QuerySequence { reference: reference.into() }
            }
            Query::Offset { reference } => StreamCall::QueryOffset { reference: reference.into() },
            Query::Stats => StreamCall::Stats,
            Query::Resolve(start) => StreamCall::ResolveStart(start),
        };
        self.ask(Some(request), stream, call, cx)
    }

    pub(crate) fn ask<B: Broker>(
        &mut self,
        request: Option<RequestId>,
        stream: &str,
        call: StreamCall,
        cx: &mut Context<'_, B>,
    ) -> Result<Progress, Refusal> {
        if self.open.len() >= QUERIES_MAX {
            return Ok(Progress::Waiting);
        }
        let queue = stream::find(stream, Permission::Read, cx.client, cx.broker)?.id;
        // Clients ask for the sequence of a publisher without a reference, too.
        let is_unknown = call.reference().is_some_and(|reference| !is_valid_reference(reference));
        match (request, call) {
            (Some(request), StreamCall::QuerySequence { .. }) if is_unknown => {
                cx.respond(request, Code::Ok);
            }
            (Some(request), _) if is_unknown => cx.respond(request, Code::NoOffset),
            (_, call) => {
                self.last_ticket += 1;
                self.open.insert(self.last_ticket, request);
                if let StreamCall::QuerySequence { reference } = &call {
                    self.last_sequences.note_query(self.last_ticket, queue, reference.clone());
                }
                stream::ask(cx.client.key(), self.last_ticket, queue, call, cx.broker);
            }
        }
        Ok(Progress::Done)
    }

    pub(crate) fn on_found<B: Broker>(
        &mut self,
        ticket: u64,
        result: Result<Found, LookupError>,
        cx: &mut Context<'_, B>,
    ) {
        let Some(request) = self.open.remove(&ticket) else { unreachable!("answered twice") };
        let Some(request) = request else { return };
        self.last_sequences.note_result(ticket, &result);
        let answer = match result {
            Ok(Found::Stream(StreamAnswer::Offset(None))) => {
                return cx.respond(request, Code::NoOffset);
            }
            Ok(Found::Stream(answer)) => answer,
            Ok(other) => unreachable!("{other:?} answers no call to a stream"),
            Err(error) => return cx.refuse(request, error.into()),
        };
        let mut frame = FrameWriter::response(request, Code::Ok, cx.out);
        match answer {
            StreamAnswer::Sequence(value) | StreamAnswer::Offset(value) => {
                frame.u64(value.unwrap_or(0))
            }
            StreamAnswer::Position(offset) => frame.u16(START_AT_OFFSET).u64(offset),
            StreamAnswer::Stats(stats) => {
                frame.list(named(stats), |frame, (name, value)| frame.text(name).u64(value))
            }
            other => unreachable!("{other:?} answers no query"),
        };
    }
}

/// Returns RabbitMQ's statistics. Each is -1 while the stream is empty.
fn named(stats: StreamStats) -> [(&'static str, u64); 4] {
    let value = |offset: u64| if stats.first == stats.end { u64::MAX } else { offset };
    [
        ("first_chunk_id", value(stats.first)),
        ("last_chunk_id", value(stats.last_batch)),
        ("committed_chunk_id", value(stats.last_batch)),
        ("committed_offset", value(stats.end.saturating_sub(1))),
    ]
}
