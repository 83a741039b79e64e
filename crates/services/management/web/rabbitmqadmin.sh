#!/bin/sh
# RabbitMQ serves rabbitmqadmin at this path. leveret has it built in, as `leveret admin`.
if command -v leveret >/dev/null; then
    exec leveret admin "$@"
fi
cat >&2 <<'TEXT'
This broker is leveret, whose rabbitmqadmin is part of the `leveret` binary; that binary is not on PATH here.
RabbitMQ's rabbitmqadmin also works with it: get version 1 from RabbitMQ's packages or source, or version 2 from
RabbitMQ's releases, and point it at this host and port.
TEXT
exit 1
