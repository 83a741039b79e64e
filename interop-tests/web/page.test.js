'use strict';
const { after, test } = require('node:test');
const assert = require('node:assert');
const { closeBrowser, go, logIn, loggedIn, picture, unfold, withClient, withPage } = require('./browser.js');

after(closeBrowser);

/** A durable queue for one test. */
async function withQueue(name, body) {
  await withClient(`test of ${name}`, async (channel) => {
    await channel.assertQueue(name, { durable: true });
    try {
      await body(channel);
    } finally {
      await channel.deleteQueue(name);
    }
  });
}

test('a wrong password is refused with a reason, the right one opens the overview', () => withPage(async (page) => {
  await logIn(page, 'guest', 'wrong');
  await page.getByRole('alert').getByText('Incorrect user name or password').waitFor();
  await logIn(page, 'guest', 'guest');
  await page.getByRole('navigation').locator('[aria-current]').waitFor();
  assert.match(await page.title(), /overview/);
  await page.getByRole('button', { name: 'Log out' }).click();
  await page.getByRole('button', { name: 'Log in' }).waitFor();
}));

test('what clients do shows in the lists: queue, connection, channel, consumer', () => withQueue('page.lists', async (channel) => {
  await channel.consume('page.lists', () => {}, { consumerTag: 'page-consumer' });
  await channel.assertExchange('page.exchange', 'topic', { autoDelete: true });
  await channel.bindQueue('page.lists', 'page.exchange', 'page.#');
  await loggedIn(async (page) => {
    await go(page, 'Queues');
    await page.getByRole('searchbox').fill('page.l');
    await page.getByRole('link', { name: 'page.lists' }).click();
    await page.getByText('page-consumer').waitFor();
    await page.getByText('page.#').waitFor();
    await go(page, 'Exchanges');
    await page.getByRole('link', { name: 'page.exchange' }).click();
    const drawing = page.getByRole('img', { name: 'Bindings of page.exchange' });
    await drawing.getByText('page.lists').first().waitFor();
    await picture(page, 'exchange-of-test');
    await go(page, 'Connections');
    await page.getByRole('link', { name: 'test of page.lists' }).first().click();
    await page.getByRole('heading', { level: 1 }).first().waitFor();
    await go(page, 'Channels');
    await page.locator('tbody tr').first().waitFor();
  });
}));

