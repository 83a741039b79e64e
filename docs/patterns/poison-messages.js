'use strict';
// A common worker that retries a poison message forever, until a policy with `requeue-limit` bounds it.
// It counts its attempts in `x-death`, but retries with a requeue, which adds nothing to that header.
const amqp = require('amqplib');

const MAX_ATTEMPTS = 3;

/** Returns how often the message has been dead-lettered. */
function attempts(message) {
  const deaths = message.properties.headers?.['x-death'] ?? [];
  return deaths.reduce((sum, death) => sum + death.count, 0);
}

/** Calls `handle(body)` for each job, and requeues the job if that throws. */
async function work(channel, queue, handle) {
  await channel.prefetch(1);
  await channel.consume(queue, async (message) => {
    if (message === null) return;
    try {
      await handle(message.content);
    } catch {
      channel.nack(message, false, attempts(message) + 1 < MAX_ATTEMPTS);
      return;
    }
    channel.ack(message);
  });
}

/** Runs the worker on a job that always fails, in a queue with a requeue limit. */
async function main() {
  const connection = await amqp.connect(process.env.AMQP_URL ?? 'amqp://localhost');
  const channel = await connection.createChannel();
  const queue = 'poison-demo';
  await channel.assertQueue(`${queue}.dead`, { durable: true });
  await channel.assertQueue(queue, {
    durable: true,
    deadLetterExchange: '',
    deadLetterRoutingKey: `${queue}.dead`,
    arguments: { 'x-requeue-limit': 3, 'x-delayed-retry-type': 'failed', 'x-delayed-retry-min': 100 },
  });
  channel.sendToQueue(queue, Buffer.from('job 1'));
  await work(channel, queue, (body) => {
    console.log(`${body} failed`);
    throw new Error('invalid job');
  });
  const dead = await new Promise((resolve) => channel.consume(`${queue}.dead`, resolve, { noAck: true }));
  console.log('dead letter:', dead.properties.headers['x-death'][0].reason);
  await channel.deleteQueue(queue);
  await channel.deleteQueue(`${queue}.dead`);
  await connection.close();
}

module.exports = { work };

if (require.main === module) main();
