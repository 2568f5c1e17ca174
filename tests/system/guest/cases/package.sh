# shellcheck shell=bash
# The Debian package under systemd: from `raftkv init`, through an upgrade from the latest release, to a purge.
# shellcheck source=tests/system/guest/common.sh
source /payload/common.sh
configuration=/etc/raftkv/raftkv.toml
address=192.0.2.10
add_network
ip address add "$address/24" dev lan

redis() { REDISCLI_AUTH=$(<prod/certs/password) redis-cli --tls --cacert prod/certs/ca.pem -h "$address" -p 7001 "$@"; }
http() { curl -fsS --cacert prod/certs/ca.pem -u "default:$(<prod/certs/password)" "https://$address:8001$1"; }
# Prints the journal of the unit, from the last call of `mark` on.
mark() { journalctl --sync && cursor=$(journalctl --quiet --lines 1 --output json | jq -r .__CURSOR); }
journal() { journalctl --quiet --output cat --unit raftkv --after-cursor "$cursor" "$@"; }
has_restarted() { (($(unit NRestarts) >= $1)); }

step "the package installs without a compiler or procps, and starts nothing"
rm -f /usr/bin/kill
expect '' sh -c '! command -v cargo cc'
(cd /payload/dist && sha256sum --check --quiet --ignore-missing SHA256SUMS)
apt-get install --quiet --quiet /payload/dist/raftkv_*_amd64.deb >/dev/null
expect inactive unit ActiveState
expect 'raftkv 750' stat -c '%U %a' /var/lib/raftkv
expect '' ls /var/lib/raftkv
for file in man/man1/raftkv.1.gz bash-completion/completions/raftkv zsh/vendor-completions/_raftkv \
  doc/raftkv/{copyright,third-party-licences.gz}; do test -s "/usr/share/$file"; done

