'use strict';
// Message groups: one queue and any number of workers, with each customer's messages in order.
const amqp = require('amqplib');
const { setTimeout: sleep } = require('node:timers/promises');

/** Declares the queue, and `<queue>.dead` for messages that have failed four times. */
async function declare(channel, queue) {
  await channel.assertQueue(`${queue}.dead`, { durable: true });
  await channel.assertQueue(queue, {
    durable: true,
    deadLetterExchange: '',
    deadLetterRoutingKey: `${queue}.dead`,
    arguments: {
      'x-message-group-header': 'customer',
      'x-requeue-limit': 3,
      'x-delayed-retry-type': 'failed',
      'x-delayed-retry-min': 500,
    },
  });
}

/** Publishes a customer's next message, on a confirm channel. */
async function publish(channel, queue, customer, body) {
  channel.sendToQueue(queue, Buffer.from(body), { headers: { customer }, persistent: true });
  await channel.waitForConfirms();
}

/** Calls `handle(body)` for each message. If that throws, only this customer waits for the retry. */
async function work(channel, queue, handle) {
  // The handlers run concurrently, for up to ten different customers.
  await channel.prefetch(10);
  await channel.consume(queue, async (message) => {
    if (message === null) return;
    try {
      await handle(message.content);
    } catch {
      channel.nack(message, false, true);
      return;
    }
    channel.ack(message);
  });
}

/** Fails Ann's first message once: Bob's passes it, and her second waits. */
async function main() {
  const connection = await amqp.connect(process.env.AMQP_URL ?? 'amqp://localhost');
  const channel = await connection.createConfirmChannel();
  const queue = 'groups-demo';
  await declare(channel, queue);
  for (const [customer, number] of [['ann', 1], ['ann', 2], ['bob', 1]]) {
    await publish(channel, queue, customer, `${customer} ${number}`);
  }
  let nAttempts = 0;
  await work(channel, queue, (body) => {
    nAttempts += 1;
    console.log(`${body} ${nAttempts === 1 ? 'failed' : 'done'}`);
    if (nAttempts === 1) throw new Error('timeout');
  });
  while (nAttempts < 4) await sleep(100);
  await channel.deleteQueue(queue);
  await channel.deleteQueue(`${queue}.dead`);
  await connection.close();
}

module.exports = { declare, publish, work };

if (require.main === module) main();
