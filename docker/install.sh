#!/bin/sh
# Creates the user of RabbitMQ's image, with the same uid, and the directories.
# Runs as root while the image is built; tests set ROOT to run it elsewhere.
set -eu
ROOT=${ROOT:-}
id=999
if ! grep -q '^rabbitmq:' "$ROOT/etc/group"; then
    echo "rabbitmq:x:$id:" >>"$ROOT/etc/group"
fi
if ! grep -q '^rabbitmq:' "$ROOT/etc/passwd"; then
    echo "rabbitmq:x:$id:$id:leveret:/var/lib/rabbitmq:/usr/sbin/nologin" >>"$ROOT/etc/passwd"
fi
# A new volume takes its owner from the directory that it is mounted on, so `mnesia` has to exist in the image.
for directory in /var/lib/rabbitmq /var/lib/rabbitmq/mnesia /etc/rabbitmq /etc/rabbitmq/conf.d; do
    mkdir -p "$ROOT$directory"
    chown "$id:$id" "$ROOT$directory"
done
# Only the broker's user may read the messages.
chmod 700 "$ROOT/var/lib/rabbitmq/mnesia"
