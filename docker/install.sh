#!/bin/sh
# Creates the user, the directories and the command names of RabbitMQ's and Bitnami's images.
# Runs as root while the image is built; tests set ROOT to run it elsewhere.
set -eu
ROOT=${ROOT:-}
id=999
if ! grep -q '^rabbitmq:' "$ROOT/etc/group"; then
    echo "rabbitmq:x:$id:" >>"$ROOT/etc/group"
fi
if ! grep -q '^rabbitmq:' "$ROOT/etc/passwd"; then
    echo "rabbitmq:x:$id:$id:leveret:/var/lib/rabbitmq:/bin/sh" >>"$ROOT/etc/passwd"
fi

# Any `--user` can write to these. A new volume takes its owner and mode from the directory that it is mounted on. The
# broker creates its data directory below them, readable by its own user only.
for directory in /var/lib/rabbitmq /var/lib/rabbitmq/mnesia /var/log/rabbitmq /etc/rabbitmq /etc/rabbitmq/conf.d \
    /tmp/rabbitmq-ssl /bitnami /bitnami/rabbitmq /bitnami/rabbitmq/conf /bitnami/rabbitmq/mnesia \
    /opt/bitnami/rabbitmq/etc/rabbitmq; do
    mkdir -p "$ROOT$directory"
    chown "$id:$id" "$ROOT$directory"
    chmod 1777 "$ROOT$directory"
done

# Alpine has no such link, so images derived from it copy a zone to this path, which fails if the link points to that
# zone and overwrites UTC otherwise. Without the file, the zone is UTC.
if [ -L "$ROOT/etc/localtime" ]; then
    rm "$ROOT/etc/localtime"
fi

# link TARGET NAME
link() {
    mkdir -p "$(dirname "$ROOT$2")"
    ln -sfn "$1" "$ROOT$2"
}

# Derived images copy plugins to these directories. leveret does not load them.
mkdir -p "$ROOT/opt/rabbitmq/plugins"
chown "$id:$id" "$ROOT/opt/rabbitmq" "$ROOT/opt/rabbitmq/plugins"
for name in /plugins /usr/lib/rabbitmq/plugins /opt/bitnami/rabbitmq/plugins; do
    link /opt/rabbitmq/plugins "$name"
done

for command in rabbitmq-diagnostics rabbitmq-queues rabbitmq-streams rabbitmq-upgrade; do
    link rabbitmqctl "/usr/local/bin/$command"
done
for command in rabbitmq-diagnostics rabbitmq-plugins rabbitmq-queues rabbitmq-server rabbitmq-streams \
    rabbitmq-upgrade rabbitmqctl; do
    for directory in /opt/rabbitmq/sbin /opt/bitnami/rabbitmq/sbin /usr/lib/rabbitmq/bin /usr/sbin; do
        link "/usr/local/bin/$command" "$directory/$command"
    done
done
link /usr/local/bin/docker-entrypoint.sh /opt/bitnami/scripts/rabbitmq/entrypoint.sh
link /usr/local/bin/rabbitmq-server /opt/bitnami/scripts/rabbitmq/run.sh
# The init container of Bitnami's chart reads its logging functions from this file.
cat >"$ROOT"/opt/bitnami/scripts/liblog.sh <<'END'
debug() { :; }
info() { echo "INFO $*" >&2; }
warn() { echo "WARN $*" >&2; }
error() { echo "ERROR $*" >&2; }
END
link gosu /usr/local/bin/su-exec
link /usr/local/bin/docker-entrypoint.sh /docker-entrypoint.sh
link /var/lib/rabbitmq/.erlang.cookie ~root/.erlang.cookie
