'use strict';
// An AMQP 1.0 client's sessions and links, and its messages in the workbench.
const { once } = require('node:events');
const { after, test } = require('node:test');
const assert = require('node:assert');
const rhea = require('rhea');
const { closeBrowser, picture } = require('./browser.js');
const { inVhost } = require('./fixtures.js');

after(closeBrowser);

const TALL = { viewport: { width: 1280, height: 1400 } };

/** Runs `body` with an AMQP 1.0 connection to a virtual host. */
async function connected(vhost, body) {
  const { hostname: host, port, username, password } = new URL(process.env.AMQP_URL);
  const connection = rhea.create_container({ id: 'shop <1>' }).connect({ host, port, username, password, hostname: `vhost:${vhost}`, reconnect: false });
  await once(connection, 'connection_open');
  try {
    await body(connection);
  } finally {
    connection.close();
    if (connection.is_remote_open()) await once(connection, 'connection_close');
  }
}

test('a queue leads to the connection of its receiver, which shows sessions and links', () => inVhost('links10', async ({ page, vhost, channel, open }) => {
  await channel.assertQueue('orders');
  await channel.assertQueue('log', { arguments: { 'x-queue-type': 'stream' } });
  await connected(vhost, async (connection) => {
    const filter = { offset: rhea.types.wrap_described('first', 'rabbitmq:stream-offset-spec') };
    await Promise.all([
      once(connection.open_sender({ name: '<b>checkout</b>', target: '/queues/orders' }), 'sendable'),
      once(connection.open_sender({ name: 'anywhere', target: {} }), 'sendable'),
      once(connection.open_receiver({ name: 'billing', source: '/queues/orders', credit_window: 77 }), 'receiver_open'),
      once(connection.open_receiver({ name: 'audit', source: { address: '/queues/log', filter } }), 'receiver_open'),
    ]);
    await open(`queues/${vhost}/orders`);
    await page.locator('a[href^="#/connections/"]').first().click();
    await page.getByRole('row', { name: /billing.*\/queues\/orders.*77/ }).waitFor();
    for (const text of ['shop <1>', '<b>checkout</b>', 'named by each message', 'offset: first']) await page.getByText(text).first().waitFor();
    assert.strictEqual(await page.getByRole('heading', { name: 'Channels' }).count(), 0);
    await picture(page, 'amqp10-connection');
  });
}, TALL));

test('the workbench finds a message by its subject, and shows its types and its value', () => inVhost('messages10', async ({ page, vhost, channel, open }) => {
  await channel.assertQueue('orders');
  await connected(vhost, async (connection) => {
    const sender = connection.open_sender('/queues/orders');
    await once(sender, 'sendable');
    for (const subject of ['other', '<i>new</i>']) {
      sender.send({
        subject, message_id: 'm1', group_id: 'customer-7', creation_time: new Date(1e12), body: { order: 4711, items: ['tea', 'milk'] },
        application_properties: { tenant: 'acme', attempt: rhea.types.wrap_ushort(3) }, message_annotations: { 'x-trace': 'abc' },
      });
      await once(sender, 'accepted');
    }
  });
  await open(`queues/${vhost}/orders/messages?properties=${encodeURIComponent('subject=<i>new</i>')}`);
  await page.locator('.result:not(.heads) summary').click();
  for (const text of ['subject: <i>new</i>', 'attempt: 3 ushort', '2001-09-09T01:46:40.000Z', 'x-trace: abc', '"order": 4711']) await page.locator('.message').getByText(text).first().waitFor();
  await picture(page, 'amqp10-message');
}, TALL));
