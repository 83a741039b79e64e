# A drop-in replacement for RabbitMQ's image, with the same variables, ports, paths and commands.
#
#   docker build -f docker/Dockerfile -t leveret .
#
# BUILD_IMAGE compiles the binary. BASE_IMAGE runs it and needs glibc, libstdc++, and CA certificates or apt-get.
# BINARY names an image with a prebuilt binary at /leveret, which skips compilation.
ARG BUILD_IMAGE=rust:1.95-bookworm
ARG BASE_IMAGE=debian:bookworm-slim
ARG BINARY=build

FROM ${BUILD_IMAGE} AS build
# bindgen needs libclang to generate the RocksDB bindings.
RUN apt-get update \
 && apt-get install -y --no-install-recommends g++ libclang-dev \
 && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY . .
RUN cargo build --release --locked -p leveret-server --bin leveret \
 && strip -o /leveret target/release/leveret

FROM ${BINARY} AS binary

FROM ${BASE_IMAGE}
# The CA certificates verify identity providers, webhooks and trace collectors.
RUN [ -s /etc/ssl/certs/ca-certificates.crt ] \
 || { apt-get update \
   && apt-get install -y --no-install-recommends ca-certificates \
   && rm -rf /var/lib/apt/lists/*; }
COPY docker/install.sh /tmp/install.sh
RUN sh /tmp/install.sh && rm /tmp/install.sh
COPY --from=binary /leveret /usr/local/bin/leveret
COPY docker/docker-entrypoint.sh /usr/local/bin/docker-entrypoint.sh
COPY docker/rabbitmq-server /usr/local/bin/rabbitmq-server
COPY docker/rabbitmq-plugins /usr/local/bin/rabbitmq-plugins
COPY docker/rabbitmqctl /usr/local/bin/rabbitmqctl
COPY docker/rabbitmqctl /usr/local/bin/rabbitmq-diagnostics
COPY docker/rabbitmqctl /usr/local/bin/rabbitmq-queues
COPY docker/rabbitmqctl /usr/local/bin/rabbitmq-streams
COPY docker/rabbitmqctl /usr/local/bin/rabbitmq-upgrade
COPY docker/rabbitmq.conf /etc/rabbitmq/rabbitmq.conf
COPY docker/conf.d /etc/rabbitmq/conf.d
# RabbitMQ's paths. Data goes to /var/lib/rabbitmq/mnesia/leveret, so a mount on either parent keeps it. The
# program chooses the directory, not the entrypoint, because `docker exec` and the health check bypass the entrypoint.
ENV LEVERET_CONTAINER_VOLUME=/var/lib/rabbitmq \
    RABBITMQ_CONFIG_FILE=/etc/rabbitmq/rabbitmq.conf \
    RABBITMQ_CONFIG_FILES=/etc/rabbitmq/conf.d
VOLUME /var/lib/rabbitmq
# AMQP with and without TLS, management, metrics, cluster peers.
EXPOSE 5671 5672 15671 15672 15691 15692 25672
USER rabbitmq
# Uses the control socket in the data directory, which needs no password or port.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 CMD ["leveret", "ctl", "--quiet", "ping"]
# A clean shutdown closes client connections and stores their messages within five seconds.
STOPSIGNAL SIGTERM
# `docker run IMAGE rabbitmq-server` works as with RabbitMQ's image, `docker run IMAGE config check` as with leveret.
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["serve"]
