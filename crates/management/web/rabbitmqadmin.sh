#!/bin/sh
# RabbitMQ serves rabbitmqadmin at this path. leveret serves this notice instead.
cat >&2 <<'TEXT'
This broker is leveret. RabbitMQ's rabbitmqadmin works with it, but is not included. Get version 1 from
RabbitMQ's packages or source, or version 2 from RabbitMQ's releases, and point it at this host and port.
You can also use leveret's own command line:
  leveret ctl --url http://USER:PASSWORD@HOST:15672 list_queues
TEXT
exit 1
