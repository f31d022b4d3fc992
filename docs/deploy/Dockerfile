# Builds the image of a packed release. In a clone, after `npm ci`:
#
#   npm pack --pack-destination docs/deploy
#   docker build --tag quorate:0.7.0 docs/deploy
#
# On x64, the image uses the prebuilt RocksDB binding. On arm64, it compiles the binding against the
# RocksDB of Debian 13, which has been tested only under emulation. To compile it on x64 too, for
# processors without AVX2, add `--build-arg COMPILE_BINDING=true`.
ARG BASE=docker.io/library/node:24-trixie-slim

FROM ${BASE} AS install
ARG VERSION=0.7.0
COPY quorate-${VERSION}.tgz /tmp/quorate.tgz
WORKDIR /opt/quorate
RUN npm install --ignore-scripts --no-audit --no-fund /tmp/quorate.tgz
ARG COMPILE_BINDING=false
RUN if [ "${COMPILE_BINDING}" = true ] || [ "$(node --print process.arch)" != x64 ]; then \
      apt-get update \
      && apt-get install --yes --no-install-recommends g++ librocksdb-dev \
      && node_modules/.bin/quorate compile-binding; \
    fi

FROM ${BASE}
LABEL org.opencontainers.image.title="Quorate" \
      org.opencontainers.image.description="Sharded, Raft-replicated, linearizable key-value service" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=install /opt/quorate/node_modules /opt/quorate/node_modules
# A compiled binding needs the shared library. npm silently omits an optional dependency that does
# not install, so load the binding once in either case.
RUN if [ -d /opt/quorate/node_modules/rocksdb/build/Release ]; then \
      apt-get update \
      && apt-get install --yes --no-install-recommends librocksdb9.10 \
      && rm -r /var/lib/apt/lists/*; \
    fi \
    && node --eval "require('/opt/quorate/node_modules/rocksdb')"
# A new named volume inherits this owner. Group 0 serves platforms that assign a random user.
RUN install -d -o 10001 -g 0 -m 0770 /data

# Options are environment variables, so that `quorate probe` sees the same ones as the server.
# The node listens on all interfaces, so it starts only with QUORATE_TLS or QUORATE_INSECURE=true.
ENV PATH=/opt/quorate/node_modules/.bin:${PATH} \
    QUORATE_DATA_DIRECTORY=/data \
    QUORATE_LISTEN_HOST=:: \
    QUORATE_ENGINE_MEMORY_MIB=auto
# With this, glibc returns large buffers to the system when they are freed. With at least 4 GiB for
# each node, these options of `docker run` make large values faster:
#   -e MALLOC_MMAP_THRESHOLD_=8388608 -e MALLOC_TRIM_THRESHOLD_=67108864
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
