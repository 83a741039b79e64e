//! A worker without a prefetch limit that publishes one result per job with blocking writes, as
//! py-amqp and php-amqplib do. Jobs and results each exceed the socket buffers, so the worker
//! deadlocks if the broker stops reading it while deliveries wait.

use anyhow::Result;

use super::Application;
use crate::FieldTable;
use crate::codec::PropertiesWriter;
use crate::soak::context::{CHANNEL, Context};
use crate::soak::ledger::Guarantee;
use crate::soak::publisher::persistent;

const N_JOBS: usize = 2_000;
const BATCH: usize = 50;
const JOB_BYTES: usize = 16_000;
const RESULT_BYTES: usize = 12_000;
const PER_SECOND: usize = 250;

pub(super) struct BlockingWorker;

impl Application for BlockingWorker {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        let mut publisher = context.publisher();
        let job_queue = context.declare(&mut publisher.client, FieldTable::default());
        let result_queue = context.declare(&mut publisher.client, FieldTable::default());
        let mut jobs = context.ledger(Guarantee::Ordered);
        let mut results = context.ledger(Guarantee::Ordered);
        for _ in 0..N_JOBS / BATCH {
            publisher.fill(&job_queue, &mut jobs, BATCH, JOB_BYTES)?;
            context.pace(BATCH, 2 * PER_SECOND);
        }

        let mut worker = context.consumer(&job_queue, 0);
        let client = &mut publisher.client;
        for _ in 0..N_JOBS {
            let (number, job) = context.receive(&mut worker, &mut jobs)?;
            let body = results.issue(RESULT_BYTES)?;
            worker.publish(
                CHANNEL,
                &persistent("", &result_queue, body, PropertiesWriter::default()),
            );
            worker.ack(CHANNEL, job.delivery_tag, false);
            jobs.ack(number)?;
            context.pace(1, PER_SECOND);
        }
        context.drain(client, &result_queue, &mut results, N_JOBS, 4 * PER_SECOND)?;
        worker.close();
        context.delete(client, &job_queue)?;
        context.delete(client, &result_queue)?;
        context.idle_about(30.0);
        Ok(())
    }
}
