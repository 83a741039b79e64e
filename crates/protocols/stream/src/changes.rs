//! Creates and deletes streams and super streams. A change holds back the frames behind it.

use std::collections::VecDeque;

use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::declarer::{Step, TopologyRequest};
use leveret_frontend::{Access, Answer, Declarer, stream};
use leveret_model::command::Outcome;
use leveret_model::topology::super_streams::{PartitionSpec, SuperStreamSpec, stream_arguments};
use leveret_model::view::DeleteConditions;
use leveret_model::{BrokerError, Permission, QueueKind, TopologyCommand, names};

use crate::command::Change;
use crate::context::{Context, Refusal};
use crate::frame::{Code, Pairs, RequestId};

/// A change whose calls are made one after the other.
#[derive(Debug)]
pub(crate) struct PendingChange {
    request: RequestId,
    calls: VecDeque<Call>,
}

impl PendingChange {
    /// Checks a change, which has no effect before [`Self::advance`].
    pub(crate) fn plan<B: Broker>(
        request: RequestId,
        change: &Change<'_>,
        partitions_max: usize,
        cx: &mut Context<'_, B>,
    ) -> Result<Self, Refusal> {
        let calls = match change {
            Change::Create { stream, options } => create(stream, options, cx)?,
            Change::Delete { stream } => {
                let name = stream::find(stream, Permission::Configure, cx.client, cx.broker)?
                    .name
                    .to_string();
                let conditions = DeleteConditions { if_unused: false, if_empty: false };
                calls_for(TopologyRequest::DeleteQueue { name, conditions }, cx)?
            }
            Change::CreateSuper { name, partitions, keys, options } => {
                if partitions.len() != keys.len() {
                    return Err(Refusal::precondition("each partition needs one binding key"));
                }
                let partition = |(stream, key): (&&str, &&str)| PartitionSpec {
                    stream: (*stream).into(),
                    binding_key: (*key).into(),
                };
                let spec = SuperStreamSpec {
                    vhost: cx.client.vhost.clone(),
                    name: (*name).into(),
                    partitions: partitions.iter().zip(keys).map(partition).collect(),
                    arguments: stream_arguments(options.iter().copied())?,
                };
                let topology = cx.broker.topology();
                let user = Access::new(cx.client, &topology).user()?;
                let creation = topology.super_stream_creation(user, &spec, partitions_max)?;
                [Call::Propose(Box::new(TopologyCommand::from(creation)))].into()
            }
            Change::DeleteSuper { name } => {
                let topology = cx.broker.topology();
                let user = Access::new(cx.client, &topology).user()?;
                let deletion =
                    topology.super_stream_deletion(user, &cx.client.vhost, &(*name).into())?;
                let delete = |queue| Call::DeleteQueue { queue, if_unused: false, if_empty: false };
                let streams = deletion.streams.into_iter().map(delete);
                streams.chain([Call::Command(deletion.exchange)]).collect()
            }
        };
        Ok(Self { request, calls })
    }

    /// Goes on, with the answer to the last call unless it is new. Returns itself if it has to wait
    /// for another answer.
    pub(crate) fn advance<B: Broker>(
        mut self,
        mut answer: Option<Answer>,
        cx: &mut Context<'_, B>,
    ) -> Option<Self> {
        loop {
            if let Some(Err(refusal)) = answer.map(result_of) {
                cx.refuse(self.request, refusal);
                return None;
            }
            let Some(call) = self.calls.pop_front() else {
                cx.respond(self.request, Code::Ok);
                return None;
            };
            answer = cx.client.call(cx.client.key(), call, cx.broker);
            if answer.is_none() {
                return Some(self);
            }
        }
    }
}

fn create<B: Broker>(
    name: &str,
    options: &Pairs<'_>,
    cx: &mut Context<'_, B>,
) -> Result<VecDeque<Call>, Refusal> {
    // A declare would choose, change or refuse such a name in ways that this protocol cannot tell.
    if name.is_empty() || names::is_reserved(name) || names::strip(name) != name {
        return Err(Refusal::precondition(&format!("invalid stream name {name:?}")));
    }
    let declare = TopologyRequest::DeclareQueue {
        name: name.to_owned(),
        durable: true,
        exclusive: false,
        auto_delete: false,
        arguments: stream_arguments(options.iter().copied())?,
    };
    let calls = calls_for(declare, cx)?;
    let topology = cx.broker.topology();
    match Access::new(cx.client, &topology).find_queue(name).map(|queue| queue.kind) {
        None => Ok(calls),
        Some(QueueKind::Stream) => Err(Code::StreamExists.into()),
        Some(_) => Err(Refusal::precondition(&format!("the queue '{name}' is not a stream"))),
    }
}

fn calls_for<B: Broker>(
    request: TopologyRequest,
    cx: &mut Context<'_, B>,
) -> Result<VecDeque<Call>, Refusal> {
    Ok(match Declarer::default().start(request, cx.client, cx.broker)? {
        Step::Done(_) => VecDeque::new(),
        Step::Call(call) => [call].into(),
    })
}

fn result_of(answer: Answer) -> Result<(), Refusal> {
    let result: Result<(), BrokerError> = match answer {
        Answer::Applied(Ok(Outcome::Put { created: false })) => {
            return Err(Code::StreamExists.into());
        }
        Answer::Applied(result) => result.map(drop),
        Answer::Declared(result) => result.map(drop),
        Answer::Deleted(result) => result.map(drop),
        other => unreachable!("{other:?} answers no change"),
    };
    Ok(result?)
}
