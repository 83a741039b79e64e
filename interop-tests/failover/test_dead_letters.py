"""pika and amqplib with dead-lettering on three nodes, through leader kills and a rebalance."""
import json

import pytest
from load import KILLS
from nodes import BINARY, Broker, curl, form_cluster, free_port, running, until
from workload import Flow, Workload, leader_when_in_sync, queue_info, transfer_leader

FLOW = Flow("orders", "orders.rejected", ("pika", "amqplib"))
QUEUES = (FLOW.queue, FLOW.dead_letter_queue)


def kill_leader(nodes, queue, workload):
    leader = leader_when_in_sync(nodes, queue)
    survivor = next(node for node in nodes if node is not leader)
    leader.kill()
    until(lambda: queue_info(survivor, queue)["node"] != leader.name)
    workload.await_progress()
    leader.start()
    leader.await_service()
    for each in QUEUES:
        leader_when_in_sync(nodes, each)


def rebalance(nodes, workload):
    """Gathers both leaders on one node first, so that the rebalance has to move one."""
    def leaders():
        return {leader_when_in_sync(nodes, queue).name for queue in QUEUES}

    crowded = leader_when_in_sync(nodes, FLOW.queue)
    if len(leaders()) > 1:
        transfer_leader(nodes, FLOW.dead_letter_queue, crowded)
    crowded.ctl("rebalance")
    until(lambda: len(leaders()) == 2)
    workload.await_progress()


@pytest.mark.skipif(not BINARY, reason="LEVERET_BIN names no broker to start")
def test_no_message_and_no_dead_letter_is_lost_through_leader_kills_and_a_rebalance(tmp_path):
    with running([Broker(tmp_path, number, f"127.0.0.1:{free_port()}") for number in (1, 2, 3)]) as nodes:
        form_cluster(nodes)
        nodes[0].ctl("set_policy", "ha", ".*", json.dumps({"ha-mode": "all", "ha-sync-mode": "automatic"}))
        arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": FLOW.dead_letter_queue}
        curl(nodes[0].http, f"queues/%2F/{FLOW.queue}", "PUT", {"durable": True, "arguments": arguments})
        curl(nodes[1].http, f"queues/%2F/{FLOW.dead_letter_queue}", "PUT", {"durable": True})
        for queue in QUEUES:
            leader_when_in_sync(nodes, queue)
        with Workload(nodes, [FLOW]).running() as workload:
            for kill in range(KILLS):
                workload.await_progress()
                if kill == KILLS // 2:
                    rebalance(nodes, workload)
                kill_leader(nodes, QUEUES[kill % 2], workload)
                print(f"kill {kill + 1} of {KILLS}: the leader of {QUEUES[kill % 2]}")
            workload.await_progress()
            workload.finish()
