'use strict';
// A named consumer: the stream stores how far it has acknowledged, so its next run continues there.
const amqp = require('amqplib');
const { setTimeout: sleep } = require('node:timers/promises');

/** Declares a stream that keeps its events for a week. */
async function declare(channel, stream) {
  await channel.assertQueue(stream, { durable: true, arguments: { 'x-queue-type': 'stream', 'x-max-age': '7D' } });
}

/** Appends an event, on a confirm channel. */
async function publish(channel, stream, body) {
  channel.sendToQueue(stream, Buffer.from(body));
  await channel.waitForConfirms();
}

/** Calls `handle(body)` for each event that `name` has not acknowledged. An exception closes the channel. */
async function work(channel, stream, name, handle) {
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
  await channel.prefetch(100);
  // `x-stream-offset` applies only until the name has a stored offset.
  await channel.consume(stream, onMessage, { arguments: { 'x-stream-group': name, 'x-stream-offset': 'first' } });
}

/** Runs the consumer twice. The second run gets only the event that is new. */
async function main() {
  const connection = await amqp.connect(process.env.AMQP_URL ?? 'amqp://localhost');
  const channel = await connection.createConfirmChannel();
  const stream = 'named-demo';
  await declare(channel, stream);
  for (const [run, events] of [['first', ['created', 'paid']], ['second', ['shipped']]]) {
    for (const event of events) await publish(channel, stream, event);
    const handled = [];
    const consumer = await connection.createChannel();
    await work(consumer, stream, 'billing', (body) => handled.push(body));
    do await sleep(100); while (handled.length < events.length);
    await consumer.close();
    console.log(`${run} run: ${handled.join(', ')}`);
  }
  await channel.deleteQueue(stream);
  await connection.close();
}

module.exports = { declare, publish, work };

if (require.main === module) main();
