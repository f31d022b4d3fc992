# Builds the image of a packed release. In a clone, after `npm ci`:
#
#   npm pack --pack-destination docs/deploy
#   docker build --platform linux/amd64 --tag quorate:0.4.0 docs/deploy
#
# The storage engine needs x64 and glibc 2.34, so the base cannot be Alpine or arm64.
ARG BASE=docker.io/library/node:24-bookworm-slim

FROM ${BASE} AS install
ARG VERSION=0.4.0
COPY quorate-${VERSION}.tgz /tmp/quorate.tgz
WORKDIR /opt/quorate
# npm silently omits an optional dependency that does not install, so load the engine once.
RUN npm install --ignore-scripts --no-audit --no-fund /tmp/quorate.tgz \
    && node --eval "require('rocksdb')"

FROM ${BASE}
LABEL org.opencontainers.image.title="Quorate" \
      org.opencontainers.image.description="Sharded, Raft-replicated, linearizable key-value service" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=install /opt/quorate/node_modules /opt/quorate/node_modules
# A new named volume inherits this owner. Group 0 serves platforms that assign a random user.
RUN install -d -o 10001 -g 0 -m 0770 /data

# Options are environment variables, so that `quorate probe` sees the same ones as the server.
ENV PATH=/opt/quorate/node_modules/.bin:${PATH} \
    QUORATE_DATA_DIRECTORY=/data \
    QUORATE_LISTEN_HOST=0.0.0.0 \
    QUORATE_ENGINE_MEMORY_MIB=auto
# With this, glibc returns large buffers to the system when they are freed.
ENV MALLOC_MMAP_THRESHOLD_=262144

# Kubernetes can verify `runAsNonRoot` only for a numeric user.
USER 10001:10001
VOLUME /data
# gRPC, Raft, HTTP and Redis Cluster.
EXPOSE 7400 7401 7402 7379
HEALTHCHECK --interval=10s --timeout=10s --start-period=60s CMD ["quorate", "probe"]

# Without a shell in between, the server receives SIGTERM and hands over its leaderships.
ENTRYPOINT ["quorate"]
CMD ["server"]
