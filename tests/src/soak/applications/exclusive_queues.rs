//! A gateway with one exclusive queue, binding and consumer per user, whose connection then ends.

use anyhow::Result;
use rand::RngExt as _;

use super::Application;
use crate::soak::context::{CHANNEL, Context, connect};
use crate::soak::ledger::Guarantee;
use crate::{Client, Management, Outgoing, basic, queue};

const N_BATCHES: usize = 300;

/// The users per round trip. It is small because in a cluster each declare waits for other nodes.
const BATCH: usize = 10;

const PER_SECOND: usize = 300;

pub(super) struct ExclusiveQueues;

impl Application for ExclusiveQueues {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        let (node, prefix) = (context.node(), context.unique_name());
        let mut gateway = connect(node, 0);
        let mut ledger = context.ledger(Guarantee::Ordered);
        for batch in 0..context.scaled(N_BATCHES) {
            let users = batch * BATCH..(batch + 1) * BATCH;
            users.clone().for_each(|user| subscribe(&mut gateway, &format!("{prefix}.{user}")));
            let key = format!("{prefix}.{}", context.rng.random_range(users));
            gateway.publish(CHANNEL, &Outgoing::new("amq.topic", &key, ledger.issue(200)?));
            context.take(&mut gateway, &mut ledger, 1)?;
            context.pace(BATCH, PER_SECOND);
            if context.is_ending() {
                break;
            }
        }
        match context.rng.random() {
            true => gateway.close(),
            false => drop(gateway),
        }
        let path = format!("/api/queues/%2f?page=1&page_size=1&name={prefix}.");
        context.wait_for("the number of exclusive queues", 0, || {
            let page = Management(node.management).get(&path);
            let count = page["filtered_count"].as_u64();
            count.unwrap_or_else(|| panic!("GET {path}: {page}")) as usize
        })?;
        context.idle_about(15.0);
        Ok(())
    }
}

fn subscribe(gateway: &mut Client, name: &str) {
    let declare =
        queue::Declare { queue: name.into(), exclusive: true, nowait: true, ..Default::default() };
    gateway.send(CHANNEL, declare);
    let bind = queue::Bind {
        queue: name.into(),
        exchange: "amq.topic".into(),
        routing_key: name.into(),
        nowait: true,
        ..Default::default()
    };
    gateway.send(CHANNEL, bind);
    let consume = basic::Consume {
        queue: name.into(),
        consumer_tag: name.into(),
        nowait: true,
        ..Default::default()
    };
    gateway.send(CHANNEL, consume);
}
