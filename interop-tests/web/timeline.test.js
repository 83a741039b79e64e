'use strict';
// The way from the overview to a past event and its author.
const { after, test } = require('node:test');
const assert = require('node:assert');
const { closeBrowser, picture } = require('./browser.js');
const { api, inVhost } = require('./fixtures.js');

after(closeBrowser);

test('the overview leads to a purge with its author, and filters survive a reload', () => inVhost('past', async ({ page, channel, open }) => {
  const name = '<img src=x> orders';
  await channel.assertQueue(name);
  await channel.purgeQueue(name);
  await open('?vhost=past');
  await page.getByRole('row', { name: 'queue.purged' }).getByRole('link').first().click();
  await page.getByRole('heading', { level: 1, name: 'Timeline' }).waitFor();
  await page.getByLabel('Kind of event').selectOption('Deletions and purges');
  await page.getByRole('row', { name: 'vhost.created' }).waitFor({ state: 'detached' });
  await page.reload();
  assert.match(await page.getByRole('row', { name: 'queue.purged' }).innerText(), /<img src=x> orders removed 0 messages\s+guest/);
  assert.strictEqual(await page.getByRole('row', { name: 'vhost.created' }).count(), 0);
}));

test('the drops of a deleted queue lead to the author of the deletion', () => inVhost('gone', async ({ page, channel, open }) => {
  await channel.assertQueue('invoices');
  channel.sendToQueue('invoices', Buffer.from('lost'));
  await channel.waitForConfirms();
  await channel.deleteQueue('invoices');
  await open('?vhost=gone');
  await page.getByRole('row', { name: /^invoices queue .*queue_deleted/ }).getByRole('link', { name: 'Look in the timeline' }).click();
  await page.getByRole('heading', { level: 1, name: 'Timeline' }).waitFor();
  await page.getByRole('row', { name: 'queue.deleted invoices guest' }).waitFor();
  assert.strictEqual(await page.locator('.events tbody tr').count(), 1);
}));

test('a stored peak precedes the live samples of its minute only if they do not show it', () => inVhost('overlap', async ({ page, channel, open }) => {
  await channel.assertQueue('q');
  const minute = (Math.floor(Date.now() / 60_000) - 1) * 60_000;
  const samples = [0, 500, 1000].map((sample, n) => ({ sample, timestamp: minute + 30_000 + n * 5000 }));
  const queue = await api('GET', 'queues/overlap/q');
  let peak = 1000;
  await page.route('**/api/queues/overlap/q?*', (route) => route.fulfill({ json: { ...queue, messages_ready_details: { samples } } }));
  await page.route(/api\/leveret\/history/, (route) => route.fulfill({
    json: { since: minute - 600_000, until: minute + 40_000, step: 60, points: [{ timestamp: minute, messages_ready: peak }], busiest: [] },
  }));
  const drawn = (steps) => page.waitForFunction((wanted) => document.querySelector('.chart path.c1')?.getAttribute('d').match(/[ML]/g).join('') === wanted, steps);
  await open('queues/overlap/q');
  await page.getByRole('heading', { level: 1, name: 'q in virtual host' }).waitFor();
  await drawn('MLL');
  peak = 190_000;
  await drawn('MLLLL');
}));

test('a chart of a week has gaps, shades missing nodes, and opens the timeline at a click', () => inVhost('week', async ({ page, open }) => {
  await page.route(/api\/leveret\/history/, (route) => {
    const [until, hour] = [Date.now(), 3_600_000];
    const point = (ago, ready, partial = false) => ({ timestamp: (Math.floor(until / hour) - ago) * hour, messages_ready: ready, partial });
    const points = [point(50, 190_000), point(49, 10), point(20, 5, true)];
    return route.fulfill({ json: { since: until - 168 * hour, until, step: 3600, points, busiest: [] } });
  });
  await open('?vhost=week');
  await page.getByLabel('Chart range').first().selectOption('Last week');
  const chart = page.locator('.chart').first();
  await chart.locator('rect.incomplete').waitFor();
  assert.strictEqual((await chart.locator('path.c1').getAttribute('d')).match(/[ML]/g).join(''), 'MLLLML');
  assert.match(await chart.locator('.mark title').first().textContent(), /vhost.created week by guest/);
  await picture(page, 'week');
  await chart.locator('.zooms').click();
  await page.waitForURL(/#\/timeline\?since=\d+&until=\d+/);
}));
