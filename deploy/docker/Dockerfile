# Build in the root of the checkout: docker build -f deploy/docker/Dockerfile -t galoo:0.5.0 .
# With --build-arg GALOO_COMMIT=$(git rev-parse --short=7 HEAD), `galoo --version` also prints the commit.
FROM rust:1.100-bookworm AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends clang libclang-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
ARG GALOO_COMMIT
# The allocator refuses to start on a kernel with larger pages than it was built for, and ARM hosts have up to 64 KiB.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    if [ "$(uname -m)" = aarch64 ]; then export JEMALLOC_SYS_WITH_LG_PAGE=16; fi; \
    cargo install --locked --path server --root /out && strip /out/bin/galoo

FROM debian:bookworm-slim
# The public CA certificates are for webhooks and object stores, and curl is for the health check.
# A new named volume inherits the owner of the directory that it is mounted on.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 galoo \
    && useradd --uid 10001 --gid galoo --home-dir /var/lib/galoo --no-create-home --shell /usr/sbin/nologin galoo \
    && install -d -m 755 /etc/galoo \
    && install -d -o galoo -g galoo -m 750 /var/lib/galoo /etc/galoo/certs /etc/galoo/operator
COPY --from=build /out/bin/galoo /usr/local/bin/galoo

# Numeric, so that Kubernetes can verify that the user is not root.
USER 10001:10001
WORKDIR /var/lib/galoo
# A subdirectory, because the root of a volume can hold other files, such as lost+found.
ENV GALOO_DATA_DIR=/var/lib/galoo/data \
    GALOO_CERTS_DIR=/etc/galoo/certs \
    GALOO_GRPC=0.0.0.0:7400 \
    GALOO_PG=0.0.0.0:5433 \
    GALOO_HTTP=0.0.0.0:7480
VOLUME /var/lib/galoo
EXPOSE 7400 5433 7480
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s \
    CMD ["curl", "--fail", "--silent", "--cacert", "/etc/galoo/certs/ca.crt", "https://localhost:7480/readyz"]
ENTRYPOINT ["galoo"]
CMD ["server"]
