'use strict';
// Publishes with confirms and consumes with acks, with amqplib, and connects again to whichever broker lets it in.
//
//     program.js NAME QUEUE HOST:PORT...
//
// Says what happens, a line each, until it reads `publish no more`, and then `end`.
// With REJECT_EVERY=N in the environment it rejects the messages whose number is a multiple of N.
const amqp = require('amqplib');
const { once } = require('node:events');
const { createInterface } = require('node:readline');
const { setTimeout: pause } = require('node:timers/promises');

const [name, queue, ...brokers] = process.argv.slice(2);
const rejectEvery = Number(process.env.REJECT_EVERY ?? 0);
const wanted = { publishing: true, consuming: true };
let number = 0;

async function keep(what, work) {
  for (let turn = 0; wanted[what]; turn += 1) {
    const url = `amqp://guest:guest@${brokers[turn % brokers.length]}?heartbeat=5`;
    try {
      const connection = await amqp.connect(url, { timeout: 5_000 });
      connection.on('error', () => {});
      const lost = once(connection, 'close').then(() => { throw new Error('lost'); });
      await Promise.race([work(connection), lost]);
      lost.catch(() => {});
      await connection.close();
    } catch {
      await pause(100);
    }
  }
}

async function publish(connection) {
  const channel = await connection.createConfirmChannel();
  channel.on('error', () => {});
  while (wanted.publishing) {
    const message = `${name}-${number++}`;
    channel.sendToQueue(queue, Buffer.from(message), { persistent: true });
    await channel.waitForConfirms();
    console.log('confirmed', message);
  }
}

async function consume(connection) {
  const channel = await connection.createChannel();
  channel.on('error', () => {});
  let cancelled = false;
  await channel.prefetch(20);
  await channel.consume(queue, (message) => {
    if (message === null) {
      cancelled = true;
      return;
    }
    const body = message.content.toString();
    console.log(message.fields.redelivered ? 'again' : 'new', body);
    if (rejectEvery && Number(body.split('-').pop()) % rejectEvery === 0) channel.reject(message, false);
    else channel.ack(message);
  });
  while (wanted.consuming && !cancelled) await pause(50);
}

async function main() {
  const asked = createInterface({ input: process.stdin });
  const publisher = keep('publishing', publish);
  const consumer = keep('consuming', consume);
  await once(asked, 'line');
  wanted.publishing = false;
  await publisher;
  console.log('quiet');
  await once(asked, 'line');
  wanted.consuming = false;
  await consumer;
  asked.close();
}

main();
