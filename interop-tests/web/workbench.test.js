'use strict';
// The workbench: finding messages in a queue and acting on exactly those.
const { after, test } = require('node:test');
const assert = require('node:assert');
const fs = require('node:fs/promises');
const { setTimeout: sleep } = require('node:timers/promises');
const { closeBrowser, go, picture } = require('./browser.js');
const { answering, button, inVhost, status } = require('./fixtures.js');

after(closeBrowser);

const count = async (channel, queue) => (await channel.checkQueue(queue)).messageCount;
const rows = (page) => page.locator('.result:not(.heads)');
const listedIds = (page) => rows(page).locator('summary .link').allTextContents();

async function untilCount(channel, queue, wanted) {
  const deadline = Date.now() + 180_000;
  while (await count(channel, queue) !== wanted) {
    assert.ok(Date.now() < deadline, `${queue} did not reach ${wanted} messages`);
    await sleep(100);
  }
}

/** Declares a queue with the messages m0, m1 and so on, of which every tenth has the header `tenant: acme`. */
async function fill(channel, queue, total, options) {
  await channel.assertQueue(queue, options);
  for (let n = 0; n < total; n += 1) channel.sendToQueue(queue, Buffer.from(`body ${n}`), { messageId: `m${n}`, headers: { tenant: n % 10 ? 'other' : 'acme' } });
  await channel.waitForConfirms();
}

async function takeAll(channel, queue) {
  const messages = [];
  for (let message; (message = await channel.get(queue, { noAck: true }));) messages.push(message);
  return messages;
}

test('three messages are found among 100,000 dead letters, explained, fixed and replayed', () => inVhost('incident', async ({ page, channel }) => {
  const toDead = { deadLetterExchange: '', deadLetterRoutingKey: 'dead' };
  await channel.assertQueue('dead');
  await channel.assertQueue('orders', toDead);
  await channel.assertQueue('quotes', { ...toDead, messageTtl: 0 });
  const order = (n, customer, zip) => `{"order":${n},"trace":9007199254740993,"customer":{"id":${customer}},"zip":"${zip}"}`;
  const wanted = [17, 50_000, 99_990];
  for (let n = 0, nRejected = 0; n < 100_000; n += 1) {
    if (!wanted.includes(n)) {
      if (!channel.sendToQueue('quotes', Buffer.from(order(n, n % 1000, '10115')))) await channel.waitForConfirms();
      continue;
    }
    await untilCount(channel, 'dead', n);
    const headers = { attempt: { '!': 'short', value: nRejected += 1 }, 'x-dead-letter-reason': 'InvalidAddress', 'x-dead-letter-description': `Order ${n} has no valid zip code` };
    channel.sendToQueue('orders', Buffer.from(order(n, 4711, n === 50_000 ? '1O115' : '10115')), { messageId: `order-${n}`, headers });
    await channel.waitForConfirms();
    channel.reject(await channel.get('orders'), false);
    await untilCount(channel, 'dead', n + 1);
  }
  await untilCount(channel, 'dead', 100_000);

  await go(page, 'Queues');
  await page.getByRole('link', { name: 'dead', exact: true }).click();
  await page.getByRole('link', { name: 'Browse messages' }).click();
  await page.getByRole('row', { name: 'quotes expired 99,997' }).waitFor();
  await page.getByRole('row', { name: /orders rejected.* 3 / }).waitFor();
  await button(page, '+ JSON field').click();
  await page.getByLabel('JSON field').fill('customer.id');
  await page.getByLabel('Equals').fill('4711');
  await button(page, 'Search').click();
  await status(page, '3 messages; end of the queue');
  assert.deepStrictEqual(await listedIds(page), wanted.map((n) => `order-${n}`));

  const broken = rows(page).nth(1);
  await broken.getByText('order-50000').click();
  await broken.getByRole('listitem').getByText('Rejected by a consumer').waitFor();
  await broken.getByText('Order 50000 has no valid zip code', { exact: true }).waitFor();
  await picture(page, 'workbench');
  await button(broken, 'Edit and replay').click();
  const payload = broken.getByLabel('Payload');
  await payload.fill((await payload.inputValue()).replace('1O115', '10117'));
  assert.match(await answering(button(broken, 'Replay'), 'accept'), /to queue “orders” in virtual host “incident”/);
  await status(page, '2 messages; end of the queue');

  await button(page, 'Redrive').click();
  await status(page, 'Redrive 2 messages from queue “dead” in virtual host “incident”');
  assert.strictEqual(await count(channel, 'orders'), 1, 'counting moves nothing');
  await button(page, 'Redrive 2 messages').click();
  await status(page, 'Redrive finished.');
  await status(page, '0 messages; end of the queue');

  const replayed = await takeAll(channel, 'orders');
  assert.deepStrictEqual(replayed.map(({ content }) => `${content}`), [order(50_000, 4711, '10117'), order(17, 4711, '10115'), order(99_990, 4711, '10115')]);
  assert.deepStrictEqual(replayed.map(({ properties }) => properties.headers.attempt), [2, 1, 3]);
  assert.strictEqual(await count(channel, 'dead'), 99_997);
  const head = await channel.get('dead');
  assert.deepStrictEqual([`${head.content}`, head.fields.redelivered], [order(0, 0, '10115'), false]);
}));

