'use strict';
// The MQTT page, and MQTT's queues and connections on the other pages.
const { after, test } = require('node:test');
const assert = require('node:assert');
const { once } = require('node:events');
const net = require('node:net');
const { closeBrowser, go, logIn, picture, withPage } = require('./browser.js');
const { freePort, withCluster } = require('./cluster.js');
const { answering, button, status } = require('./fixtures.js');

after(closeBrowser);

const field = (text) => Buffer.concat([Buffer.of(0, Buffer.byteLength(text)), Buffer.from(text)]);

/** A client of MQTT 3.1.1 with a persistent session, whose packets are short. */
async function connect(port, clientId) {
  const socket = net.connect(port, '127.0.0.1');
  // The broker is killed at the end of the test.
  socket.on('error', () => socket.destroy());
  const exchange = async (first, ...parts) => {
    const body = Buffer.concat(parts);
    socket.write(Buffer.concat([Buffer.of(first, body.length), body]));
    await once(socket, 'data');
  };
  await exchange(0x10, field('MQTT'), Buffer.of(4, 0x04, 0, 0), field(clientId), field(`status/${clientId}`), field('<i>gone</i>'));
  return {
    subscribe: (filter) => exchange(0x82, Buffer.of(0, 1), field(filter), Buffer.of(1)),
    retain: (topic, payload) => exchange(0x33, field(topic), Buffer.of(0, 1), Buffer.from(payload)),
    disconnect: () => once(socket.end(Buffer.of(0xe0, 0)), 'close'),
  };
}

test('the MQTT page shows and deletes sessions and retained messages, and other pages fold them', async () => {
  const ports = await Promise.all([freePort(), freePort()]);
  await withCluster(async ([shown, , withoutMqtt]) => {
    const meter = await connect(ports[1], 'meter');
    await meter.subscribe('commands/all');
    await meter.disconnect();
    const pump = await connect(ports[1], '<b>pump</b>');
    await pump.subscribe('commands/<u>pump</u>');
    for (const topic of ['commands/all', 'plant/hall/<s>door', 'plant/hall/light', 'plant/yard']) await pump.retain(topic, `<b>${topic}</b>`);
    await shown.api('PUT', 'queues/%2F/orders', { durable: true });

    await withPage(async (page) => {
      await logIn(page, 'guest', 'guest');
      await page.getByRole('link', { name: 'mqtt-subscription-meterqos1' }).first().waitFor();
      assert.strictEqual(await page.getByRole('navigation').getByRole('link', { name: 'MQTT' }).count(), 0);
    }, {}, { url: withoutMqtt.url });

    await withPage(async (page) => {
      const link = (name) => page.locator('main').getByRole('link', { name, exact: true });
      await logIn(page, 'guest', 'guest');
      await go(page, 'Queues');
      await link('MQTT sessions: 2 queues').waitFor();
      assert.deepStrictEqual(await page.locator('tbody a').allTextContents(), ['orders']);
      await page.getByRole('navigation').getByRole('link', { name: 'Queues 1' }).waitFor();
      await page.getByLabel("List MQTT's queues").check();
      await link('amq.mqtt.store').click();
      await page.getByText('Its records wait for no consumer.').waitFor();
      await go(page, 'Topology');
      await page.locator('.bindings').getByText('MQTT sessions').first().waitFor();
      assert.doesNotMatch(await page.locator('main').textContent(), /mqtt-subscription|amq\.mqtt\.store/);

      await go(page, 'Connections');
      await link('<b>pump</b>').click();
      await page.getByText('commands/<u>pump</u>').waitFor();
      await link('<b>pump</b>').click();
      await page.getByText('<i>gone</i>').waitFor();

      await go(page, 'MQTT');
      await page.getByLabel('State').selectOption('offline');
      await link('<b>pump</b>').waitFor({ state: 'detached' });
      await picture(page, 'mqtt-clients');
      await link('meter').click();
      assert.match(await answering(button(page, 'Delete session'), 'accept'), /1 subscription and 1 message/);
      await status(page, /Deleted the session of “meter”/);

      await link('Retained messages').click();
      await button(page, 'plant').click();
      await button(page, 'hall').click();
      await button(page, '<b>plant/hall/<s>door</b>').click();
      await page.getByRole('heading', { name: 'plant/hall/<s>door' }).waitFor();
      await picture(page, 'mqtt-retained');
      assert.match(await answering(button(page, 'Delete plant/hall/#'), 'accept'), /2 retained messages/);
      await status(page, 'Deleted 2 retained messages.');
      await page.getByLabel('Search topics').fill('YARD');
      await page.getByText('plant/yard', { exact: true }).waitFor();
      await page.getByLabel('Topic filter').fill('a/#/b');
      await status(page, 'invalid topic filter');

      await link('Live view').click();
      await page.getByLabel('Topic filter').fill('plant/+');
      await button(page, 'Start').click();
      await page.getByText('0 messages since the start').waitFor();
      await pump.retain('other', 'unseen');
      await pump.retain('plant/v1.5', '<b>seen</b>');
      await page.getByText('plant/v1.5').waitFor();
      await page.getByText('1 message since the start').waitFor();
      assert.strictEqual(await page.locator('main').locator('i, u, s').count(), 0);
    }, {}, { url: shown.url });
  }, ports.map((port) => ({ LEVERET_MQTT_LISTEN: `127.0.0.1:${port}` })));
});
