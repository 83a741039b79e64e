# A drop-in replacement for RabbitMQ's image, with the same variables, ports, paths and commands.
#
#   docker build -f docker/Dockerfile -t leveret .
#
# The build needs BuildKit, the default builder since Docker 23.
# BUILD_IMAGE compiles the binary. BASE_IMAGE runs it and is Debian or Ubuntu.
# BINARY names an image with a prebuilt binary at /leveret, which skips compilation.
# LEVERET_COMMIT is the commit that `leveret --version` shows; the build context has no repository.
ARG BUILD_IMAGE=rust:1.100-bookworm
ARG BASE_IMAGE=debian:bookworm-slim
ARG BINARY=build

FROM ${BUILD_IMAGE} AS build
# bindgen needs libclang to generate the RocksDB bindings.
RUN apt-get update \
 && apt-get install -y --no-install-recommends g++ make libclang-dev \
 && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY . .
# The cache keeps RocksDB and the other dependencies from one build to the next. cargo compares file times, which
# differ between checkouts, so `touch` makes it recompile the workspace's own crates.
ARG TARGETARCH
ARG LEVERET_COMMIT
RUN --mount=type=cache,id=leveret-registry,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=leveret-target-${TARGETARCH},target=/source/target,sharing=locked \
    find crates -name '*.rs' -exec touch {} + \
 && cargo xtask build \
 && strip -o /leveret target/release/leveret

FROM ${BINARY} AS binary

FROM ${BASE_IMAGE}
# The CA certificates verify identity providers, webhooks and trace collectors. Health checks often call curl,
# nc or wget. A base image that has the certificates and curl is used as it is, so that the build needs no network.
RUN [ -s /etc/ssl/certs/ca-certificates.crt ] && [ -x /usr/bin/curl ] \
 || { apt-get update \
   && apt-get install -y --no-install-recommends ca-certificates curl netcat-openbsd wget \
   && rm -rf /var/lib/apt/lists/*; }
COPY docker/install.sh /tmp/install.sh
RUN sh /tmp/install.sh && rm /tmp/install.sh
COPY docker/docker-entrypoint.sh docker/gosu docker/rabbitmq-plugins docker/rabbitmq-server /usr/local/bin/
COPY docker/apk docker/rabbitmqadmin docker/rabbitmqctl /usr/local/bin/
COPY --chown=999:999 docker/rabbitmq.conf docker/enabled_plugins /etc/rabbitmq/
COPY --chown=999:999 docker/conf.d/10-defaults.conf /etc/rabbitmq/conf.d/
COPY --from=binary /leveret /usr/local/bin/leveret
# RabbitMQ's paths. Data goes to /var/lib/rabbitmq/mnesia/leveret, so a mount on either parent keeps it. The
# program chooses the directory, not the entrypoint, because `docker exec` and the health check bypass the entrypoint.
ENV LEVERET_CONTAINER_VOLUME=/var/lib/rabbitmq \
    RABBITMQ_CONFIG_FILE=/etc/rabbitmq/rabbitmq.conf \
    RABBITMQ_CONFIG_FILES=/etc/rabbitmq/conf.d \
    RABBITMQ_DATA_DIR=/var/lib/rabbitmq \
    RABBITMQ_HOME=/opt/rabbitmq \
    HOME=/var/lib/rabbitmq \
    LANG=C.UTF-8
VOLUME /var/lib/rabbitmq
# AMQP with and without TLS, management, metrics, cluster peers.
EXPOSE 5671 5672 15671 15672 15691 15692 25672
# Uses the control socket in the data directory, which needs no password or port.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 CMD ["leveret", "ctl", "--quiet", "ping"]
# A clean shutdown closes client connections and stores their messages within five seconds.
STOPSIGNAL SIGTERM
# The container starts as root, so that derived images can install packages. The entrypoint takes over the volume and
# runs the broker as the user `rabbitmq`.
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["rabbitmq-server"]
