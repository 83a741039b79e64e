'use strict';
// Forms change only what they show, ask before they destroy, and report what happened.
const { after, test } = require('node:test');
const assert = require('node:assert');
const fs = require('node:fs/promises');
const { closeBrowser, unfold } = require('./browser.js');
const { answering, api, button, inVhost, status } = require('./fixtures.js');

after(closeBrowser);

test('getting messages asks before it removes them, and then shows them whole', () => inVhost('get', async ({ page, channel, open }) => {
  const payload = `a${'é'.repeat(40_000)}`;
  await channel.assertQueue('q');
  channel.sendToQueue('q', Buffer.from(payload));
  await channel.waitForConfirms();
  await open('queues/get/q');
  const form = await unfold(page, 'Get messages');
  await button(form, 'Show messages').click();
  await form.getByText('truncated to 50,000 bytes').waitFor();
  assert.strictEqual(await form.locator('.payload').textContent(), payload.slice(0, 25_000));
  await form.getByLabel('Ack mode').selectOption('ack_requeue_false');
  assert.match(await answering(button(form, 'Show messages'), 'dismiss'), /Remove up to 5 messages from queue “q” in virtual host “get”/);
  assert.match(await answering(button(page, 'Purge'), 'dismiss'), /1 ready message from queue “q” in virtual host “get”/);
  assert.match(await answering(button(page, 'Delete'), 'dismiss'), /queue “q” in virtual host “get”\? It has 1 message and 0 consumers/);
  await answering(button(form, 'Show messages'), 'accept');
  await form.getByText('Removed 1 message').waitFor();
  assert.strictEqual(await form.locator('.payload').textContent(), payload);
}));

test('a new password keeps the tags, and tags can still be removed', () => inVhost('anna', async ({ page, open }) => {
  await open('users');
  const form = await unfold(page, 'Add or update a user');
  await api('PUT', 'users/anna', { password: 'old', tags: 'administrator' });
  await form.getByLabel('Name').fill('anna');
  await form.getByLabel('Password').fill('new');
  await button(form, 'Set user').click();
  await status(page, 'User “anna” updated.');
  assert.deepStrictEqual((await api('GET', 'whoami', undefined, 'anna:new')).tags, ['administrator']);

  await page.getByRole('link', { name: 'anna' }).first().click();
  await page.locator('dd').getByText('administrator').waitFor();
  const own = await unfold(page, 'Update this user');
  assert.strictEqual(await own.getByLabel('Tags').inputValue(), 'administrator');
  await own.getByLabel('Tags').fill('');
  await button(own, 'Update user').click();
  await page.locator('dt:text-is("Tags") + dd:text-is("none")').waitFor();
  await api('POST', 'leveret/authenticate', { name: 'anna', password: 'new' });
}));

test('a new name does not inherit the tags of a user whose name it starts with', () => inVhost('prefix', async ({ page, open }) => {
  await open('users');
  await page.getByRole('link', { name: 'guest' }).first().waitFor();
  const form = await unfold(page, 'Add or update a user');
  await form.getByLabel('Name').pressSequentially('guest');
  assert.strictEqual(await form.getByLabel('Tags').inputValue(), 'administrator');
  await form.getByLabel('Name').pressSequentially('2');
  assert.strictEqual(await form.getByLabel('Tags').inputValue(), '');
}));

