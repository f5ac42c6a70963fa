# Build with `docker build -t tristream .`. By default a container runs one node, as in docker-compose.yml;
# `docker run -p 127.0.0.1:4567:4567 tristream up` runs a whole cluster in one container.
# An image to publish: `--build-arg PROFILE=dist` makes the program of the packages, in a longer build.
# With `--build-arg TRISTREAM_COMMIT=$(git rev-parse --short HEAD)`, `tristream --version` names the commit.

# The workspace with empty crates. It changes only with the manifests, so an edited source file fetches and compiles no
# dependency again.
FROM rust:1.100-bookworm AS skeleton
WORKDIR /src
COPY . .
RUN find . -type f ! -name 'Cargo.*' ! -path './.cargo/*' ! -name lib.rs ! -name main.rs ! -path '*/benches/*' -delete \
    && find . -type d -empty -delete \
    && find . -name '*.rs' -exec sh -c 'echo "fn main() { }" | tee "$@" >/dev/null' sh {} +

FROM rust:1.100-bookworm AS builder
ARG PROFILE=release
WORKDIR /src
COPY --from=skeleton /src .
RUN cargo build --jobs "$(tr -d '\r' <.cargo/jobs | sh)" --profile "$PROFILE" --locked -p tristream-node
# The context also has the lab's sources. Their crates stay empty here, so a change to them does not rebuild this image.
COPY proto proto
COPY client client
COPY tools tools
COPY node node
COPY worker worker
ARG TRISTREAM_COMMIT
# The sources must be newer than the empty crates, whatever their times in the checkout are.
RUN find . -path ./target -prune -o -name '*.rs' -exec touch {} + \
    && cargo build --jobs "$(tr -d '\r' <.cargo/jobs | sh)" --profile "$PROFILE" --locked -p tristream-node \
    && install -D target/*/tristream /out/tristream

FROM debian:bookworm-slim AS runtime
# For docker-compose.yml: HAProxy is its one endpoint, and the lessons in its shell use curl.
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends curl haproxy \
    && rm -rf /var/lib/apt/lists/* /var/cache/apt
RUN useradd --system --uid 10001 --user-group --create-home --home-dir /var/lib/tristream tristream \
    && chmod 700 /var/lib/tristream \
    && install -d -o tristream -g tristream -m 700 /var/lib/tristream-tls /var/lib/tristream-secrets \
        /var/lib/tristream-secrets/worker /var/lib/tristream-buckets /var/lib/tristream-archive /var/lib/tristream-empty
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
EXPOSE 4560 4567 5567 6567
# Healthy means that the node serves requests and has the streams of TRISTREAM_STREAMS. A new node waits for the other two, and
# `up --wait` gives up on an unhealthy one, so the start may take long.
# A whole cluster in one container also serves without its first node, through the endpoint of `up`.
HEALTHCHECK --interval=3s --timeout=7s --start-period=5m --retries=5 CMD ["bash", "-c", \
    "ready() (exec 3<>/dev/tcp/127.0.0.1/$1 && printf 'GET /readyz HTTP/1.1\\r\\nHost: localhost\\r\\nConnection: close\\r\\n\\r\\n' >&3 && read -r -t 3 _ status _ <&3 && [ \"$status\" = 200 ]); \
    ready 4567 || { [ -d \"$TRISTREAM_UP_DIR\" ] && ready 4560; } || exit 1"]
ENTRYPOINT ["tristream"]
CMD ["node"]
