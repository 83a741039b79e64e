'use strict';
// Answers one request with MQTT.js: `node echo.js URL VERSION`, or in Chromium with `page` as a third argument.
const http = require('node:http');
const fs = require('node:fs');
const path = require('node:path');

// Without these the browser asks its maker's hosts for many things at every start.
const BROWSER_ARGUMENTS = [
  '--no-sandbox', '--disable-gpu', '--disable-quic', '--no-first-run', '--no-proxy-server',
  '--disable-background-networking', '--disable-component-update', '--disable-sync',
];

/** Announces itself, and answers the first request in upper case. It also runs in a page. */
async function echo({ url, version }, library = globalThis.mqtt) {
  const client = await library.connectAsync(url, { protocolVersion: version, reconnectPeriod: 0 });
  const request = new Promise((resolve) => {
    client.once('message', (topic, payload) => resolve(`${topic} ${payload}`));
  });
  await client.subscribeAsync('echo/request/+', { qos: 1 });
  await client.publishAsync('echo/ready', 'ready', { qos: 1 });
  await client.publishAsync('echo/answer', (await request).toUpperCase(), { qos: 2 });
  await client.endAsync();
}

async function inPage(options) {
  const bundle = fs.readFileSync(path.join(process.env.NODE_PATH, 'mqtt/dist/mqtt.min.js'));
  const server = http.createServer((request, response) => {
    const isScript = request.url === '/mqtt.js';
    response.setHeader('content-type', isScript ? 'text/javascript; charset=utf-8' : 'text/html');
    response.end(isScript ? bundle : '<!doctype html><script src="/mqtt.js"></script>');
  });
  await new Promise((resolve) => { server.listen(0, '127.0.0.1', resolve); });
  const { chromium } = require('playwright-core');
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: BROWSER_ARGUMENTS });
  try {
    const page = await browser.newPage();
    await page.goto(`http://127.0.0.1:${server.address().port}/`);
    await page.evaluate(echo, options);
  } finally {
    await browser.close();
    server.close();
  }
}

const [url, version, place] = process.argv.slice(2);
const options = { url, version: Number(version) };
(place === 'page' ? inPage(options) : echo(options, require('mqtt'))).catch((error) => {
  console.error(error);
  process.exit(1);
});
