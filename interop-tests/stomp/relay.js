'use strict';
// Copies messages between queues with stomp.js: `node relay.js node|page SOURCE TARGET PORT...`.
// It moves on when a node fails, and ends with its standard input.
const fs = require('node:fs');
const http = require('node:http');
const path = require('node:path');

// Without these the browser asks its maker's hosts for many things at every start.
const BROWSER_ARGUMENTS = [
  '--no-sandbox', '--disable-gpu', '--disable-quic', '--no-first-run', '--no-proxy-server',
  '--disable-background-networking', '--disable-component-update', '--disable-sync',
];

/** Starts the relay. It also runs in a page. */
function relay({ source, target, ports }, library = globalThis.StompJs) {
  let nAttempts = 0;
  const client = new library.Client({
    connectHeaders: { login: 'guest', passcode: 'guest' },
    reconnectDelay: 100,
    beforeConnect() {
      client.brokerURL = `ws://127.0.0.1:${ports[nAttempts++ % ports.length]}/ws`;
    },
    onConnect() {
      client.subscribe(`/queue/${source}`, (message) => {
        const headers = { persistent: 'true', receipt: message.headers.ack, note: message.headers.note ?? '' };
        client.watchForReceipt(headers.receipt, () => message.ack());
        client.publish({ destination: `/queue/${target}`, headers, binaryBody: message.binaryBody });
      }, { ack: 'client', 'prefetch-count': '20' });
    },
  });
  client.activate();
}

/** Runs the relay in Chromium, and returns the browser. */
async function relayInPage(options) {
  const bundle = fs.readFileSync(path.join(process.env.NODE_PATH, '@stomp/stompjs/bundles/stomp.umd.js'));
  const server = http.createServer((request, response) => {
    const isScript = request.url === '/stomp.js';
    response.setHeader('content-type', isScript ? 'text/javascript; charset=utf-8' : 'text/html');
    response.end(isScript ? bundle : '<!doctype html><script src="/stomp.js"></script>');
  });
  await new Promise((resolve) => { server.listen(0, '127.0.0.1', resolve); });
  const { chromium } = require('playwright-core');
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: BROWSER_ARGUMENTS });
  const page = await browser.newPage();
  await page.goto(`http://127.0.0.1:${server.address().port}/`);
  await page.evaluate(relay, options);
  return browser;
}

async function main([place, source, target, ...ports]) {
  let browser;
  if (place === 'page') {
    browser = await relayInPage({ source, target, ports });
  } else {
    globalThis.WebSocket = require('ws');
    relay({ source, target, ports }, require('@stomp/stompjs'));
  }
  await new Promise((resolve) => { process.stdin.on('end', resolve).resume(); });
  await browser?.close();
  process.exit(0);
}

main(process.argv.slice(2));
