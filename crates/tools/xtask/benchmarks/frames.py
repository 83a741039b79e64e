"""AMQP frames that are made before the clock starts, and a connection that reads nothing of the answers but what they are."""
import socket
import struct


def short(text):
    return bytes([len(text)]) + text.encode()


def table(pairs):
    body = b"".join(short(key) + b"S" + struct.pack(">I", len(value)) + value.encode() for key, value in pairs)
    return struct.pack(">I", len(body)) + body


def frame(kind, channel, payload):
    return struct.pack(">BHI", kind, channel, len(payload)) + payload + b"\xce"


def method(channel, class_id, method_id, arguments):
    return frame(1, channel, struct.pack(">HH", class_id, method_id) + arguments)


def publish(exchange, key, headers=None):
    properties = b"" if headers is None else table(headers)
    flags = 0 if headers is None else 0x2000
    return (
        method(1, 60, 40, b"\0\0" + short(exchange) + short(key) + b"\0")
        + frame(2, 1, struct.pack(">HHQH", 60, 0, 16, flags) + properties)
        + frame(3, 1, b"0123456789abcdef")
    )


class Connection:
    def __init__(self, host, port):
        self.socket = socket.create_connection((host, port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = b""
        self.send(b"AMQP\0\0\x09\x01")
        self.wait(10, 10)
        response = b"\0guest\0guest"
        self.send(method(0, 10, 11, table([]) + short("PLAIN") + struct.pack(">I", len(response)) + response + short("en_US")))
        self.wait(10, 30)
        self.send(method(0, 10, 31, struct.pack(">HIH", 2047, 131072, 0)) + method(0, 10, 40, short("/") + b"\0\0"))
        self.wait(10, 41)
        self.send(method(1, 20, 10, b"\0"))
        self.wait(20, 11)

    def send(self, data):
        self.socket.sendall(data)

    def next(self):
        while True:
            if len(self.buffer) >= 7:
                size = struct.unpack(">I", self.buffer[3:7])[0] + 8
                if len(self.buffer) >= size:
                    payload, self.buffer = self.buffer[7 : size - 1], self.buffer[size:]
                    return struct.unpack(">HH", payload[:4])
            data = self.socket.recv(1 << 16)
            if not data:
                raise SystemExit("the broker closed the connection")
            self.buffer += data

    def wait(self, class_id, method_id, times=1):
        while times:
            got = self.next()
            if got[1] in (40, 50) and got[0] in (10, 20) and got != (class_id, method_id):
                raise SystemExit(f"closed: {got}")
            times -= got == (class_id, method_id)

    def declare_exchange(self, name, kind):
        self.send(method(1, 40, 10, b"\0\0" + short(name) + short(kind) + b"\0" + table([])))
        self.wait(40, 11)

    def declare(self, queue, flags):
        """Flags: 2 is durable, 4 exclusive."""
        return method(1, 50, 10, b"\0\0" + short(queue) + bytes([flags]) + table([]))

    def bind(self, queue, exchange, key, arguments=()):
        return method(1, 50, 20, b"\0\0" + short(queue) + short(exchange) + short(key) + b"\0" + table(arguments))

    def synced(self):
        """Waits until all that was sent is worked off."""
        self.send(method(1, 60, 10, struct.pack(">IHB", 0, 0, 0)))
        self.wait(60, 11)
