# Builds the container image from source. Run it from the repository root:
#
#   docker build --file deploy/Dockerfile --tag alluvium .
#
# deploy/image.sh builds the same image from an existing binary. An x86-64 image requires a CPU with
# AVX2 (Haswell or newer).

# The build image. It must use the same Debian release as BASE, so that the shared libraries match.
ARG RUST=docker.io/library/rust:1.100-bookworm
# The runtime image: glibc, libgcc, libstdc++ and OpenSSL, without a shell.
ARG BASE=gcr.io/distroless/cc-debian12:nonroot

FROM ${RUST} AS build
RUN apt-get update \
    && apt-get install --yes --no-install-recommends \
        g++ libclang-dev libssl-dev make pkg-config zlib1g-dev \
    && rm -rf /var/lib/apt/lists/*
# Embeds the dependency list in the binary, for `cargo audit bin alluvium`.
RUN cargo install --locked cargo-auditable@0.7.8
WORKDIR /source
COPY . .
# The default profile is optimised and is the only one (see Cargo.toml). The build also relies on
# .cargo/config.toml, which selects the CPU target and the unity build of RocksDB.
RUN cargo auditable build --locked --package alluvium \
    && deploy/rootfs.sh "${CARGO_TARGET_DIR:-target}/debug/alluvium" /image

FROM ${BASE}
ARG VERSION=0.2.0
LABEL org.opencontainers.image.title="Alluvium" \
      org.opencontainers.image.description="Event log with SQL queries and materialized views" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}"
COPY --from=build /image/usr/ /usr/
# A new volume inherits the owner of its mount point.
COPY --from=build --chown=65532:65532 /image/var/lib/alluvium /var/lib/alluvium
USER 65532:65532
ENV ALLUVIUM_DATA_DIR=/var/lib/alluvium
VOLUME /var/lib/alluvium
# gRPC clients, peers, HTTP, PostgreSQL clients.
EXPOSE 7400 7401 7402 7432
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 CMD ["/usr/bin/alluvium", "status"]
ENTRYPOINT ["/usr/bin/alluvium"]
CMD ["start"]
