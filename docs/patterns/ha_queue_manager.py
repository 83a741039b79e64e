"""Queues that survive a node: a policy makes copies, a monitor looks at nodes and queues, leaders move away from a node that
is in trouble, and operations are told. Nothing but the HTTP API of any node, and Python's own library."""
import base64
import json
import os
import urllib.error
import urllib.parse
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer


class Manager:
    """Looks after the queues whose names fit a pattern."""

    def __init__(self, nodes, notify, login="guest:guest"):
        """`nodes` are addresses such as http://localhost:15672; `notify(text)` tells operations."""
        self.nodes, self.notify = list(nodes), notify
        self.login = "Basic " + base64.b64encode(login.encode()).decode()
        self.told = set()

    def ask(self, method, path, body=None):
        """Asks the first node that answers, and begins with that one next time."""
        for address in list(self.nodes):
            request = urllib.request.Request(
                f"{address}/api/{path}", method=method,
                data=None if body is None else json.dumps(body).encode(),
                headers={"authorization": self.login, "content-type": "application/json"})
            try:
                with urllib.request.urlopen(request, timeout=10) as answer:
                    text = answer.read()
                    return json.loads(text) if text else None
            except urllib.error.HTTPError as refused:
                # 503: another node may know more.
                if refused.code != 503:
                    raise
            except OSError:
                pass
            self.nodes.append(self.nodes.pop(0))
        raise ConnectionError("no node answers")

    def protect(self, pattern, copies=2):
        """Each queue whose name fits has so many copies, and no mirror leads that lacks a message."""
        self.ask("PUT", "policies/%2F/ha-" + urllib.parse.quote(pattern, safe=""), {
            "pattern": pattern, "apply-to": "queues",
            "definition": {"ha-mode": "exactly", "ha-params": copies, "ha-sync-mode": "automatic",
                           "ha-promote-on-failure": "when-synced"}})

    def troubles(self):
        """What is wrong now, in words."""
        found = {}
        for node in self.ask("GET", "nodes"):
            if not node["running"]:
                found[node["name"], "down"] = f"node {node['name']} is down"
            for alarm in ("mem_alarm", "disk_free_alarm"):
                if node.get(alarm):
                    found[node["name"], alarm] = f"node {node['name']} has {alarm}"
        for queue in self.ask("GET", "queues?columns=vhost,name,node,state,slave_nodes,synchronised_slave_nodes"):
            name = f"queue '{queue['name']}' in vhost '{queue['vhost']}'"
            if queue["state"] not in ("running", "syncing"):
                found[name, "state"] = f"{name} is {queue['state']}: it needs {queue['node']}"
            elif "slave_nodes" in queue and not queue["synchronised_slave_nodes"]:
                found[name, "alone"] = f"{name} has no mirror in sync"
        return found

    def look(self):
        """Tells operations what has gone wrong since the last look, and what is well again."""
        now = self.troubles()
        for key in now.keys() - self.told:
            self.notify(now[key])
        for key in self.told - now.keys():
            self.notify(f"well again: {key[0]}")
        self.told = set(now)
        return now

    def spares(self, address):
        """Whether the node at an address is there and the others go on without it: a cluster that has just been formed or
        that lacks a node may not."""
        one = Manager([address], self.notify)
        one.login = self.login
        try:
            for check in ("node-is-quorum-critical", "node-is-mirror-sync-critical"):
                one.ask("GET", f"health/checks/{check}")
        except ConnectionError:
            return False
        return True

    def move_away(self, node):
        """Lets mirrors in sync lead what a node leads, before it is stopped. Returns the queues that cannot go."""
        left = []
        for queue in self.ask("GET", "queues?columns=vhost,name,node,synchronised_slave_nodes"):
            if queue["node"] != node:
                continue
            mirrors = queue.get("synchronised_slave_nodes") or []
            if not mirrors:
                left.append(queue["name"])
                continue
            path = "/".join(urllib.parse.quote(part, safe="") for part in (queue["vhost"], queue["name"]))
            self.ask("POST", f"leveret/queues/{path}/leader", {"node": mirrors[0]})
        return left


def webhook(notify, port=0, secret=None):
    """A server for `notices.webhook.url`: each notice is told at once. Run its `serve_forever`."""
    class Notices(BaseHTTPRequestHandler):
        def do_POST(self):
            if secret is not None and self.headers["authorization"] != f"Bearer {secret}":
                self.send_error(401)
                return
            notice = json.loads(self.rfile.read(int(self.headers["content-length"])))
            # Taken once it is told: what fails before is posted again.
            notify(f"{notice['event']}: {notice['detail']}")
            self.send_response(204)
            self.end_headers()

        def log_message(self, *_arguments):
            pass

    return HTTPServer(("127.0.0.1", port), Notices)


def main() -> None:
    """Protects one queue, and reports its leader and any troubles; a single node has no room for a mirror."""
    manager = Manager([os.environ.get("MANAGEMENT_URL", "http://localhost:15672")], notify=print)
    manager.protect("^ha-demo$")
    manager.ask("PUT", "queues/%2F/ha-demo", {"durable": True})
    queue = manager.ask("GET", "queues/%2F/ha-demo")
    print(f"ha-demo has the policy {queue['policy']} and is led by {queue['node']}")
    if not manager.look():
        print("no troubles")
    manager.ask("DELETE", "queues/%2F/ha-demo")
    manager.ask("DELETE", "policies/%2F/" + urllib.parse.quote("ha-^ha-demo$"))


if __name__ == "__main__":
    main()
