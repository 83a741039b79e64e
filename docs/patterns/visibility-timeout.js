'use strict';
// Visibility timeout: the job of a worker that hangs goes to another worker, and a slow worker asks for more time.
const amqp = require('amqplib');
const { setTimeout: sleep } = require('node:timers/promises');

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

/** Gives a job to a worker that hangs, and then to a slow one that extends the timeout. */
async function main() {
  const connection = await amqp.connect(process.env.AMQP_URL ?? 'amqp://localhost');
  const channel = await connection.createConfirmChannel();
  const queue = 'visibility-demo';
  await declare(channel, queue, 1000);
  await work(await connection.createChannel(), queue, () => new Promise(() => {}));
  channel.sendToQueue(queue, Buffer.from('job 1'));
  await channel.waitForConfirms();
  console.log('the first worker hangs');
  let done = false;
  await work(channel, queue, async (body, extend) => {
    extend(60000);
    await sleep(1500);
    console.log(`the second worker finished ${body}`);
    done = true;
  });
  while (!done) await sleep(100);
  await channel.deleteQueue(queue);
  await channel.deleteQueue(`${queue}.dead`);
  await connection.close();
}

module.exports = { declare, work };

if (require.main === module) main();
