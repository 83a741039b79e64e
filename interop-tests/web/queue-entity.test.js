'use strict';
// The page of a queue that is a Service Bus entity.
const { after, test } = require('node:test');
const assert = require('node:assert');
const { closeBrowser, picture } = require('./browser.js');
const { inVhost } = require('./fixtures.js');

after(closeBrowser);

test('a subscription shows its own terms, its rules and its dead letters', () => inVhost('entity', async ({ page, channel, open }) => {
  const name = 'orders/Subscriptions/audit';
  const entity = { 'x-queue-type': 'quorum', 'x-service-bus': true, 'x-visibility-timeout': 90000 };
  await channel.assertExchange('orders', 'x-service-bus-topic');
  await channel.assertQueue(`${name}/$DeadLetterQueue`, { arguments: entity });
  await channel.assertQueue(name, { arguments: { ...entity, 'x-delivery-limit': 9 } });
  await channel.bindQueue(name, 'orders', 'large', { 'x-sql-filter': 'amount > 5' });
  channel.sendToQueue(`${name}/$DeadLetterQueue`, Buffer.from('order 1'));
  await channel.waitForConfirms();
  await open(`queues/entity/${encodeURIComponent(name)}`);
  const fact = (term) => page.locator(`dt:text-is("${term}") + dd`).innerText();
  for (const [term, value] of [
    ['MaxDeliveryCount', '10'], ['LockDuration', '90 s'], ['Rules', 'large: amount > 5'],
    ['Dead-lettered messages', '1'], ['Scheduled messages', '0'], ['Deferred messages', '0'],
  ]) assert.strictEqual(await fact(term), value, term);
  assert.strictEqual(await page.locator('dt:text-is("Delivery limit")').count(), 0);
  await picture(page, 'entity');
}));
