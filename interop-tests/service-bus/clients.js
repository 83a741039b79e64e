'use strict';
// Helpers for the JavaScript SDK.
const assert = require('node:assert');

const TIMEOUT_MS = 60_000;

/** Receives exactly `n` messages. */
async function take(receiver, n) {
  const messages = [];
  while (messages.length < n) {
    const arrived = await receiver.receiveMessages(n - messages.length, { maxWaitTimeInMs: TIMEOUT_MS });
    assert.ok(arrived.length, `only [${bodies(messages)}] arrived`);
    messages.push(...arrived);
  }
  return messages;
}

const bodies = (messages) => messages.map((message) => message.body);
const withBodies = (...all) => all.map((body) => ({ body }));
const after = (seconds) => new Date(Date.now() + seconds * 1000);

module.exports = { TIMEOUT_MS, after, bodies, take, withBodies };
