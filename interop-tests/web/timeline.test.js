'use strict';
// The way from the overview to a past event and its author.
const { after, test } = require('node:test');
const assert = require('node:assert');
const { closeBrowser, picture } = require('./browser.js');
const { inVhost } = require('./fixtures.js');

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
