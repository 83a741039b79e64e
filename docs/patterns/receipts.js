'use strict';
// Receipts: a worker tells the broker why a job failed, and when to retry it.
const amqp = require('amqplib');

/** The job can never succeed. */
class Invalid extends Error {
  constructor(reason, description) {
    super(reason);
    this.headers = { 'x-reason': reason, 'x-description': description };
  }
}

/** The job may succeed after `delayMs`. Its dead letter has the reason if no attempt is left. */
class RetryLater extends Error {
  constructor(reason, delayMs) {
    super(reason);
    this.headers = { 'x-reason': reason, 'x-delay': delayMs };
  }
}

/** Declares the queue, and `<queue>.dead` for jobs that are invalid or have failed four times. */
async function declare(channel, queue) {
  await channel.assertQueue(`${queue}.dead`, { durable: true });
  await channel.assertQueue(queue, {
    durable: true,
    deadLetterExchange: '',
    deadLetterRoutingKey: `${queue}.dead`,
    arguments: { 'x-requeue-limit': 3 },
  });
}

/** Calls `handle(body)` for each job. It may throw `Invalid` or `RetryLater`. */
async function work(channel, queue, handle) {
  await channel.prefetch(1);
  await channel.consume(queue, async (message) => {
    if (message === null) return;
    try {
      await handle(message.content);
    } catch (error) {
      if (!(error instanceof Invalid || error instanceof RetryLater)) throw error;
      // The annotation goes first, on the channel of the delivery.
      const headers = { 'x-receipt': message.properties.headers['x-receipt'], ...error.headers };
      channel.publish('', 'amq.leveret.delivery', Buffer.alloc(0), { headers });
      channel.nack(message, false, error instanceof RetryLater);
      return;
    }
    channel.ack(message);
  }, { arguments: { 'x-receipts': true } });
}

/** Runs a job that is throttled once and then turns out to be invalid. */
async function main() {
  const connection = await amqp.connect(process.env.AMQP_URL ?? 'amqp://localhost');
  const channel = await connection.createChannel();
  const queue = 'receipts-demo';
  await declare(channel, queue);
  channel.sendToQueue(queue, Buffer.from('job 1'));
  const errors = [new RetryLater('Throttled', 500), new Invalid('BadAddress', 'no such street')];
  await work(channel, queue, (body) => {
    console.log(`${body} failed`);
    throw errors.shift();
  });
  const dead = await new Promise((resolve) => channel.consume(`${queue}.dead`, resolve, { noAck: true }));
  console.log('dead letter:', dead.properties.headers['x-dead-letter-reason']);
  await channel.deleteQueue(queue);
  await channel.deleteQueue(`${queue}.dead`);
  await connection.close();
}

module.exports = { Invalid, RetryLater, declare, work };

if (require.main === module) main();
