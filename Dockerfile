# Build with `docker build -t tristream .`. By default a container runs one node, as in docker-compose.yml;
# `docker run -p 127.0.0.1:4567:4567 tristream up` runs a whole cluster in one container.
# An image to publish: `--build-arg PROFILE=dist` makes the program of the packages, in a longer build.

FROM rust:1.95-bookworm AS builder
ARG PROFILE=release
WORKDIR /src
# Dependencies are a layer of their own: an edited source file fetches and compiles none of them again.
COPY Cargo.toml Cargo.lock clippy.toml rustfmt.toml ./
COPY proto/Cargo.toml proto/Cargo.toml
COPY client/Cargo.toml client/Cargo.toml
COPY client/cli/Cargo.toml client/cli/Cargo.toml
COPY node/Cargo.toml node/Cargo.toml
COPY node/allocator/Cargo.toml node/allocator/Cargo.toml
COPY node/aws/Cargo.toml node/aws/Cargo.toml
COPY node/security/Cargo.toml node/security/Cargo.toml
COPY node/tables/Cargo.toml node/tables/Cargo.toml
COPY worker/Cargo.toml worker/Cargo.toml
COPY worker/agent/Cargo.toml worker/agent/Cargo.toml
COPY worker/jobs/Cargo.toml worker/jobs/Cargo.toml
COPY worker/sql/Cargo.toml worker/sql/Cargo.toml
COPY cluster-tests/Cargo.toml cluster-tests/Cargo.toml
COPY cluster-tests/interpose/Cargo.toml cluster-tests/interpose/Cargo.toml
COPY cluster-tests/planted/Cargo.toml cluster-tests/planted/Cargo.toml
COPY xtask/Cargo.toml xtask/Cargo.toml
RUN mkdir -p proto/src client/src client/cli/src node/src node/aws/src node/security/src node/tables/src node/benches \
        node/allocator/src worker/src worker/agent/src worker/jobs/src worker/sql/src \
        cluster-tests/src cluster-tests/interpose/src cluster-tests/planted/src xtask/src \
    && touch proto/src/lib.rs client/src/lib.rs client/cli/src/lib.rs node/src/lib.rs node/aws/src/lib.rs \
        node/allocator/src/lib.rs node/security/src/lib.rs node/tables/src/lib.rs \
        worker/src/lib.rs worker/agent/src/lib.rs worker/jobs/src/lib.rs worker/sql/src/lib.rs \
        cluster-tests/src/lib.rs cluster-tests/interpose/src/lib.rs cluster-tests/planted/src/lib.rs \
    && echo 'fn main() {}' | tee proto/build.rs node/src/main.rs node/benches/log.rs node/benches/log_figures.rs \
        node/benches/encodings.rs xtask/src/main.rs >/dev/null \
    && cargo build --profile "$PROFILE" --locked -p tristream-node
COPY proto proto
COPY client client
COPY node node
COPY worker worker
# Newer than the empty stand-ins above, whatever the clock of the checkout says.
RUN touch proto/build.rs proto/src/lib.rs client/src/lib.rs client/cli/src/lib.rs node/src/lib.rs \
        node/allocator/src/lib.rs node/aws/src/lib.rs node/security/src/lib.rs node/tables/src/lib.rs node/src/main.rs \
        worker/src/lib.rs worker/agent/src/lib.rs worker/jobs/src/lib.rs worker/sql/src/lib.rs \
    && cargo build --profile "$PROFILE" --locked -p tristream-node \
    && install -D target/*/tristream /out/tristream

FROM debian:bookworm-slim AS runtime
RUN useradd --system --uid 10001 --user-group --create-home --home-dir /var/lib/tristream tristream \
    && chmod 700 /var/lib/tristream \
    && install -d -o tristream -g tristream -m 700 /var/lib/tristream-tls /var/lib/tristream-secrets \
        /var/lib/tristream-secrets/worker /var/lib/tristream-buckets
# For destinations and KMS over https.
COPY --from=builder /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=builder /out/tristream /usr/local/bin/tristream
USER tristream
WORKDIR /var/lib/tristream
# A named volume mounted here starts with this directory's owner and mode, so only the node can access it.
VOLUME /var/lib/tristream
ENV TRISTREAM_DATA_DIR=/var/lib/tristream
# Published ports arrive at the container's own address, not on loopback. For the same reason, callers outside the
# container cannot inject faults without a token. The peer ports of `up` stay on loopback.
ENV TRISTREAM_UP_LISTEN=0.0.0.0
ENV TRISTREAM_UP_DIR=/var/lib/tristream/tristream-data
EXPOSE 4567 5567 6567
# Healthy means that the node serves requests and has the streams of TRISTREAM_STREAMS. The image has no curl.
HEALTHCHECK --interval=3s --timeout=3s --start-period=20s --retries=5 CMD ["bash", "-c", \
    "exec 3<>/dev/tcp/127.0.0.1/4567 && printf 'GET /readyz HTTP/1.1\\r\\nHost: localhost\\r\\nConnection: close\\r\\n\\r\\n' >&3 && read -r _ status _ <&3 && [ \"$status\" = 200 ]"]
ENTRYPOINT ["tristream"]
CMD ["node"]
