"""Copies messages between queues with stomp.py: `relay.py SOURCE TARGET PORT...`. It moves on when a node fails."""
import itertools
import sys
import threading

import stomp


class Relay(stomp.ConnectionListener):
    def __init__(self, connection: stomp.Connection12, target: str) -> None:
        self.connection, self.target, self.ended = connection, target, threading.Event()

    def on_message(self, frame: stomp.utils.Frame) -> None:
        headers = {"persistent": "true", "receipt": frame.headers["ack"], "note": frame.headers.get("note", "")}
        self.connection.send(f"/queue/{self.target}", frame.body, headers=headers)

    def on_receipt(self, frame: stomp.utils.Frame) -> None:
        self.connection.ack(frame.headers["receipt-id"])

    def on_disconnected(self) -> None:
        self.ended.set()


def main(source: str, target: str, *ports: str) -> None:
    for port in itertools.cycle(ports):
        connection = stomp.Connection12([("127.0.0.1", int(port))], auto_decode=False, reconnect_attempts_max=1)
        relay = Relay(connection, target)
        connection.set_listener("", relay)
        try:
            connection.connect("guest", "guest", wait=True)
            connection.subscribe(f"/queue/{source}", "in", ack="client-individual", headers={"prefetch-count": 20})
        except (stomp.exception.StompException, OSError):
            continue
        relay.ended.wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
