'use strict';
// The page of a consumer group.
const { after, test } = require('node:test');
const assert = require('node:assert');
const { closeBrowser, picture } = require('./browser.js');
const { api, inVhost } = require('./fixtures.js');

after(closeBrowser);

test('a group is shown across its partitions, whatever its name', () => inVhost('groups', async ({ page, channel, open }) => {
  const name = '<b>bill/ing (50%';
  const reset = (stream, group) => api('PUT', `leveret/streams/groups/${stream}/offsets/${encodeURIComponent(group)}`, { offset: 1 });
  await api('PUT', 'stream/super-streams/groups/orders', { partitions: 3 });
  for (const key of '001112222') channel.publish('orders', key, Buffer.from('m'));
  await channel.waitForConfirms();
  for (const key of '012') await reset(`orders-${key}`, name);
  await reset('orders-0', `${name} too`);
  await channel.prefetch(1);
  await channel.consume('orders-1', () => {}, { arguments: { 'x-stream-group': name } });

  await open('queues/groups/orders-0');
  await page.getByRole('link', { name, exact: true }).click();
  await page.getByRole('heading', { level: 1, name: `${name} in virtual host groups` }).waitFor();
  await page.getByRole('row', { name: 'orders-1' }).getByRole('link', { name: 'client of groups' }).waitFor();
  const column = (number) => page.locator(`tbody td:nth-child(${number})`).allTextContents();
  assert.deepStrictEqual(await column(1), ['orders-0', 'orders-1', 'orders-2']);
  assert.deepStrictEqual(await column(4), ['1', '2', '3']);
  assert.match(await page.locator('.stats').textContent(), /Streams\s*3\s*Without members\s*2\s*Lag \(messages\)\s*6/);
  await picture(page, 'stream-group');

  await open('stream-groups/groups/absent');
  await page.getByText('No stream has a group of this name.').waitFor();
}));