test('adding an existing virtual host keeps its settings, and a new queue has its default type', () => inVhost('safe', async ({ page, open }) => {
  await api('PUT', 'vhosts/safe', { description: 'old', tags: 'eu', default_queue_type: 'quorum' });
  await open('vhosts');
  const form = await unfold(page, 'Add a virtual host');
  await page.getByRole('link', { name: 'safe' }).waitFor();
  await form.getByLabel('Name').fill('safe');
  await form.getByLabel('Description').fill('new');
  await button(form, 'Add virtual host').click();
  await status(page, 'Virtual host “safe” updated.');
  assert.deepStrictEqual(await api('GET', 'vhosts/safe?columns=description,tags,default_queue_type'), { description: 'new', tags: ['eu'], default_queue_type: 'quorum' });

  await open('queues?vhost=safe');
  const add = await unfold(page, 'Add a queue');
  await add.getByLabel('Name').fill('q');
  await button(add, '+ Delivery limit').click();
  await add.getByLabel('Delivery limit').fill('3');
  await button(add, '+ Visibility timeout').click();
  await add.getByLabel('Visibility timeout').fill('30000');
  await button(add, '+ Message group header').click();
  await add.getByLabel('Message group header').fill('7');
  await button(add, 'Add queue').click();
  await status(page, 'Added quorum queue “q” in virtual host “safe”.');
  assert.deepStrictEqual((await api('GET', 'queues/safe/q')).arguments,
    { 'x-queue-type': 'quorum', 'x-delivery-limit': 3, 'x-visibility-timeout': 30_000, 'x-message-group-header': '7' });
  await button(add, 'Add queue').click();
  await status(page, 'already exists');
}));

test('editing a policy keeps its other keys, and asks before it overwrites a newer change', () => inVhost('policy', async ({ page, open }) => {
  const policy = { pattern: '^a', 'apply-to': 'classic_queues', priority: 4, definition: { 'queue-mode': 'lazy', 'max-length': 5 } };
  await api('PUT', 'policies/policy/p', policy);
  await open('policies/policy/p');
  const form = page.locator('details');
  await button(page, 'Edit').click();
  await form.getByLabel('Max length', { exact: true }).fill('6');
  await api('PUT', 'policies/policy/p', { ...policy, priority: 9 });
  await button(form, 'Set policy').click();
  await page.getByRole('cell', { name: 'max-length: 6' }).waitFor();
  const saved = { ...policy, vhost: 'policy', name: 'p', priority: 9, definition: { 'queue-mode': 'lazy', 'max-length': 6 } };
  assert.deepStrictEqual(await api('GET', 'policies/policy/p'), saved);

  await button(page, 'Edit').click();
  await form.getByLabel('Pattern').fill('^mine');
  await api('PUT', 'policies/policy/p', { ...saved, pattern: '^theirs' });
  assert.match(await answering(button(form, 'Set policy'), 'dismiss'), /policy “p” in virtual host “policy”.*\^theirs → \^mine/s);
  assert.strictEqual((await api('GET', 'policies/policy/p')).pattern, '^theirs');
}));

test('permissions, topic permissions and limits are set and cleared on the user and virtual host pages', () => inVhost('access', async ({ page, open }) => {
  await api('PUT', 'users/access', { password: 'x', tags: '' });
  await api('PUT', 'permissions/access/access', { configure: '', write: '^w', read: '^r' });
  await open('users/access');
  await page.getByRole('cell', { name: '^w' }).waitFor();
  const rights = await unfold(page, 'Set permissions');
  await rights.getByLabel('Virtual host').fill('access');
  await rights.getByLabel('Read').fill('^more');
  await button(rights, 'Set permissions').click();
  await page.getByRole('cell', { name: '^more' }).waitFor();
  assert.deepStrictEqual(await api('GET', 'permissions/access/access?columns=configure,write,read'), { configure: '', write: '^w', read: '^more' });
  const topics = await unfold(page, 'Set topic permissions');
  await topics.getByLabel('Virtual host').fill('access');
  for (const exchange of ['amq.topic', 'other']) {
    await topics.getByLabel('Exchange').fill(exchange);
    await button(topics, 'Set topic permissions').click();
    await page.getByRole('cell', { name: exchange }).waitFor();
  }
  await page.getByLabel('Value').fill('0');
  await button(page, 'Set limit').click();
  await page.getByRole('row', { name: 'max-connections 0' }).waitFor();
  assert.deepStrictEqual((await api('GET', 'users/access')).limits, { 'max-connections': 0 });

  await api('PUT', 'vhost-limits/access/max-queues', { value: 12 });
  await open('vhosts/access');
  const topic = page.getByRole('row', { name: 'amq.topic' });
  assert.match(await answering(button(topic, 'Clear'), 'accept'), /user “access” in virtual host “access” on exchange “amq.topic”/);
  await topic.waitFor({ state: 'detached' });
  assert.deepStrictEqual(await api('GET', 'topic-permissions/access/access?columns=exchange'), [{ exchange: 'other' }]);
  await answering(button(page.getByRole('row', { name: 'max-queues 12' }), 'Clear'), 'accept');
  await page.getByRole('row', { name: 'max-queues unlimited' }).waitFor();
}));

