'use strict';
// Stream groups: workers share the partitions of a super stream, with each customer's events in order.
const amqp = require('amqplib');
const { createHash } = require('node:crypto');
const { setTimeout: sleep } = require('node:timers/promises');

// It limits the number of active workers. Changing it moves customers to other partitions.
const N_PARTITIONS = 3;

/** Declares a super stream that keeps its events for a week, like `leveret ctl add_super_stream`. */
async function declare(channel, name) {
  await channel.assertExchange(name, 'direct', { durable: true, arguments: { 'x-super-stream': true } });
  for (let number = 0; number < N_PARTITIONS; number += 1) {
    await channel.assertQueue(`${name}-${number}`, { durable: true, arguments: { 'x-queue-type': 'stream', 'x-max-age': '7D' } });
    await channel.bindQueue(`${name}-${number}`, name, String(number), { 'x-stream-partition-order': number });
  }
}

/** Appends an event to its customer's partition, on a confirm channel. */
async function publish(channel, name, customer, body) {
  const digest = createHash('sha256').update(customer).digest();
  channel.publish(name, String(digest.readUInt32BE() % N_PARTITIONS), Buffer.from(body));
  await channel.waitForConfirms();
}

/** Calls `handle(body)` for each event of this worker's partitions. An exception closes the channel. */
async function work(channel, name, group, handle) {
  let isOpen = true;
  channel.on('close', () => { isOpen = false; });

  async function handleInTurn(message) {
    if (!isOpen || message === null) return;
    try {
      await handle(message.content);
      channel.ack(message);
    } catch (error) {
      console.error('the handler failed:', error);
      if (isOpen) await channel.close();
    }
  }

  // amqplib does not wait for a handler, so each event waits for the previous one.
  let previous = Promise.resolve();
  const onMessage = (message) => { previous = previous.then(() => handleInTurn(message)); };
  // A partition moves only once its worker has handled the events that it has prefetched.
  await channel.prefetch(100);
  for (let number = 0; number < N_PARTITIONS; number += 1) {
    await channel.consume(`${name}-${number}`, onMessage, { arguments: { 'x-stream-group': group, 'x-stream-offset': 'first' } });
  }
}

/** Starts two workers, of which one gets Ann's events and the other Bob's. */
async function main() {
  const url = process.env.AMQP_URL ?? 'amqp://localhost';
  const [first, second] = [await amqp.connect(url), await amqp.connect(url)];
  const channel = await first.createConfirmChannel();
  const name = 'partitions-demo';
  await declare(channel, name);
  const handled = [[], []];
  await work(await first.createChannel(), name, 'billing', (body) => handled[0].push(body));
  await work(await second.createChannel(), name, 'billing', (body) => handled[1].push(body));
  for (const number of [1, 2]) {
    for (const customer of ['ann', 'bob']) await publish(channel, name, customer, `${customer} ${number}`);
  }
  while (handled.flat().length < 4) await sleep(100);
  handled.forEach((events, index) => console.log(`worker ${index + 1}: ${events.join(', ')}`));
  for (let number = 0; number < N_PARTITIONS; number += 1) await channel.deleteQueue(`${name}-${number}`);
  await channel.deleteExchange(name);
  await Promise.all([first.close(), second.close()]);
}

module.exports = { declare, publish, work };

if (require.main === module) main();
