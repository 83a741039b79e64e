'use strict';
// Sets up and inspects the broker for a browser test, in a virtual host of the test's own.
const amqp = require('amqplib');
const assert = require('node:assert');
const { loggedIn } = require('./browser.js');

/** @typedef {import('playwright-core').Page} Page */

/**
 * Calls the HTTP API.
 * @param {string} method
 * @param {string} path below /api/
 * @param {object | string} [body]
 * @param {string} [login] NAME:PASSWORD
 * @returns {Promise<any>} the response's JSON; null for 404 or an empty response
 */
async function api(method, path, body, login = 'guest:guest') {
  const response = await fetch(`http://${process.env.AMQP_HOST}:${process.env.MGMT_PORT}/api/${path}`, {
    method,
    headers: { authorization: `Basic ${btoa(login)}`, 'content-type': 'application/json' },
    body: typeof body === 'object' ? JSON.stringify(body) : body,
  });
  const text = await response.text();
  if (response.status === 404 && method !== 'PUT' && method !== 'POST') return null;
  assert.ok(response.ok, `${method} ${path}: ${response.status} ${text}`);
  return text ? JSON.parse(text) : null;
}

/**
 * Waits until the API lists a virtual host's channel, which it does some time after the channel opens.
 * @param {string} vhost
 * @returns {Promise<any>} the first channel
 */
async function listedChannel(vhost) {
  for (const deadline = Date.now() + 20000; ;) {
    const [channel] = await api('GET', `vhosts/${vhost}/channels`);
    if (channel?.connection_details) return channel;
    assert.ok(Date.now() < deadline, `no channel is listed in ${vhost}`);
    await new Promise((resolve) => { setTimeout(resolve, 50); });
  }
}

/**
 * @typedef {object} Scene
 * @property {Page} page logged in as guest
 * @property {string} vhost
 * @property {import('amqplib').ConfirmChannel} channel its connection is named "client of VHOST"
 * @property {(address: string) => Promise<unknown>} open goes to the page after `#/`
 */

/**
 * Runs a test in a new virtual host. Afterwards, deletes it and the user of the same name.
 * @param {string} vhost must need no percent-encoding
 * @param {(scene: Scene) => Promise<void>} body
 * @param {object} [options] of the browser context
 * @returns {Promise<void>}
 */
async function inVhost(vhost, body, options) {
  await api('PUT', `vhosts/${vhost}`, {});
  const url = new URL(process.env.AMQP_URL);
  url.pathname = `/${vhost}`;
  const connection = await amqp.connect(url.href, { clientProperties: { connection_name: `client of ${vhost}` } });
  try {
    const channel = await connection.createConfirmChannel();
    await loggedIn((page) => body({ page, vhost, channel, open: (address) => page.goto(new URL(`#/${address}`, page.url()).href) }), options);
  } finally {
    await connection.close();
    await api('DELETE', `vhosts/${vhost}`);
    await api('DELETE', `users/${vhost}`);
  }
}

/**
 * Clicks a button that must ask for confirmation.
 * @param {import('playwright-core').Locator} button
 * @param {'accept' | 'dismiss'} answer
 * @returns {Promise<string>} the question
 */
async function answering(button, answer) {
  const page = button.page();
  page.removeAllListeners('dialog');
  const asked = page.waitForEvent('dialog').then(async (dialog) => {
    await dialog[answer]();
    return dialog.message();
  });
  return (await Promise.all([asked, button.click()]))[0];
}

/**
 * Waits for a note or a form's message.
 * @param {Page} page
 * @param {string | RegExp} text
 * @returns {Promise<void>}
 */
const status = (page, text) => page.getByRole('status').getByText(text).first().waitFor();

/**
 * @param {Page | import('playwright-core').Locator} scope
 * @param {string} name
 * @returns {import('playwright-core').Locator}
 */
const button = (scope, name) => scope.getByRole('button', { name, exact: true });

module.exports = { answering, api, button, inVhost, listedChannel, status };
