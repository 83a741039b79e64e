'use strict';
// Logs in with rhea behind a PROXY header: `node login.js PORT CLAIMED-ADDRESS [CERTIFICATE KEY]`.
// It uses EXTERNAL over TLS if it has a certificate, and otherwise ANONYMOUS. It prints the result, and stays connected.
const fs = require('node:fs');
const net = require('node:net');
const tls = require('node:tls');
const rhea = require('rhea');

const [port, claimed, ...files] = process.argv.slice(2);
const [cert, key] = files.map((file) => fs.readFileSync(file));

function connect(_port, _host, _options, connected) {
  const socket = net.connect(port, '127.0.0.1');
  const header = `PROXY TCP4 ${claimed} 127.0.0.1 1 2\r\n`;
  socket.write(header);
  if (!cert) return socket.once('connect', connected);
  return tls.connect({ socket, servername: 'localhost', ca: cert, cert, key }, connected);
}

const mechanisms = rhea.sasl.client_mechanisms();
if (cert) mechanisms.enable_external();
else mechanisms.enable_anonymous('anonymous');
const connection = rhea.connect({ connect, sasl_mechanisms: mechanisms, reconnect: false });
for (const event of ['connection_open', 'connection_error', 'disconnected']) connection.on(event, () => console.log(event));
