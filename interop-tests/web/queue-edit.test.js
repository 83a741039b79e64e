'use strict';
// Changing a queue's type and arguments on its page, and ending its former arguments.
const { after, test } = require('node:test');
const assert = require('node:assert');
const { closeBrowser, picture, unfold } = require('./browser.js');
const { answering, api, button, inVhost, status } = require('./fixtures.js');

after(closeBrowser);

test('a queue becomes a quorum queue after a preview, and its former arguments are ended', () => inVhost('edit', async ({ page, channel, open }) => {
  const former = { arguments: { 'x-queue-mode': 'lazy', 'x-message-ttl': 600000 } };
  await channel.assertQueue('orders', former);
  for (let n = 0; n < 5; n += 1) channel.sendToQueue('orders', Buffer.from(`order ${n}`));
  await channel.waitForConfirms();
  await open('queues/edit/orders');
  const editor = await unfold(page, 'Edit');
  await editor.locator('[name=type]').selectOption('quorum');
  await editor.getByRole('button', { name: 'Remove x-message-ttl' }).click();
  await editor.getByRole('button', { name: /^\+ Dead.letter exchange/ }).click();
  await editor.locator('[data-key=x-dead-letter-exchange]').fill('<b>failed</b>');
  await button(page, 'Preview').click();
  await editor.getByText("The dead-letter exchange '<b>failed</b>' does not exist.").waitFor();
  await editor.getByText('a quorum queue lacks them: x-queue-mode').waitFor();
  assert.strictEqual((await api('GET', 'queues/edit/orders')).type, 'classic');
  await editor.getByRole('listitem').last().scrollIntoViewIfNeeded();
  await picture(page, 'edit-preview');

  await button(page, 'Apply').click();
  await status(page, 'Queue changed.');
  const changed = await api('GET', 'queues/edit/orders');
  assert.deepStrictEqual(changed.arguments, { 'x-dead-letter-exchange': '<b>failed</b>', 'x-queue-type': 'quorum' });
  assert.strictEqual((await channel.assertQueue('orders', former)).messageCount, 5);
  const client = page.getByText('client of edit: guest from');
  await client.scrollIntoViewIfNeeded();
  await picture(page, 'edit-former');
  await button(page, 'End').click();
  await client.waitFor({ state: 'detached' });
  // The rejection carries the same error.
  channel.on('error', () => {});
  await assert.rejects(channel.assertQueue('orders', former), /inequivalent arg/);
}));

test('a change that removes messages is made only after a confirmation', () => inVhost('edit-limit', async ({ page, channel, open }) => {
  await channel.assertQueue('orders');
  for (let n = 0; n < 5; n += 1) channel.sendToQueue('orders', Buffer.from(`order ${n}`));
  await channel.waitForConfirms();
  await open('queues/edit-limit/orders');
  const editor = await unfold(page, 'Edit');
  await editor.getByLabel('Arguments (JSON)').fill('{"x-max-length": 2}');
  assert.match(await answering(button(page, 'Apply'), 'dismiss'), /3 of 5 messages would be dropped at once/);
  assert.strictEqual((await channel.checkQueue('orders')).messageCount, 5);
  await editor.getByRole('table').scrollIntoViewIfNeeded();
  await picture(page, 'edit-removal');
  await answering(button(page, 'Apply'), 'accept');
  await status(page, 'Queue changed.');
  assert.strictEqual((await channel.checkQueue('orders')).messageCount, 2);
}));
