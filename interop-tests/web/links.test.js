'use strict';
// The page of shovels and federation, with links between virtual hosts of the broker under test.
const { after, test } = require('node:test');
const assert = require('node:assert');
const { closeBrowser, picture, unfold } = require('./browser.js');
const { answering, api, button, inVhost, status } = require('./fixtures.js');

after(closeBrowser);

/** The broker under test, with a login that it refuses. */
function refusedUri(vhost) {
  const url = new URL(process.env.AMQP_URL);
  return Object.assign(url, { username: 'nobody', password: 's3cret', pathname: `/${vhost}` }).href;
}

test('a shovel is added, counts its messages, restarts and is deleted', () => inVhost('shovel', async ({ page, channel, open }) => {
  const name = '<b>a/b</b>';
  await channel.assertQueue('from');
  for (let n = 0; n < 12; n += 1) channel.sendToQueue('from', Buffer.from('m'));
  await channel.waitForConfirms();
  await open('shovels?vhost=shovel');
  const form = await unfold(page, 'Add a shovel');
  await form.getByLabel('Name', { exact: true }).fill(name);
  await form.getByLabel('Source name').fill('from');
  await form.getByLabel('Destination name').fill('to');
  await button(form, '+ Prefetch count').click();
  await form.getByLabel('Prefetch count').fill('5');
  await button(form, 'Add shovel').click();
  await status(page, `Saved shovel “${name}”`);
  assert.deepStrictEqual((await api('GET', `parameters/shovel/shovel/${encodeURIComponent(name)}`)).value,
    { 'src-uri': 'amqp:///shovel', 'src-queue': 'from', 'dest-uri': 'amqp:///shovel', 'dest-queue': 'to', 'src-prefetch-count': 5 });
  assert.match(await answering(button(form, 'Add shovel'), 'dismiss'), /Replace the existing shovel/);

  const row = page.getByRole('row', { name });
  await row.getByText('running').waitFor();
  await row.getByRole('cell', { name: '12', exact: true }).waitFor();
  await button(row, 'Restart').click();
  await status(page, 'Restarting');
  assert.match(await answering(button(row, 'Delete'), 'accept'), /Delete shovel “<b>a\/b<\/b>” in virtual host “shovel”/);
  await page.getByText('No shovels.').waitFor();
}));

test('a policy federates a queue, whose page shows the failing link without its password', () => inVhost('federated', async ({ page, channel, open }) => {
  await channel.assertQueue('q+1');
  await channel.assertQueue('Q+1');
  await open('links?vhost=federated');
  const form = await unfold(page, 'Add an upstream');
  await form.getByLabel('Name', { exact: true }).fill('old');
  await form.getByLabel('URI').fill(refusedUri('federated'));
  await button(form, 'Add upstream').click();
  await page.getByText('nobody:***@').waitFor();
  assert.strictEqual(await form.getByLabel('URI').inputValue(), '');

  await open('policies?vhost=federated');
  const policy = await unfold(page, 'Set a policy');
  await policy.getByLabel('Name').fill('federate');
  await button(policy, '+ Federation upstream').click();
  await policy.getByLabel('Federation upstream', { exact: true }).fill('old');
  await button(policy, 'Set policy').click();
  await status(page, 'Saved policy');

  for (const [address, nLinks] of [['queues/federated/q%2B1', 1], ['links?vhost=federated', 2]]) {
    await open(address);
    const rows = page.locator('section', { hasText: 'Federation links' }).locator('tbody tr', { hasText: 'ACCESS_REFUSED' });
    await rows.nth(nLinks - 1).waitFor();
    assert.ok(await rows.count() <= nLinks);
    assert.doesNotMatch(await page.content(), /s3cret/);
  }
  await picture(page, 'links-failing');
}));

test('a stopped shovel is started by setting its parameter again', () => inVhost('stopped', async ({ page, open }) => {
  const value = { 'src-uri': 'amqp:///stopped', 'src-queue': 'a', 'dest-uri': 'amqp:///stopped', 'dest-queue': 'b' };
  await api('PUT', 'parameters/shovel/stopped/old', { value });
  // Only an upgrade leaves a shovel without an owner, so the status is rewritten.
  await page.route('**/api/shovels/stopped?*', async (route) => {
    const json = await (await route.fetch()).json();
    Object.assign(json.items[0], { leveret_state: 'stopped', reason: 'run `leveret ctl start_shovel old`' });
    await route.fulfill({ json });
  });
  await open('links?vhost=stopped');
  const put = page.waitForRequest((request) => request.method() === 'PUT');
  assert.match(await answering(button(page, 'Start'), 'accept'), /with your permissions/);
  assert.deepStrictEqual((await put).postDataJSON(), { value });
  await status(page, 'Started shovel “old”');
  await page.unrouteAll({ behavior: 'ignoreErrors' });
}));
