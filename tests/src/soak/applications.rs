//! The trait of an application, and the list of those in the mix.

mod backlog;
mod blocking_worker;
mod bystander;
mod deduplication;
mod delayed;
mod direct_reply;
mod exclusive_queues;
mod frozen_consumer;
mod held_tasks;
mod large_messages;
mod policies;
mod retry_ladder;
mod short_queues;
mod slow_consumer;

use anyhow::Result;

use super::context::{Context, Kind};
use super::options::Options;

/// A client program with its own queues and ledgers. An error or a panic is a violation.
pub(super) trait Application {
    /// Does one paced unit of work. It is called at least once, and until the load ends.
    fn step(&mut self, context: &mut Context) -> Result<()>;

    /// Consumes the messages that are not meant to stay while the broker is at rest.
    fn settle(&mut self, _context: &mut Context) -> Result<()> {
        Ok(())
    }

    /// Consumes the messages that stayed, and checks that no others did.
    fn finish(&mut self, _context: &mut Context) -> Result<()> {
        Ok(())
    }
}

type Start = fn(&mut Context) -> Box<dyn Application>;

/// The applications other than the bystanders.
const MIX: [(&str, Start); 14] = [
    ("backlog", |context| Box::new(backlog::Backlog::new(context))),
    ("blocking-worker", |_| Box::new(blocking_worker::BlockingWorker)),
    ("deduplication", |context| Box::new(deduplication::Deduplication::new(context))),
    ("delayed", |context| Box::new(delayed::Delayed::new(context))),
    ("direct-reply", |context| Box::new(direct_reply::DirectReply::new(context))),
    ("exclusive-queues", |_| Box::new(exclusive_queues::ExclusiveQueues)),
    ("frozen-consumer", |_| Box::new(frozen_consumer::FrozenConsumer)),
    ("held-classic", |context| Box::new(held_tasks::HeldTasks::new(context, Kind::Mirrored))),
    ("held-quorum", |context| Box::new(held_tasks::HeldTasks::new(context, Kind::Quorum))),
    ("large-messages", |_| Box::new(large_messages::LargeMessages)),
    ("policies", |_| Box::new(policies::Policies)),
    ("retry-ladder", |context| Box::new(retry_ladder::RetryLadder::new(context))),
    ("short-queues", |context| Box::new(short_queues::ShortQueues::new(context))),
    ("slow-consumer", |_| Box::new(slow_consumer::SlowConsumer)),
];

/// One bystander per node.
const BYSTANDERS: [(&str, Start); 3] = [
    ("bystander-1", |context| Box::new(bystander::Bystander::new(context, 0))),
    ("bystander-2", |context| Box::new(bystander::Bystander::new(context, 1))),
    ("bystander-3", |context| Box::new(bystander::Bystander::new(context, 2))),
];

/// An application of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) name: &'static str,
    /// Varies the seed. It does not depend on which other applications run.
    pub(super) index: u64,
    pub(super) start: Start,
}

/// Returns the applications that `options` select.
pub(super) fn selected(options: &Options) -> impl Iterator<Item = Entry> {
    let all = BYSTANDERS.into_iter().chain(MIX).zip(0..);
    all.map(|((name, start), index)| Entry { name, index, start }).filter(|entry| {
        match entry.index as usize {
            node if node < BYSTANDERS.len() => node < options.nodes,
            _ => options.only.is_empty() || options.only.iter().any(|name| name == entry.name),
        }
    })
}

/// Checks the name of an application on the command line.
pub(super) fn parse_name(text: &str) -> Result<String, String> {
    let names = MIX.map(|(name, _)| name);
    match names.contains(&text) {
        true => Ok(text.to_owned()),
        false => Err(format!("expected one of {}", names.join(", "))),
    }
}
