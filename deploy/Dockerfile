# The image, compiled from source. Build it from the root of the repository:
#
#   docker build --file deploy/Dockerfile --tag alluvium .
#
# deploy/image.sh packs a program that is built already into the same image.

# Where it is compiled: a Rust toolchain on the Debian of BASE, so that the C library fits.
ARG RUST=docker.io/library/rust:1.95-bookworm
# What it runs on: libc, libgcc and libstdc++ are all that is needed. No shell.
ARG BASE=gcr.io/distroless/cc-debian12:nonroot

FROM ${RUST} AS build
RUN apt-get update \
    && apt-get install --yes --no-install-recommends libclang-dev \
    && rm -rf /var/lib/apt/lists/*
# The program says itself what it is built of: `cargo audit bin alluvium` reads it.
RUN cargo install --locked cargo-auditable@0.7.7
WORKDIR /source
COPY . .
# The default profile is the optimised one, and the only one: see Cargo.toml.
RUN cargo auditable build --locked --package alluvium \
    && mkdir -p /image/usr/bin /image/var/lib/alluvium \
    && strip -o /image/usr/bin/alluvium "${CARGO_TARGET_DIR:-target}/debug/alluvium"

FROM ${BASE}
ARG VERSION=0.1.0
LABEL org.opencontainers.image.title="Alluvium" \
      org.opencontainers.image.description="Streams of events, and SQL over them" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}"
COPY --from=build /image/usr/bin/alluvium /usr/bin/alluvium
# A volume takes its owner from the folder that it covers.
COPY --from=build --chown=65532:65532 /image/var/lib/alluvium /var/lib/alluvium
USER 65532:65532
ENV ALLUVIUM_DATA_DIR=/var/lib/alluvium
VOLUME /var/lib/alluvium
# Clients, other nodes, health and metrics, PostgreSQL clients.
EXPOSE 7400 7401 7402 7432
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 CMD ["/usr/bin/alluvium", "status"]
ENTRYPOINT ["/usr/bin/alluvium"]
CMD ["start"]
