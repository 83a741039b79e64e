#!/bin/sh
# Runs RabbitMQ's commands, shells and paths unchanged, and anything else as a leveret subcommand.
case "${1:-}" in
    leveret | rabbitmq* | bash | sh | */*) exec "$@" ;;
    *) exec leveret "$@" ;;
esac
