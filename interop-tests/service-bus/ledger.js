'use strict';
// `ledger.js CONNECTION-STRING QUEUE` does what `python_ledger` in test_durability.py does. It prints a line when the
// broker may be killed, and the end of its input says that the broker has been.
const assert = require('node:assert/strict');
const { setTimeout: sleep } = require('node:timers/promises');
const { ServiceBusClient } = require('@azure/service-bus');
const { publish } = require('../../docs/patterns/service-bus/publish-subscribe');
const { TIMEOUT_MS, after, bodies, take, withBodies } = require('./clients');

const [connectionString, name] = process.argv.slice(2);
const sessions = `${name}.sessions`;

async function withClient(body, timeoutInMs = TIMEOUT_MS) {
  const client = new ServiceBusClient(connectionString, { retryOptions: { maxRetries: 0, timeoutInMs } });
  try {
    return await body(client);
  } finally {
    await client.close();
  }
}

async function prepare(client) {
  const [sender, receiver] = [client.createSender(name), client.createReceiver(name)];
  await sender.sendMessages(withBodies('deferred', 'dead').map((it) => ({ ...it, messageId: it.body })));
  const [deferred, dead] = await take(receiver, 2);
  await receiver.deferMessage(deferred);
  await receiver.deadLetterMessage(dead, { deadLetterReason: 'Kept', deadLetterErrorDescription: '' });
  await take(client.createReceiver(name, { subQueueType: 'deadLetter' }), 1);
  await client.createSender(sessions).sendMessages({ body: 'step', sessionId: 'cart' });
  await (await client.acceptSession(sessions, 'cart')).setSessionState('half full');
  const [tomorrow] = await sender.scheduleMessages({ body: 'tomorrow', messageId: 'tomorrow' }, after(86400));
  await sender.scheduleMessages({ body: 'soon', messageId: 'soon' }, after(4));
  return { deferred: deferred.sequenceNumber, tomorrow };
}

/** Sends until ten messages after the kill, with the retries of the manual's example. */
async function sendThroughKill(client) {
  const [sender, sent] = [client.createSender(name), []];
  let nLeft = Infinity;
  process.stdin.on('end', () => { nLeft = 10; }).resume();
  while (nLeft-- > 0) {
    const order = { id: sent.length };
    await publish(sender, order);
    if (sent.push(order) === 10) console.log('sending');
    await sleep(20);
  }
  return sent;
}

async function check(client, numbers, sent) {
  const receiver = client.createReceiver(name, { receiveMode: 'receiveAndDelete' });
  assert.deepEqual(bodies(await take(receiver, sent.length + 1)).filter((body) => body !== 'soon'), sent);
  assert.deepEqual(bodies(await receiver.receiveDeferredMessages(numbers.deferred)), ['deferred']);
  const left = await client.createReceiver(name).peekMessages(5);
  assert.deepEqual(left.map((it) => [it.state, `${it.sequenceNumber}`]), [['scheduled', `${numbers.tomorrow}`]]);
  const [dead] = await take(client.createReceiver(name, { subQueueType: 'deadLetter' }), 1);
  assert.equal(dead.deadLetterReason, 'Kept');
  const cart = await client.acceptSession(sessions, 'cart');
  assert.deepEqual([await cart.getSessionState(), bodies(await take(cart, 1))], ['half full', ['step']]);
}

async function main() {
  const numbers = await withClient(prepare);
  // A send whose connection is lost is repeated only after its timeout.
  const sent = await withClient(sendThroughKill, 3000);
  await withClient((client) => check(client, numbers, sent));
}

main();
