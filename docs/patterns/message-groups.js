'use strict';
// Message groups: one queue and any number of workers, with each customer's messages in order.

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

module.exports = { declare, publish, work };
