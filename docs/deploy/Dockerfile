# Build from the root of the repository:
#   docker build -f docs/deploy/Dockerfile -t raftkv:0.3.0 .
# With --build-arg SOURCE_COMMIT=$(git rev-parse HEAD), the program shows its commit.

FROM rust:1.100-bookworm AS build
WORKDIR /source
# Cargo reads the manifest of every workspace member, and so needs tests and benches too.
COPY Cargo.toml Cargo.lock ./
COPY benches benches
COPY frontends frontends
COPY proto proto
COPY src src
COPY storage storage
COPY tests tests
ARG SOURCE_COMMIT
RUN CARGO_PROFILE_PACKAGED_STRIP=debuginfo cargo build --profile packaged --locked --package raftkv

FROM debian:bookworm-slim
# The certificates verify object stores, and curl is for health checks.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates curl \
 && rm -rf /var/lib/apt/lists/*
# A new volume takes its owner from the directory on which it is mounted. Secrets are mounted below
# /etc/raftkv, and OpenShift runs the node under a user ID of its choice.
RUN groupadd --gid 10001 raftkv \
 && useradd --no-log-init --uid 10001 --gid raftkv --home-dir /var/lib/raftkv \
      --shell /usr/sbin/nologin raftkv \
 && install -d -o raftkv -g raftkv -m 0750 /var/lib/raftkv \
 && install -d -o raftkv -g raftkv -m 0755 /etc/raftkv
COPY --from=build /source/target/packaged/raftkv /usr/local/bin/raftkv
COPY LICENSE /usr/share/doc/raftkv/LICENSE
USER 10001:10001
WORKDIR /var/lib/raftkv
VOLUME /var/lib/raftkv
# All addresses, IPv6 and IPv4. That needs TLS and a password, or RAFTKV_INSECURE_LISTEN=true.
ENV RAFTKV_HOST=:: RAFTKV_DATA_DIR=/var/lib/raftkv/data
# Redis protocol, HTTP, and gRPC between nodes.
EXPOSE 7001 8001 9001
ENTRYPOINT ["raftkv"]
CMD ["serve"]
