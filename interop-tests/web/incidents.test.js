'use strict';
// The on-call questions on three nodes, each from the overview to the culprit in at most three clicks.
// The browser uses the first node, the second leads the queues, and the culprits are clients of the third.
const { after, test } = require('node:test');
const assert = require('node:assert');
const { setTimeout: sleep } = require('node:timers/promises');
const { closeBrowser, logIn, picture, withPage } = require('./browser.js');
const { until, withCluster } = require('./cluster.js');
const { button } = require('./fixtures.js');

after(closeBrowser);

const CLICKS_MAX = 3;
const BODY = Buffer.from('{}');

/** The applications' work in the background. */
class Traffic {
  #loops = [];
  #isStopped = false;

  every(ms, work) {
    this.#loops.push((async () => {
      for (; !this.#isStopped; await sleep(ms)) await work();
    })());
  }

  async stop() {
    this.#isStopped = true;
    await Promise.all(this.#loops);
  }
}

function send(channel, queue, count) {
  for (let n = 0; n < count; n += 1) channel.sendToQueue(queue, BODY);
  return channel.waitForConfirms();
}

async function declare(node, queues, options) {
  const { channel, close } = await node.connect('setup');
  for (const queue of queues) {
    await channel.assertQueue(queue, options);
    await until(`${node.name} leads ${queue}`, async () => (await node.api('GET', `queues/%2F/${queue}`)).node === node.name);
  }
  await close();
}

/** Of three workers on `jobs`, the second never acknowledges. */
async function hangWorker([first, , third], traffic) {
  for (const [name, node, hangs] of [['worker-1', first, false], ['worker-2', third, true], ['worker-3', third, false]]) {
    const { channel } = await node.connect(name);
    await channel.prefetch(2);
    await channel.consume('jobs', (message) => hangs || channel.ack(message));
  }
  const { channel } = await first.connect('scheduler');
  traffic.every(500, () => send(channel, 'jobs', 3));
}

/** Of three orders, the second has a misspelt routing key. */
async function loseOrder([, , third]) {
  const { channel } = await third.connect('checkout');
  await channel.assertExchange('shop', 'topic');
  await channel.bindQueue('orders', 'shop', 'order.created');
  await channel.bindQueue('refunds', 'shop', 'refund.#');
  for (const [messageId, key] of [['order-4710', 'order.created'], ['order-4711', 'order.craeted'], ['order-4712', 'order.created']]) {
    channel.publish('shop', key, BODY, { messageId });
  }
  await channel.waitForConfirms();
}

/** Beside a quiet publisher on each node, one connection floods `events`, and a job that connects for each batch floods `reports`. */
async function flood(nodes, traffic) {
  for (const [n, node] of nodes.entries()) {
    const { channel } = await node.connect(`api-${n + 1}`);
    traffic.every(1000, async () => { for (const queue of ['events', 'reports']) await send(channel, queue, 1); });
  }
  const importer = await nodes[2].connect('importer');
  traffic.every(250, () => send(importer.channel, 'events', 50));
  traffic.every(500, async () => {
    const { channel, close } = await nodes[2].connect('report-cron');
    await send(channel, 'reports', 50);
    await close();
  });
}

/** Ann deletes `invoices` through the third node. */
async function deleteQueue([first, , third]) {
  await third.api('PUT', 'users/ann', { password: 'ann', tags: '' });
  await third.api('PUT', 'permissions/%2F/ann', { configure: '.*', write: '.*', read: '.*' });
  const { channel, close } = await third.connect('cleanup', 'ann');
  await send(channel, 'invoices', 7);
  await channel.deleteQueue('invoices');
  await close();
  await until('the deletion has reached the first node', async () => (await first.api('GET', 'leveret/timeline?event=queue.deleted')).entries.length);
}

const panel = (page, title) => page.locator('section', { has: page.getByRole('heading', { level: 2, name: title }) });
const link = (scope, name) => scope.getByRole('link', { name, exact: true });
const title = (page, name) => page.getByRole('heading', { level: 1, name });
const fact = (page, name, value) => page.locator(`dt:text-is("${name}") + dd`).getByText(value, { exact: true });

/** The rows that contain all of the texts. */
const rows = (scope, ...texts) => texts.reduce((found, hasText) => found.filter({ hasText }), scope.locator('tbody tr'));

/**
 * Opens the overview, and counts the clicks that the page receives during `steps`.
 * @param {import('playwright-core').Page} page
 * @param {string} name of the pictures
 * @param {(see: (...sights: import('playwright-core').Locator[]) => Promise<void>) => Promise<void>} steps `see` waits for what the operator reads
 */
