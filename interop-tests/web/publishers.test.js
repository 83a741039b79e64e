'use strict';
// Top publishers, the live tail, failed links outside their page, and actions by permission.
const { after, test } = require('node:test');
const assert = require('node:assert');
const { closeBrowser, logIn, picture, unfold, withPage } = require('./browser.js');
const { api, button, inVhost } = require('./fixtures.js');

after(closeBrowser);

const TALL = { viewport: { width: 1280, height: 1300 } };

test('the overview leads to the publisher of a growing queue, and the tail shows its messages', () => inVhost('flood', async ({ page, channel, open }) => {
  await channel.assertQueue('reports');
  const timer = setInterval(() => channel.sendToQueue('reports', Buffer.from('<b>report</b>')), 200);
  try {
    await open('?vhost=flood');
    await page.getByRole('link', { name: 'reports' }).click();
    const tail = await unfold(page, 'Live tail');
    await button(tail, 'Start').click();
    await tail.getByText('<b>report</b>').first().waitFor();
    await button(tail, 'Stop').click();
    const publisher = page.getByRole('link', { name: 'client of flood' });
    await publisher.waitFor();
    await picture(page, 'publishers');
    await publisher.click();
    await page.getByRole('heading', { level: 1, name: 'client of flood' }).waitFor();
  } finally {
    clearInterval(timer);
  }
}, TALL));

test('a failed shovel shows on the overview and on its queue', () => inVhost('broken', async ({ page, channel, open }) => {
  await channel.assertQueue('from');
  const refused = Object.assign(new URL(process.env.AMQP_URL), { username: 'nobody', password: 's3cret', pathname: '/broken' }).href;
  await api('PUT', 'parameters/shovel/broken/out', { value: { 'src-uri': 'amqp:///broken', 'src-queue': 'from', 'dest-uri': refused, 'dest-queue': 'to' } });
  for (const [address, title] of [['?vhost=broken', 'Overview'], ['queues/broken/from', 'from']]) {
    await open(address);
    await page.getByRole('heading', { level: 1, name: title }).waitFor();
    await page.getByRole('link', { name: 'Shovel “out”' }).waitFor();
    await picture(page, `failed-link-${title}`);
  }
}));

test('a read-only user is offered no change, and the topology opens on a vhost with queues', () => inVhost('reader', async ({ channel }) => {
  await channel.assertQueue('jobs');
  await channel.assertExchange('events', 'fanout');
  await channel.bindQueue('jobs', 'events', '');
  await api('PUT', 'users/reader', { password: 'secret', tags: 'monitoring' });
  await api('PUT', 'permissions/reader/reader', { configure: '^$', write: '^$', read: '^(jobs|events)$' });
  await withPage(async (page) => {
    await logIn(page, 'reader', 'secret');
    await page.getByRole('navigation').waitFor();
    const pages = [['topology', 'Topology in virtual host reader'], ['queues/reader/jobs', 'Live tail'], ['queues', 'jobs'], ['exchanges/reader/events', 'Live tail'], ['exchanges', 'events']];
    for (const [address, text] of pages) {
      await page.goto(new URL(`#/${address}`, page.url()).href);
      await page.getByText(text).filter({ visible: true }).first().waitFor();
      const offered = page.locator('main').locator('button, summary').filter({ hasText: /Purge|Delete|Unbind|Add a|Publish a|Move/, visible: true });
      assert.deepStrictEqual(await offered.allTextContents(), [], address);
    }
  });
}));