test('the topology shows what goes from an exchange to a queue now', () => withQueue('page.way', async (channel) => {
  await channel.assertExchange('page.crossing', 'topic', { autoDelete: true });
  await channel.assertExchange('page.entrance', 'fanout', { autoDelete: true });
  await channel.bindExchange('page.crossing', 'page.entrance', '');
  await channel.bindQueue('page.way', 'page.crossing', 'way.#');
  const publishing = setInterval(() => channel.publish('page.crossing', 'way.home', Buffer.from('on its way')), 50);
  try {
    await loggedIn(async (page) => {
      await go(page, 'Topology');
      await page.getByRole('searchbox').fill('page.way');
      const drawing = page.getByRole('img', { name: 'Topology of /' });
      // Rates are there once the broker has looked at its counters twice.
      await drawing.getByText(/^way\.# · [\d.]+\/s$/).waitFor({ timeout: 30_000 });
      await drawing.getByText('no consumers').waitFor();
      await drawing.getByText('page.entrance').first().waitFor();
      await picture(page, 'topology-of-test');
      await drawing.getByRole('link', { name: 'page.way' }).click();
      await page.getByRole('heading', { level: 1, name: 'page.way' }).waitFor();
    });
  } finally {
    clearInterval(publishing);
  }
}));

test('every page says which node is short of what, and which is gone', () => loggedIn(async (page) => {
  const short = { running: true, mem_used: 9e9, mem_limit: 8e9, mem_alarm: true, disk_free: 4e7, disk_free_limit: 5e7, disk_free_alarm: true };
  const nodes = [{ name: 'rabbit@one', ...short }, { name: 'rabbit@two', running: false }];
  await page.route('**/api/nodes', (route) => route.fulfill({ json: nodes }));
  await go(page, 'Policies');
  const alert = (text) => page.getByRole('alert').getByText(text).waitFor();
  await alert('rabbit@one has a memory alarm: 9.0 GB used, high watermark 8.0 GB');
  await alert('rabbit@one has a disk alarm: 40 MB free');
  await alert('rabbit@two is down or unreachable');
}));

test('node pages use the cluster fields, or their aliases from an older node', () => loggedIn(async (page) => {
  const member = (name, fields) => ({ name, running: true, uptime: 0, leveret_cluster: { state: 'up', role: 'data', ...fields } });
  const nodes = [
    member('new-leader', { voter: true, raft_leader: true, replicas: 71 }),
    member('new-learner', { voter: false, raft_leader: false, replicas: 72 }),
    member('old-leader', { votes: true, leads_agreement: true, copies: 73 }),
    member('old-learner', { votes: false, leads_agreement: false, copies: 74 }),
  ];
  await page.route('**/api/nodes', (route) => route.fulfill({ json: nodes }));
  for (const [n, node] of nodes.entries()) {
    const leads = node.name.endsWith('leader');
    await page.route(`**/api/nodes/${node.name}`, (route) => route.fulfill({ json: node }));
    await go(page, 'Nodes');
    const row = page.getByRole('row', { name: node.name });
    await row.getByText(leads ? 'Raft leader' : 'non-voter').waitFor();
    await row.getByRole('cell', { name: `${71 + n}` }).waitFor();
    await row.getByRole('link').click();
    const fact = (name) => page.locator(`dt:text-is("${name}") + dd`).innerText();
    assert.strictEqual(await fact('Raft voter'), leads ? 'yes' : 'no');
    assert.strictEqual(await fact('Queue replicas'), `${71 + n}`);
  }
}));

test('a message is published, looked at without being taken, and purged', () => withQueue('page.messages', async (channel) => {
  await loggedIn(async (page) => {
    await go(page, 'Queues');
    await page.getByRole('link', { name: 'page.messages' }).click();
    const publish = await unfold(page, 'Publish a message');
    await publish.getByLabel('Payload').fill('seen by a person');
    await publish.getByRole('button', { name: 'Publish' }).click();
    await page.getByRole('status').getByText('Message published.').waitFor();
    const look = await unfold(page, 'Get messages');
    await look.getByRole('button', { name: 'Show messages' }).click();
    await look.getByText('seen by a person').waitFor();
    const message = await channel.get('page.messages');
    assert.ok(!message.fields.redelivered, 'clients do not see that somebody has looked');
    channel.nack(message);
    assert.strictEqual((await channel.checkQueue('page.messages')).messageCount, 1);
    await page.getByRole('button', { name: 'Purge' }).click();
    await page.getByRole('status').getByText('Queue purged.').waitFor();
    assert.strictEqual((await channel.checkQueue('page.messages')).messageCount, 0);
  });
}));

test('a queue is added and deleted, and wrong arguments get the broker\'s reason', () => withClient('test of adding', async (channel) => {
  await loggedIn(async (page) => {
    await go(page, 'Queues');
    const add = await unfold(page, 'Add a queue');
    await add.getByLabel('Name').fill('page.added');
    await add.getByLabel('Arguments').fill('x-max-priority: 3');
    await add.getByRole('button', { name: 'Add queue' }).click();
    await add.getByRole('status').getByText('Example: {"').waitFor();
    await add.getByLabel('Arguments').fill('{"x-max-priority": 300}');
    await add.getByRole('button', { name: 'Add queue' }).click();
    await page.getByRole('status').getByText('x-max-priority').waitFor();
    await add.getByLabel('Arguments').fill('{"x-max-priority": 3}');
    await add.getByRole('button', { name: 'Add queue' }).click();
    await page.getByRole('link', { name: 'page.added' }).click();
    await channel.checkQueue('page.added');
    await page.getByRole('button', { name: 'Delete' }).click();
    await page.getByRole('heading', { level: 1, name: 'Queues' }).waitFor();
    await assert.rejects(channel.checkQueue('page.added'), /NOT_FOUND/);
  });
}));

test('messages are moved to another queue', () => withQueue('page.from', (channel) => withQueue('page.to', async () => {
  for (let n = 0; n < 20; n += 1) channel.sendToQueue('page.from', Buffer.from(`${n}`));
  await loggedIn(async (page) => {
    await go(page, 'Queues');
    await page.getByRole('link', { name: 'page.from' }).click();
    const move = await unfold(page, 'Move messages');
    await move.getByLabel('Target queue').fill('page.to');
    await move.getByLabel('dry run').uncheck();
    await move.getByRole('button').first().click();
    await picture(page, 'moving');
    await move.getByText('20; to page.to: 20').waitFor();
  });
  assert.strictEqual((await channel.checkQueue('page.to')).messageCount, 20);
})));

test('policies are set and deleted, and take effect on a queue that is there', () => withQueue('page.policed', () => loggedIn(async (page) => {
  await go(page, 'Policies');
  const set = await unfold(page, 'Set a policy');
  await set.getByLabel('Name').fill('page-policy');
  await set.getByLabel('Pattern').fill('^page.policed$');
  await set.getByLabel('Definition').fill('{"max-length": 7}');
  await set.getByRole('button', { name: 'Set policy' }).click();
  await page.getByRole('row', { name: 'page-policy' }).getByRole('button', { name: 'Edit' }).click();
  assert.strictEqual(await set.getByLabel('Pattern').inputValue(), '^page.policed$');
  await set.getByLabel('Definition').fill('{"max-length": 8}');
  await set.getByRole('button', { name: 'Set policy' }).click();
  await page.getByRole('cell', { name: 'max-length: 8' }).waitFor();
  await go(page, 'Queues');
  await page.getByRole('link', { name: 'page.policed' }).click();
  await page.getByText('page-policy').first().waitFor();
  await go(page, 'Policies');
  await page.getByRole('row', { name: 'page-policy' }).getByRole('button', { name: 'Delete' }).click();
  await page.getByRole('row', { name: 'page-policy' }).waitFor({ state: 'detached' });
})));

test('whoever changes the tags of a user leaves the password as it is', () => loggedIn(async (page) => {
  await go(page, 'Users');
  const form = await unfold(page, 'Add or update a user');
  const set = async (password, tags) => {
    await form.getByLabel('Name').fill('page-user');
    await form.getByLabel('Password').fill(password);
    await form.getByLabel('Tags').fill(tags);
    await form.getByRole('button', { name: 'Set user' }).click();
    await page.getByRole('row', { name: `page-user ${tags}` }).waitFor();
  };
  await set('theirs', 'management');
  await set('', 'monitoring');
  const headers = { authorization: `Basic ${btoa('page-user:theirs')}` };
  const answer = await fetch(new URL('/api/whoami', page.url()), { headers });
  assert.strictEqual(answer.status, 200);
  await page.getByRole('row', { name: 'page-user' }).getByRole('button', { name: 'Delete' }).click();
  await page.getByRole('row', { name: 'page-user' }).waitFor({ state: 'detached' });
}));

test('every place opens, in the dark and in the light', async () => {
  for (const colorScheme of ['dark', 'light']) {
    await loggedIn(async (page) => {
      const places = await page.getByRole('navigation').getByRole('link').allInnerTexts();
      assert.ok(places.length >= 10, `${places}`);
      const colour = await page.evaluate(() => getComputedStyle(document.body).backgroundColor);
      const light = colour.match(/\d+/g).slice(0, 3).reduce((sum, part) => sum + Number(part), 0) > 380;
      assert.strictEqual(light, colorScheme === 'light', colour);
      for (const link of await page.getByRole('navigation').getByRole('link').all()) {
        await link.click();
        const place = (await link.getAttribute('data-place')) || 'overview';
        await page.getByRole('heading', { level: 1 }).first().waitFor();
        await picture(page, `${place}-${colorScheme}`);
      }
    }, { colorScheme });
  }
});

test('on a small screen everything is there without scrolling sideways', () => withQueue('page.small', async (channel) => {
  await channel.bindQueue('page.small', 'amq.topic', 'a.long.key.that.takes.more.room.than.there.is.#');
  await loggedIn(async (page) => {
    for (const link of await page.getByRole('navigation').getByRole('link').all()) {
      const place = (await link.getAttribute('data-place')) || 'overview';
      await link.click();
      await page.locator('main').locator('td, .block, p').filter({ visible: true }).first().waitFor();
      const wide = await page.locator('html, main, main *').evaluateAll((all) => all.filter((one) => one.scrollWidth > one.clientWidth && getComputedStyle(one).overflowX !== 'visible').length);
      assert.strictEqual(wide, 0, place);
      await picture(page, `${place}-small`);
    }
  }, { viewport: { width: 400, height: 800 } });
}));

test('the page is used without a mouse', () => withQueue('page.keys', () => loggedIn(async (page) => {
  await go(page, 'Queues');
  await page.keyboard.press('/');
  await page.keyboard.type('page.k');
  const link = page.getByRole('link', { name: 'page.keys' });
  await link.waitFor();
  // In one step: the list may be shown anew between a look for the link and the next.
  const isOnLink = () => page.evaluate(() => document.activeElement.textContent === 'page.keys');
  for (let n = 0; n < 40 && !(await isOnLink()); n += 1) await page.keyboard.press('Tab');
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { level: 1, name: 'page.keys' }).waitFor();
  // The lists are shown anew every few seconds, and the place in them stays.
  await page.goBack();
  await link.focus();
  await page.waitForResponse((response) => response.url().includes('api/queues?'));
  await page.waitForResponse((response) => response.url().includes('api/queues?'));
  assert.ok(await isOnLink());
})));

test('a thousand queues are a page at a time, sorted and searched by the broker', async () => {
  const name = (n) => `page.many.${String(n).padStart(4, '0')}`;
  await withClient('test of many', async (channel) => {
    for (let n = 0; n < 1000; n += 1) await channel.assertQueue(name(n), { exclusive: true });
    await loggedIn(async (page) => {
      await go(page, 'Queues');
      // The search waits a moment for more to be typed.
      const searched = page.waitForResponse((response) => response.url().includes('name=page.many.&'));
      await page.getByRole('searchbox').fill('page.many.');
      assert.strictEqual((await (await searched).json()).filtered_count, 1000);
      await page.getByRole('link', { name: name(0) }).waitFor();
      assert.strictEqual(await page.locator('tbody tr').count(), 50);
      await page.getByRole('button', { name: 'Next' }).click();
      await page.getByRole('link', { name: name(50) }).waitFor();
      await page.getByRole('searchbox').fill('page.many.0999');
      await page.getByRole('link', { name: name(999) }).waitFor();
    });
  });
});