test('pages, a start position and a filter that survives Back', () => inVhost('browse', async ({ page, channel, open }) => {
  await fill(channel, 'q', 60);
  await open('queues/browse/q/messages');
  const expect = async (outcome, first) => {
    await status(page, outcome);
    assert.strictEqual((await listedIds(page))[0], first);
  };
  await expect('Page 1: 25 messages', 'm0');
  await button(page, 'Next').click();
  await expect('Page 2: 25 messages', 'm25');
  await button(page, 'Next').click();
  await expect('Page 3: 10 messages; end of the queue', 'm50');
  await button(page, 'Previous').click();
  await expect('Page 2: 25 messages', 'm25');
  await button(page, '+ Header').click();
  await page.getByLabel('Header').fill('tenant');
  await page.getByLabel('Equals').fill('acme');
  await page.getByLabel('Start at position').fill('21');
  await button(page, 'Search').click();
  await expect('Page 1: 4 messages', 'm20');
  await button(page, 'Clear').click();
  await expect('Page 1: 25 messages', 'm0');
  await page.goBack();
  await expect('Page 1: 4 messages', 'm20');
  assert.strictEqual(await page.getByLabel('Equals').inputValue(), 'acme');
}));

test('a delete touches only the counted matches of the submitted filter', () => inVhost('counted', async ({ page, channel, open }) => {
  await fill(channel, 'q', 30);
  await open('queues/counted/q/messages?headers=tenant%3Dacme');
  await status(page, '3 messages');
  await page.getByLabel('Equals').fill('other');
  await button(page, 'Delete').click();
  await status(page, 'Delete 3 messages from queue “q” in virtual host “counted”?');
  channel.sendToQueue('q', Buffer.from('late'), { messageId: 'late', headers: { tenant: 'acme' } });
  await channel.waitForConfirms();
  await button(page, 'Delete 3 messages').click();
  await status(page, 'Page 1: 1 message;');
  assert.deepStrictEqual(await listedIds(page), ['late']);
  assert.strictEqual(await count(channel, 'q'), 28);
}));

test('a selection across pages is exported and moved', () => inVhost('selection', async ({ page, channel, open }) => {
  await fill(channel, 'q', 30);
  await channel.assertQueue('target');
  await open('queues/selection/q/messages');
  await page.getByLabel('Select m3', { exact: true }).check();
  await button(page, 'Next').click();
  await page.getByLabel('Select m27').check();
  const [download] = await Promise.all([page.waitForEvent('download'), button(page, 'Export').click()]);
  const lines = (await fs.readFile(await download.path(), 'utf8')).trim().split('\n');
  assert.deepStrictEqual(lines.map((line) => JSON.parse(line).payload), ['body 3', 'body 27']);
  await page.getByLabel('Target queue').fill('target');
  await button(page, 'Move').click();
  await button(page, 'Move 2 messages').click();
  await status(page, 'Move finished.');
  assert.deepStrictEqual((await takeAll(channel, 'target')).map(({ content }) => `${content}`), ['body 3', 'body 27']);
  assert.strictEqual(await count(channel, 'q'), 28);
}));