step "raftkv init writes the files of a node"
raftkv init --out prod "A=$address" >/dev/null 2>&1
install -m 640 -g raftkv prod/A/* /etc/raftkv

step "the latest release serves with these files"
dpkg --install --force-confold /payload/old.deb >/dev/null 2>&1
systemctl enable --quiet --now raftkv
eventually OK redis set old data
old_version=$(raftkv --version | head -n 1) old_process=$(unit MainPID)

step "an upgrade asks nothing, keeps the configuration and the running node, and a restart keeps the data"
dpkg --install /payload/dist/raftkv_*_amd64.deb >/dev/null
cmp "$configuration" prod/A/raftkv.toml
expect "$old_process" unit MainPID
test "$(raftkv --version | head -n 1)" != "$old_version"
systemctl restart raftkv
eventually data redis get old
raftkv cluster upgrade --config prod/admin.toml >/dev/null
expect OK redis set k v
expect '*"value":"v"*' http /kv/k
expect 'leader in term *' unit StatusText

step "a reload reads the TLS files again"
mark
raftkv certs --renew --out prod/certs "A=$address" >/dev/null
install -m 640 -g raftkv prod/certs/A.pem /etc/raftkv/node.pem
install -m 640 -g raftkv prod/certs/A.key /etc/raftkv/node.key
systemctl reload raftkv
eventually '*reloaded*' journal

step "systemd restarts a killed node, but not one that a client has shut down"
systemctl kill --signal KILL raftkv
eventually '' has_restarted 1
eventually v redis get k
redis shutdown
eventually inactive unit ActiveState
eventually inactive systemctl show --value --property ActiveState raftkv-retry
expect inactive unit ActiveState

step "the node serves once its address arrives, however many starts have failed"
mark
# Such a short limit causes a warning.
configure_unit Environment=RAFTKV_SCRIPT_TIME_LIMIT_MS=99
ip address delete "$address/24" dev lan
expect '*failed*' sh -c '! systemctl start raftkv'
eventually '' has_restarted 12
ip address add "$address/24" dev lan
eventually v redis get k

step "the journal has errors and warnings under their priorities"
expect "*cannot listen on $address*" journal --priority err
expect '*WARN*script-time-limit-ms*' journal --priority warning..warning
expect '*INFO*serving*' journal --priority info..info
if journal --priority warning | grep -E 'INFO|<[0-7]>'; then false; fi

step "the node serves once its key file arrives"
systemctl stop raftkv
mv /etc/raftkv/node.key .
expect '*failed*' sh -c '! systemctl start raftkv'
eventually '' has_restarted 1
mv node.key /etc/raftkv
eventually v redis get k

step "an invalid configuration is not tried again"
mark
echo 'max-memory = 1' >>"$configuration"
expect '*failed*' sh -c '! systemctl restart raftkv'
eventually failed unit ActiveState
expect '*unknown key "max-memory"*' journal --priority err
sed -i '$d' "$configuration"

step "root restores a backup, and the service opens it"
systemctl start raftkv
eventually OK redis set k backed-up
raftkv backup --config prod/admin.toml cluster.backup >/dev/null 2>&1
expect OK redis set k later
systemctl stop raftkv
mv /var/lib/raftkv/data old-data
raftkv restore cluster.backup --config "$configuration" --replace >/dev/null 2>&1
systemctl start raftkv
eventually backed-up redis get k

step "the proxy's service is off by default, serves with the files of raftkv init, and cannot read the node's key"
expect disabled systemctl show --value --property UnitFileState raftkv-proxy
install -D -m 640 -g raftkv-proxy -t /etc/raftkv/proxy prod/proxy/*
systemctl enable --quiet --now raftkv-proxy
eventually backed-up env REDISCLI_AUTH="$(<prod/certs/password)" redis-cli get k
runuser -u raftkv-proxy -- test ! -r /etc/raftkv/node.key
expect ready curl -fsS http://127.0.0.1:6380/readyz

step "an upgrade of the package reloads the proxy, and keeps its process and its connections"
proxy() { systemctl show --value --property "$1" raftkv-proxy; }
# ask DESCRIPTOR COMMAND: sends a command on an open connection, and prints the first line of its reply.
ask() { printf '%s\r\n' "$2" >&"$1" && timeout 100 head -n 1 <&"$1"; }
exec 7<>/dev/tcp/127.0.0.1/6379
expect '+OK*' ask 7 "auth $(<prod/certs/password)"
process=$(proxy MainPID)
dpkg --install /payload/dist/raftkv_*_amd64.deb >/dev/null
eventually '*the proxy has reloaded*' journalctl --quiet --output cat --unit raftkv-proxy
expect "$process" proxy MainPID
expect /usr/bin/raftkv readlink "/proc/$process/exe"
expect ':1*' ask 7 'incr reloads'

step "a reload fails on an invalid configuration, and otherwise opens a new Unix socket"
settings=/etc/raftkv/proxy/proxy.toml
sed -i 's|^listen = .*|listen = ["localhost:6379", "/run/raftkv-proxy/redis.sock"]\nbad = 1|' "$settings"
expect '*failed*' sh -c '! systemctl reload raftkv-proxy'
sed -i '/^bad = 1/d' "$settings"
systemctl reload raftkv-proxy
eventually 1 env REDISCLI_AUTH="$(<prod/certs/password)" redis-cli -s /run/raftkv-proxy/redis.sock get reloads
expect ':2*' ask 7 'incr reloads'

step "a restart and a crash of the proxy keep its listening socket"
socket() { ss --listening --extended --no-header src 127.0.0.1:6379 | grep -o 'ino:[0-9]*'; }
inode=$(socket)
systemctl restart raftkv-proxy
expect "$inode" socket
systemctl kill --signal KILL raftkv-proxy
expect 2 env REDISCLI_AUTH="$(<prod/certs/password)" redis-cli -s /run/raftkv-proxy/redis.sock get reloads
expect "$inode" socket

step "a purge stops the proxy and the node, and keeps the data"
expect '*kept the data in /var/lib/raftkv*' dpkg --purge raftkv
expect inactive unit ActiveState
expect inactive systemctl show --value --property ActiveState raftkv-proxy
test ! -e /usr/bin/raftkv -a ! -e "$configuration"
expect raftkv stat -c %U /var/lib/raftkv/data/IDENTITY
