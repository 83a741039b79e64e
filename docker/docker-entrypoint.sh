#!/bin/sh
# Runs a leveret subcommand or any other command. Started as root, it makes the data directory writable for the user
# `rabbitmq` and runs the broker and the commands that write its data as that user.
set -eu

case "${1:-serve}" in
    -* | admin | backup | check | cluster | completion | config | ctl | doctor | help | migrate | perf | plugins | \
        repair | restore | serve | top)
        [ $# -gt 0 ] || set -- serve
        set -- leveret "$@"
        ;;
    /opt/bitnami/scripts/rabbitmq/run.sh)
        shift
        set -- rabbitmq-server "$@"
        ;;
esac

case "${1##*/} ${2:-}" in
    "rabbitmq-server "* | "leveret serve" | "leveret repair" | "leveret restore") ;;
    *) exec "$@" ;;
esac
# The image sets the variable; without it, this script runs outside a container and changes no owner.
[ "$(id -u)" = 0 ] && [ -n "${LEVERET_CONTAINER_VOLUME:-}" ] || exec "$@"

# Gives a directory to $owner. RabbitMQ's node directories keep their owner, so that RabbitMQ can still
# start with them. Files on read-only mounts cannot change, and the broker reports those that it needs.
take_over() {
    case $1 in "" | /) return ;; esac
    mkdir -p "$1" 2>/dev/null || return 0
    find "$1/" -mindepth 1 -name '*@*' -prune -o ! -user "$owner" -exec chown -h "$owner" {} + 2>/dev/null || true
    chown "$owner" "$1/" 2>/dev/null || true
}

if ! gosu rabbitmq true 2>/dev/null; then
    echo "leveret: cannot switch from root to the user rabbitmq; start the container with --user 999:999," \
        "or give it the capabilities CHOWN, DAC_OVERRIDE, SETGID and SETUID" >&2
    exit 1
fi

# Gives every directory that may hold the data to $owner. The arguments are the command's.
take_over_data() {
    take_over "$LEVERET_CONTAINER_VOLUME"
    take_over "${LEVERET_DATA_DIR:-}"
    take_over "${RABBITMQ_MNESIA_BASE:-}"
    take_over "${RABBITMQ_MNESIA_DIR:-}"
    # In a volume on a node's directory, only leveret's own directory changes owner.
    for node in "${RABBITMQ_MNESIA_BASE:-$LEVERET_CONTAINER_VOLUME/mnesia}"/*@*; do
        if [ -d "$node" ] && grep -qF " $node " /proc/self/mountinfo; then
            take_over "$node/leveret"
        fi
    done
    previous=
    for argument; do
        case "$previous $argument" in
            "--data-dir "*) take_over "$argument" ;;
            *" --data-dir="*) take_over "${argument#*=}" ;;
        esac
        previous=$argument
    done
    # Only leveret's own directory in Bitnami's volume changes owner, so that Bitnami's image can still use the volume.
    if grep -qE ' /bitnami(/rabbitmq(/mnesia)?)? ' /proc/self/mountinfo; then
        take_over /bitnami/rabbitmq/mnesia/leveret
    fi
    chown "$owner" /var/log/rabbitmq 2>/dev/null || true
}

may_be_bitnami() {
    grep -qE ' (/opt)?/bitnami[/ ]' /proc/self/mountinfo ||
        env | grep -qE '^(BITNAMI_|RABBITMQ_(USERNAME|PASSWORD|SECURE_PASSWORD|COMMUNITY_PLUGINS|SSL_CACERT_FILE))' ||
        [ -n "$(find /bitnami/rabbitmq/conf /opt/bitnami/rabbitmq/etc/rabbitmq -mindepth 1 2>/dev/null)" ]
}

owner=rabbitmq
take_over_data "$@"
# Bitnami's image runs as user 1001, so keys and configuration files may be readable by that user only. The broker
# becomes that user only if it cannot start otherwise, so a deployment that works keeps its user.
if may_be_bitnami && ! gosu rabbitmq leveret config check >/dev/null 2>&1; then
    owner=1001
    take_over_data "$@"
    # HOME locates the cookie.
    if gosu 1001:0 env HOME="$LEVERET_CONTAINER_VOLUME" leveret config check >/dev/null 2>&1; then
        echo "leveret: running as Bitnami's user 1001, because the user rabbitmq cannot read the configured files" >&2
        exec gosu 1001:0 env HOME="$LEVERET_CONTAINER_VOLUME" "$@"
    fi
    owner=rabbitmq
    take_over_data "$@"
fi
exec gosu rabbitmq "$@"