test('a long move shows its progress after a reload, and can be cancelled', () => inVhost('cancel', async ({ page, channel, open }) => {
  await fill(channel, 'q', 1000);
  await channel.assertQueue('target');
  await open('queues/cancel/q/messages');
  await page.getByLabel('Target queue').fill('target');
  await page.getByLabel('Maximum messages per second').fill('1');
  await button(page, 'Move').click();
  await button(page, 'Move 1,000 messages').click();
  await status(page, 'Move in progress.');
  await page.reload();
  await page.locator('.job').getByText(/of 1,000 scanned, [1-9]\d* done/).waitFor();
  await button(page, 'Cancel').click();
  await status(page, 'Move cancelled.');
  const [left, moved] = [await count(channel, 'q'), await count(channel, 'target')];
  assert.ok(left > 0 && moved > 0 && left + moved === 1000, `${left} left, ${moved} moved`);
}));

test('a scan continues over empty parts, and can be stopped', () => inVhost('scan', async ({ page, channel, open }) => {
  await fill(channel, 'q', 1);
  await page.route('**/browse?*', async (route) => {
    const part = Number(new URL(route.request().url()).searchParams.get('from'));
    if (part < 3) await route.fulfill({ json: { messages: [], next: `${part + 1}`, until: 'end', scanned: 100, ready: 1000 } });
  });
  await open('queues/scan/q/messages?body=rare');
  await page.getByText('300 of 1,000 scanned').waitFor();
  await button(page, 'Stop').click();
  await status(page, '0 messages; the scan was stopped');
  assert.ok(await button(page, 'Next').isEnabled());
}));

test('a replay changes only what was edited, and keeps line endings', () => inVhost('edit', async ({ page, channel, open }) => {
  await channel.assertQueue('q');
  await channel.assertQueue('target');
  const tail = 'x'.repeat(5000);
  const bytes = Buffer.from([0xff, 0]);
  channel.sendToQueue('q', Buffer.from(`one\r\ntwo\r\n${tail}`), { messageId: 'm', priority: 3, headers: { bytes, drop: true } });
  await channel.waitForConfirms();
  await open('queues/edit/q/messages');
  const row = rows(page);
  await row.locator('summary').click();
  await button(row, 'Edit and replay').click();
  const replace = async (label, from, to) => row.getByLabel(label).fill((await row.getByLabel(label).inputValue()).replace(from, to));
  await replace('Payload', 'two', 'three');
  await replace('Headers', '"drop":true', '"added":1');
  await row.getByLabel('Target queue').fill('missing');
  await button(row, 'Replay').click();
  await row.getByRole('status').getByText(/not found|missing/).waitFor();
  await row.getByLabel('Target queue').fill('target');
  await row.getByLabel('Keep the original').check();
  await button(row, 'Replay').click();
  await status(page, 'Message replayed to “target”.');
  const [{ content, properties }] = await takeAll(channel, 'target');
  assert.strictEqual(`${content}`, `one\r\nthree\r\n${tail}`);
  assert.deepStrictEqual([properties.priority, properties.headers.bytes, properties.headers.added, properties.headers.drop], [3, bytes, 1, undefined]);
  assert.strictEqual(await count(channel, 'q'), 1);
}));

test('a stream is browsed on a small screen, and offers no action that removes messages', () => inVhost('stream', async ({ page, channel, open }) => {
  await fill(channel, 's', 3, { arguments: { 'x-queue-type': 'stream' } });
  await open('queues/stream/s/messages');
  await rows(page).getByText('m1').click();
  await page.locator('.payload').getByText('body 1').waitFor();
  assert.strictEqual(await page.getByRole('button', { name: /Redrive|Move|Delete|replay/ }).count(), 0);
  assert.strictEqual(await page.locator('html, .flush').evaluateAll((all) => all.filter((one) => one.scrollWidth > one.clientWidth).length), 0);
}, { viewport: { width: 400, height: 800 } }));