test('an import names what it replaces and skips, and large numbers survive import and export', () => inVhost('bert', async ({ page, open }) => {
  await api('PUT', 'users/bert', { password: 'new', tags: '' });
  const file = `{"users": [{"name": "bert", "password": "old", "tags": "administrator"}],
    "queues": [{"name": "q", "arguments": {"id": 9007199254740993}}],
    "bindings": [{"source": "missing", "destination": "q", "destination_type": "queue"}]}`;
  await open('definitions?vhost=bert');
  await page.getByLabel('Definitions file').setInputFiles({ name: 'old.json', mimeType: 'application/json', buffer: Buffer.from(file) });
  assert.match(await answering(button(page, 'Import'), 'dismiss'), /Users \(password and tags\): bert/);
  await status(page, 'Nothing was imported.');
  assert.deepStrictEqual((await api('GET', 'users/bert')).tags, []);
  await answering(button(page, 'Import'), 'accept');
  await status(page, 'Replaced. Users (password and tags): bert');
  await status(page, 'Skipped 1 binding');
  const [download] = await Promise.all([page.waitForEvent('download'), button(page, 'Download').click()]);
  assert.match(await fs.readFile(await download.path(), 'utf8'), /"id": 9007199254740993/);
}));

test('a delayed message is reported as waiting, and an unroutable one as not routed', () => inVhost('delay', async ({ page, channel, open }) => {
  await channel.assertExchange('later', 'x-delayed-message', { arguments: { 'x-delayed-type': 'fanout' } });
  await open('exchanges/delay/later');
  const form = await unfold(page, 'Publish a message');
  await button(form, 'Publish').click();
  await status(page, 'not routed to any queue');
  await form.getByLabel('Properties').fill('{"messageId": "m1"}');
  await button(form, 'Publish').click();
  await status(page, '“messageId” is not a message property');
  await form.getByLabel('Properties').fill('{"message_id": "m1"}');
  await form.getByLabel('Headers').fill('{"x-delay": 600000}');
  await button(form, 'Publish').click();
  await status(page, 'It will be routed in 10 min.');
  await answering(button(page.getByRole('row', { name: 'm1' }), 'Delete'), 'accept');
  await page.getByText('No messages are waiting.').waitFor();
}));

test('Unbind removes the binding of its row and no other', () => inVhost('unbind', async ({ page, channel, open }) => {
  await channel.assertQueue('q');
  await channel.assertExchange('x', 'direct');
  for (const key of ['a+b', 'a b', '..']) await channel.bindQueue('q', 'x', key);
  await channel.bindExchange('x', 'amq.fanout', 'upstream');
  await open('exchanges/unbind/x');
  const unbind = (text) => answering(button(page.getByRole('row', { name: text }), 'Unbind'), 'accept');
  assert.match(await unbind('q a b'), /from exchange “x” to queue “q” in virtual host “unbind”, with routing key “a b”/);
  await page.getByRole('row', { name: 'q a b' }).waitFor({ state: 'detached' });
  await unbind('upstream');
  await page.getByRole('row', { name: 'upstream' }).waitFor({ state: 'hidden' });
  await unbind('q ..');
  await status(page, 'cannot address');
  const left = await api('GET', 'bindings/unbind');
  assert.deepStrictEqual(left.filter(({ source }) => source).map((binding) => binding.routing_key).sort(), ['..', 'a+b']);
}));
