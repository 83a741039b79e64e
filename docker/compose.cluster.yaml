# A three-node cluster: `docker compose -f docker/compose.cluster.yaml up --build`, then
# http://localhost:15672 for all of them. Any of the three may be killed: `docker kill leveret-cluster-n2-1`.
# Ports are published on localhost only, and the nodes share a private network.
name: leveret-cluster

x-node: &node
  build:
    context: ..
    dockerfile: docker/Dockerfile
  image: leveret
  environment:
    RABBITMQ_DEFAULT_USER: ${RABBITMQ_DEFAULT_USER:-guest}
    RABBITMQ_DEFAULT_PASS: ${RABBITMQ_DEFAULT_PASS:-guest}
    LEVERET_CLUSTER_NAME: leveret-cluster
    LEVERET_CLUSTER_LISTEN: 0.0.0.0:25672
    LEVERET_CLUSTER_SEEDS: n1:25672,n2:25672,n3:25672
    # The cluster's shared secret. Change it before untrusted machines can reach the network.
    LEVERET_CLUSTER_SECRET: ${LEVERET_CLUSTER_SECRET:-change this secret}
  stop_grace_period: 15s
  restart: unless-stopped

services:
  n1:
    <<: *node
    hostname: n1
    ports:
      - "127.0.0.1:5672:5672"
      - "127.0.0.1:15672:15672"
      - "127.0.0.1:15692:15692"
    volumes:
      - n1:/var/lib/rabbitmq

  n2:
    <<: *node
    hostname: n2
    ports:
      - "127.0.0.1:5673:5672"
      - "127.0.0.1:15673:15672"
      - "127.0.0.1:15693:15692"
    volumes:
      - n2:/var/lib/rabbitmq

  n3:
    <<: *node
    hostname: n3
    ports:
      - "127.0.0.1:5674:5672"
      - "127.0.0.1:15674:15672"
      - "127.0.0.1:15694:15692"
    volumes:
      - n3:/var/lib/rabbitmq

volumes:
  n1:
  n2:
  n3:
