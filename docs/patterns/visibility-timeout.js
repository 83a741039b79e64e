'use strict';
// Visibility timeout: the job of a worker that hangs goes to another worker, and a slow worker asks for more time.

/** Declares the queue, and `<queue>.dead` for jobs that have timed out four times. */
async function declare(channel, queue, timeoutMs) {
  await channel.assertQueue(`${queue}.dead`, { durable: true });
  await channel.assertQueue(queue, {
    durable: true,
    deadLetterExchange: '',
    deadLetterRoutingKey: `${queue}.dead`,
    arguments: { 'x-visibility-timeout': timeoutMs, 'x-requeue-limit': 3 },
  });
}

/** Calls `handle(body, extend)` for each job. `extend(ms)` restarts the job's timeout with that length. */
async function work(channel, queue, handle) {
  // The timeout also runs for prefetched jobs that wait in the client.
  await channel.prefetch(1);
  await channel.consume(queue, async (message) => {
    if (message === null) return;
    await handle(message.content, (ms) => {
      const headers = { 'x-receipt': message.properties.headers['x-receipt'], 'x-extend': ms };
      channel.publish('', 'amq.leveret.delivery', Buffer.alloc(0), { headers });
    });
    // The broker ignores this if the job has timed out.
    channel.ack(message);
  }, { arguments: { 'x-receipts': true } });
}

module.exports = { declare, work };
