"""A TCP relay between a link and its remote broker, which can hold messages in flight."""

import contextlib
import socket
import threading
from collections.abc import Sequence

from brokers import Node

# The relay counts messages by this text, which each of them carries once.
MARKER = "counted-message-"
MARKER_BYTES = MARKER.encode()


class Stream:
    """One direction of a relayed connection."""

    def __init__(self, reader: socket.socket, writer: socket.socket) -> None:
        self.reader, self.writer = reader, writer
        self.lock = threading.Lock()
        self.held = b""
        self.n_passed = 0

    def receive(self, data: bytes, holding: threading.Event) -> None:
        with self.lock:
            # A hold begins with a message, so that a link can still connect.
            if self.held or (holding.is_set() and MARKER_BYTES in data):
                self.held += data
            else:
                self.send(data)

    def pass_on(self, fraction: float) -> None:
        with self.lock, contextlib.suppress(OSError):
            n_bytes = int(len(self.held) * fraction)
            data, self.held = self.held[:n_bytes], self.held[n_bytes:]
            self.send(data)

    def send(self, data: bytes) -> None:
        self.writer.sendall(data)
        self.n_passed += data.count(MARKER_BYTES)

    def cut(self) -> None:
        for end in (self.reader, self.writer):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        self.held = b""


class Relay:
    """Forwards connections to the first of the target nodes that is up."""

    def __init__(self, targets: Sequence[Node]) -> None:
        self.targets = targets
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        self.streams: list[Stream] = []
        self.holding = threading.Event()
        self.closed = False
        self.acceptor = threading.Thread(target=self.accept, daemon=True)
        self.acceptor.start()

    @property
    def n_passed(self) -> int:
        """The number of messages that were forwarded, except those whose marker spans two reads."""
        return sum(stream.n_passed for stream in self.streams)

    @property
    def n_held(self) -> int:
        """The number of messages that have left their source and have not reached their destination."""
        return sum(stream.held.count(MARKER_BYTES) for stream in self.streams)

    def hold(self) -> None:
        """Stops forwarding at the next message. Acks and confirms still flow the other way."""
        self.holding.set()

    def pass_half(self) -> None:
        """Forwards half of the held bytes, which usually ends within a frame."""
        for stream in list(self.streams):
            if stream.held:
                stream.pass_on(0.5)

    def release(self) -> None:
        """Forwards the held bytes, and ends the hold."""
        self.holding.clear()
        for stream in list(self.streams):
            stream.pass_on(1)

    def cut(self) -> None:
        """Closes all connections, discards the held bytes, and ends the hold."""
        self.holding.clear()
        for stream in list(self.streams):
            stream.cut()

    def close(self) -> None:
        self.closed = True
        socket.create_connection(("127.0.0.1", self.port)).close()
        self.acceptor.join()
        self.listener.close()
        self.cut()

    def accept(self) -> None:
        while True:
            client, _ = self.listener.accept()
            if self.closed:
                client.close()
                return
            threading.Thread(target=self.serve, args=(client,), daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        target = next((node for node in self.targets if node.up), self.targets[0])
        with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", target.amqp)) as broker:
            back = threading.Thread(target=self.pump, args=(Stream(broker, client),), daemon=True)
            back.start()
            self.pump(Stream(client, broker))
            back.join()

    def pump(self, stream: Stream) -> None:
        self.streams.append(stream)
        with contextlib.suppress(OSError):
            stream.writer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := stream.reader.recv(1 << 16):
                stream.receive(data, self.holding)
        stream.cut()