async function walk(page, name, steps) {
  await page.goto(new URL('#/', page.url()).href);
  await title(page, 'Overview').waitFor();
  await page.evaluate(() => {
    window.clicks = 0;
    window.onclick = () => { window.clicks += 1; };
  });
  const clicks = () => page.evaluate(() => window.clicks);
  await steps(async (...sights) => {
    for (const sight of sights) await sight.first().waitFor();
    await picture(page, `incident-${name}-${await clicks()}`);
  });
  const count = await clicks();
  assert.ok(count >= 1 && count <= CLICKS_MAX, `${count} clicks`);
}

const findLostOrder = (page) => walk(page, 'lost', async (see) => {
  await see(rows(page, 'order.craeted', 'unroutable'));
  await page.getByLabel('Message ID or correlation ID').fill('order-4711');
  await button(page, 'Find message').click();
  const drop = rows(panel(page, 'Search all queues'), 'order-4711', 'unroutable', 'order.craeted');
  await see(link(drop, 'checkout'), page.getByText(/^0 stored messages and 1 drop found.*searched\.$/));
  await link(drop, 'Test this route').click();
  await see(page.getByText('The message would reach no queue.'), link(rows(page, 'near miss', 'order.created'), 'orders'));
  assert.strictEqual(await rows(page, 'near miss').count(), 1);
});

/** Opens a growing queue, and returns the row of its top publisher. */
async function findPublisher(page, see, queue, culprit) {
  const growing = rows(panel(page, 'Longest queues'), queue, 'growing by');
  await see(growing);
  await link(growing, queue).click();
  const publishers = rows(panel(page, 'Top publishers'));
  const top = publishers.first().filter({ hasText: culprit });
  await see(top, ...['api-1', 'api-2', 'api-3'].map((name) => link(publishers, name)));
  assert.strictEqual(await publishers.count(), 4);
  return top;
}

const findFlood = (page, node) => walk(page, 'flood', async (see) => {
  await link(await findPublisher(page, see, 'events', 'importer'), 'importer').click();
  await see(title(page, 'importer'), fact(page, 'Node', node.name));
});

const findShortLivedFlood = (page) => walk(page, 'short-lived', async (see) => {
  const top = await findPublisher(page, see, 'reports', 'report-cron');
  await top.getByText(/\d+ channels so far/).waitFor();
});

const findHungWorker = (page, node) => walk(page, 'stuck', async (see) => {
  const stuck = rows(panel(page, 'Stuck and paused queues'));
  await see(stuck.filter({ hasText: 'worker-2' }));
  assert.doesNotMatch((await stuck.allInnerTexts()).join(), /worker-[13]/);
  await link(stuck, 'jobs').click();
  const progress = panel(page, 'Progress of consumers');
  const hung = rows(progress, 'stuck', 'never');
  await see(link(hung, 'worker-2'), rows(progress, 'worker-1', 'working'), rows(progress, 'worker-3', 'working'));
  await link(hung, 'worker-2').click();
  await see(title(page, 'worker-2'), fact(page, 'Node', node.name));
});

const findDeletionAndCrash = (page, node) => walk(page, 'night', async (see) => {
  const recent = panel(page, 'Recent events');
  await see(page.getByRole('alert').getByText(`${node.name} is down`), rows(recent, 'node.down', node.name), rows(recent, 'queue.promoted'));
  await link(recent, 'Show all').click();
  await title(page, 'Timeline').waitFor();
  await see(rows(page, 'node.down', node.name), link(rows(page, 'queue.promoted'), 'payments'), rows(page, 'queue.deleted', 'invoices').getByRole('cell', { name: 'ann', exact: true }));
});

test('on three nodes, the overview leads to each culprit in at most three clicks', (t) => withCluster(async (nodes) => {
  const [first, second, third] = nodes;
  const traffic = new Traffic();
  await declare(second, ['jobs', 'orders', 'refunds', 'events', 'reports', 'invoices']);
  await withPage(async (page) => {
    try {
      await hangWorker(nodes, traffic);
      await Promise.all([loseOrder(nodes), flood(nodes, traffic), deleteQueue(nodes), declare(third, ['payments'], { arguments: { 'x-queue-type': 'quorum' } })]);
      await logIn(page, 'guest', 'guest');
      await title(page, 'Overview').waitFor();
      await t.test('where did my message go?', () => findLostOrder(page));
      await t.test('who floods this queue?', () => findFlood(page, third));
      await t.test('who floods this queue through short-lived connections?', () => findShortLivedFlood(page));
      // A consumer counts as stuck after 20 seconds, which the other walks have helped to pass.
      await t.test('who is stuck?', () => findHungWorker(page, third));
    } finally {
      await traffic.stop();
    }
    await until('the third node may fail', () => third.api('GET', 'health/checks/node-is-quorum-critical'));
    await third.kill();
    await t.test('what happened on the node that is gone?', () => findDeletionAndCrash(page, third));
  }, {}, { url: first.url });
}));
