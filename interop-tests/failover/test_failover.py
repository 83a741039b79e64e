"""Programs that connect again, while their connections are closed and their brokers are killed."""
import os
import urllib.parse

from load import QUEUE, kill_leaders
from nodes import curl, until


def test_programs_go_on_when_their_connections_are_closed(programs):
    port = os.environ["MGMT_PORT"]
    curl(port, f"queues/%2F/{QUEUE}", "PUT", {"durable": True})
    running = programs([f"{os.environ['AMQP_HOST']}:{os.environ['AMQP_PORT']}"])
    running.go_on()
    # RabbitMQ shows connections some seconds after they are there.
    for connection in until(lambda: curl(port, "connections?columns=name")):
        curl(port, "connections/" + urllib.parse.quote(connection["name"], safe=""), "DELETE")
    running.go_on()
    running.end(port)
    curl(port, f"queues/%2F/{QUEUE}", "DELETE")


def test_nothing_confirmed_is_lost_when_leaders_are_killed(nodes, programs):
    kill_leaders(nodes, programs)
