# shellcheck shell=bash
# The image, the Compose file and the Dockerfile under Docker, on a system without IPv6.
# Kernel options: ipv6.disable=1
# shellcheck source=tests/system/guest/common.sh
source /payload/common.sh
show_logs() { docker ps --all --quiet | xargs -r -n 1 docker logs --tail 15; }
add_network
systemctl start docker

step "the image archive loads, and a container answers both protocols"
image=$(docker load --input /payload/dist/raftkv-*-image-amd64.tar | sed -n 's/^Loaded image: //p')
docker run --detach --name single --env RAFTKV_NODE_ID=A --env RAFTKV_INSECURE_LISTEN=true \
  --publish 127.0.0.1:7001:7001 --publish 127.0.0.1:8001:8001 "$image" >/dev/null
eventually OK redis-cli -p 7001 set k v
expect '*"value":"v"*' curl -fsS http://127.0.0.1:8001/kv/k
step "the image has the programs of the chart and the manual, and certificates for object stores"
# shellcheck disable=SC2016  # The container's shell expands the variable.
docker exec single sh -ec 'for it in awk cmp curl getent install printenv tar; do command -v $it; done
  getent hosts localhost; id raftkv; grep -q CERTIFICATE /etc/ssl/certs/ca-certificates.crt' >/dev/null
docker stop single >/dev/null
expect 0 docker inspect --format '{{.State.ExitCode}}' single
docker rm --volumes single >/dev/null

step "Compose starts three nodes from the loaded image"
# The guest is too slow for the default election timeout, and for a health check every five seconds.
cat >slow.yaml <<'END'
x-slow: &slow
  environment: {RAFTKV_ELECTION_TIMEOUT_MS: "8000"}
  healthcheck: {interval: 10m, start_interval: 30s, timeout: 60s, start_period: 20m}
services: {raftkv-a: *slow, raftkv-b: *slow, raftkv-c: *slow}
END
export COMPOSE_FILE=/payload/source/docs/deploy/compose.yaml:slow.yaml
compose() { docker compose --progress quiet "$@"; }
compose up --wait
compose cp raftkv-a:/etc/raftkv/ca.pem ca.pem
REDISCLI_AUTH=$(compose exec -T raftkv-a cat /etc/raftkv/password)
export REDISCLI_AUTH
redis() { redis-cli --tls --cacert ca.pem -p "$@"; }
eventually OK redis 7002 set greeting hello
expect hello redis 7003 get greeting
expect 'NOAUTH*' env -u REDISCLI_AUTH redis-cli --tls --cacert ca.pem -p 7001 get greeting
expect '*raftkv-a:7001*raftkv-b:7001*raftkv-c:7001*' compose exec raftkv-a raftkv cluster status

step "no node has the CA's key, and an import has a temporary directory"
compose exec raftkv-a sh -ec 'test ! -e /etc/raftkv/ca.key
  raftkv backup data.backup; raftkv import data.backup --replace; mktemp' >/dev/null 2>&1

step "a second 'up' recreates no node"
containers=$(compose ps --quiet)
compose up --detach
expect "$containers" compose ps --quiet

step "the others serve while the leader's container is gone, and lookups of its name time out"
leader=$(curl -fsS --cacert ca.pem https://localhost:8001/readyz | jq -r .leader)
compose kill "raftkv-${leader,}"
if [ "$leader" = A ]; then survivor=7002; else survivor=7001; fi
eventually OK redis "$survivor" set survived yes

step "the data, the CA and the password outlast 'down'"
compose down
compose up --wait
for port in 7001 7002 7003; do eventually yes redis "$port" get survived; done
compose down --volumes

step "Compose builds a missing image from the Dockerfile, with the settings of the archive's image"
# The guest has neither a registry nor Rust. The base is the archive's first layer with Debian's useradd,
# `apt-get` does nothing, and `cargo` copies the released binary.
settings() { docker inspect "$image" | jq -S '.[0].Config | {User, WorkingDir, Volumes, Env, ExposedPorts, Entrypoint, Cmd}'; }
released=$(settings)
docker rmi "$image" >/dev/null
archive=$(echo /payload/dist/raftkv-*-image-amd64.tar)
tar -xOf "$archive" "$(tar -xOf "$archive" manifest.json | jq -r '.[0].Layers[0]')" | docker import - base >/dev/null
mkdir -p stand-in/{debian/usr/bin,rust}
{ echo /usr/sbin/{useradd,groupadd} && ldd /usr/sbin/{useradd,groupadd} | grep -o '/lib/x86[^ ]*' | sed 's#^#/usr#'; } |
  xargs -n 1 | sort -u | xargs cp --parents --target-directory stand-in/debian
ln -s true stand-in/debian/usr/bin/apt-get
tar -xzf /payload/dist/raftkv-*.tar.gz -C stand-in/rust --strip-components 2 --wildcards '*/bin/raftkv'
printf '#!/bin/sh\ninstall -D /usr/bin/raftkv target/packaged/raftkv\n' | install /dev/stdin stand-in/rust/cargo
mapfile -t bases < <(awk '/^FROM/ { print $2 }' /payload/source/docs/deploy/Dockerfile)
printf 'FROM base\nCOPY . /\n' | docker build --quiet --tag "${bases[1]}" --file - stand-in/debian >/dev/null
printf 'FROM %s\nCOPY . /usr/bin\n' "${bases[1]}" | docker build --quiet --tag "${bases[0]}" --file - stand-in/rust >/dev/null
compose up --exit-code-from setup setup >/dev/null
diff <(echo "$released") <(settings)
