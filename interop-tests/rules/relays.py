"""Relays on loopback, which give any client a PROXY header, TLS or WebSocket."""
import contextlib
import select
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from typing import Any

import websocket

LOOPBACK = "127.0.0.1"

# Appears only in PROXY headers and in the log. It is reserved for documentation.
REMOTE_ADDRESS = "192.0.2.7"

ENDS = (OSError, websocket.WebSocketException)


class WebSocketStream:
    """The payloads of a WebSocket with the subprotocol `amqp`, behind the methods of a socket."""

    def __init__(self, port: int) -> None:
        self.websocket = websocket.create_connection(f"ws://{LOOPBACK}:{port}/ws", subprotocols=["amqp"])

    def recv(self, _n_bytes: int) -> bytes:
        opcode, payload = self.websocket.recv_data()
        return payload if opcode == websocket.ABNF.OPCODE_BINARY else b""

    def sendall(self, data: bytes) -> None:
        self.websocket.send_binary(data)

    def shutdown(self, _how: int) -> None:
        self.websocket.abort()

    def close(self) -> None:
        self.websocket.shutdown()


def connect(port: int) -> socket.socket:
    stream = socket.create_connection((LOOPBACK, port))
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return stream


def over_websocket(port: int) -> contextlib.AbstractContextManager[int]:
    return relay(lambda: WebSocketStream(port))


def over_tls(port: int, certificate: str) -> contextlib.AbstractContextManager[int]:
    context = ssl.create_default_context(cafile=certificate)
    return relay(lambda: TlsStream(connect(port), context))


def from_remote_address(port: int) -> contextlib.AbstractContextManager[int]:
    def connect_with_header() -> socket.socket:
        stream = connect(port)
        stream.sendall(f"PROXY TCP4 {REMOTE_ADDRESS} {LOOPBACK} {stream.getsockname()[1]} {port}\r\n".encode())
        return stream

    return relay(connect_with_header)


class TlsStream:
    """A TLS socket that one thread may read while another writes, which OpenSSL itself does not allow."""

    def __init__(self, stream: socket.socket, context: ssl.SSLContext) -> None:
        self.stream = context.wrap_socket(stream, server_hostname=LOOPBACK)
        self.stream.setblocking(False)
        self.lock = threading.Lock()

    def recv(self, n_bytes: int) -> bytes:
        while True:
            with self.lock, contextlib.suppress(ssl.SSLWantReadError):
                return self.stream.recv(n_bytes)
            select.select([self.stream], [], [])

    def sendall(self, data: bytes) -> None:
        with self.lock:
            self.stream.setblocking(True)
            self.stream.sendall(data)
            self.stream.setblocking(False)

    def shutdown(self, how: int) -> None:
        with self.lock:
            self.stream.shutdown(how)

    def close(self) -> None:
        self.stream.close()


@contextlib.contextmanager
def relay(connect_to_broker: Callable[[], Any]) -> Iterator[int]:
    """Yields a port whose connections are passed on."""

    def serve(client: socket.socket) -> None:
        with client, contextlib.suppress(*ENDS), contextlib.closing(connect_to_broker()) as broker:
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            upstream = threading.Thread(target=copy, args=(client, broker), daemon=True)
            upstream.start()
            copy(broker, client)
            upstream.join()

    def accept(listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()

    with socket.create_server((LOOPBACK, 0)) as listener:
        acceptor = threading.Thread(target=accept, args=(listener,), daemon=True)
        acceptor.start()
        try:
            yield listener.getsockname()[1]
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            acceptor.join()


def copy(source: Any, target: Any) -> None:
    with contextlib.suppress(*ENDS):
        while data := source.recv(65536):
            target.sendall(data)
    with contextlib.suppress(*ENDS):
        target.shutdown(socket.SHUT_WR)
