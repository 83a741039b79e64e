'use strict';
// Finding a stuck consumer from the overview, releasing its messages, and pausing its queue.
const { after, test } = require('node:test');
const assert = require('node:assert');
const { closeBrowser, picture, unfold } = require('./browser.js');
const { api, button, inVhost, status } = require('./fixtures.js');

after(closeBrowser);

test('a consumer that never acks is found from the overview, and released', () => inVhost('stuck', async ({ page, channel, open }) => {
  await channel.assertQueue('jobs');
  for (let n = 0; n < 3; n += 1) channel.sendToQueue('jobs', Buffer.from(`<b>job ${n}</b>`), { messageId: `id-${n}` });
  await channel.consume('jobs', () => {}, { consumerTag: 'hung' });
  await open('?vhost=stuck');
  const row = page.getByRole('row').filter({ hasText: "Consumer 'hung' (connection 'client of stuck'" });
  await row.waitFor();
  await picture(page, 'stuck-overview');
  await row.getByRole('link', { name: 'jobs' }).click();
  await (await unfold(page, 'Unacknowledged messages')).getByText('<b>job 2</b>').waitFor();
  assert.strictEqual(await page.getByRole('heading', { level: 2 }).first().innerText(), 'Progress of consumers');
  await picture(page, 'stuck-queue');
  await button(page, 'Release').click();
  await status(page, 'Released 3 messages.');

  await button(page, 'Pause').click();
  await page.getByText("Deliveries were paused by 'guest'").waitFor();
  assert.strictEqual(await channel.get('jobs'), false);
  await picture(page, 'stuck-paused');
  await button(page, 'Resume').click();
  await status(page, 'Queue resumed.');
  assert.strictEqual((await api('GET', 'queues/stuck/jobs')).state, 'running');
}));
