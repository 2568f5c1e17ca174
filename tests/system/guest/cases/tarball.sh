# shellcheck shell=bash
# The tarball under systemd, installed as the manual says: its documentation, its example configuration,
# and late and full disks.
# shellcheck source=tests/system/guest/common.sh
source /payload/common.sh
configuration=/etc/raftkv/raftkv.toml
share=/usr/local/share

step "the manual's commands start a node, whose ports are served when systemctl returns"
ln -s /payload/dist/raftkv-*.tar.gz .
bash -ec "$(manual tarball)" 2>/dev/null
expect OK redis-cli -p 7001 set k v
expect '*"value":"v"*' curl -fsS http://127.0.0.1:8001/kv/k
systemctl reload raftkv
eventually '*SIGHUP*' journalctl --quiet --unit raftkv
systemctl stop raftkv

step "the manual pages, the completions, the licences and the chart are installed"
expect "*$configuration*" zcat "$share/man/man1/raftkv.1.gz"
expect '*config*' zcat "$share/man/man1/raftkv-serve.1.gz"
expect '*RAFTKV_ENDPOINT*' zcat "$share/man/man1/raftkv-cluster-status.1.gz"
expect --config bash -c ". $share/bash-completion/completions/raftkv
  COMP_WORDS=(raftkv serve --conf) COMP_CWORD=2; _raftkv raftkv --conf serve; echo \$COMPREPLY"
for notice in '==== tokio ' 'Tokio Contributors' PUC-Rio 'Microsoft Corporation, Daan Leijen'; do
  zgrep -q "$notice" "$share/doc/raftkv/third-party-licences.gz"
done
test -e "$share/doc/raftkv/docs/operate/install.md"
diff -r "$share/doc/raftkv/docs/deploy/helm" /payload/source/docs/deploy/helm

step "with the example's settings for a cluster, systemctl start does not wait for the other nodes"
cp "$configuration" single.toml
raftkv certs --out certs A=host-a B=host-b >/dev/null
(cd certs && echo secret >password && bash -ec "$(manual secrets)")
# start_without PATTERN: starts an empty node with all commented settings, except those that match.
start_without() {
  rm -rf /var/lib/raftkv/*
  sed -E "/^#($1) /d; s/^#([a-z])/\1/" single.toml >"$configuration"
  systemctl start raftkv
}
start_without join
expect 'waiting for a leader' unit StatusText
systemctl stop raftkv
start_without 'grpc-peers|auto-join'
expect 'waiting to join the cluster' unit StatusText

step "that node joins a cluster of the example's settings, and stays stopped once it is removed"
printf '127.0.0.1 host-a\n127.0.0.2 host-b\n' >>/etc/hosts
systemctl stop raftkv
# The service is B, and the first node, A, runs beside it.
sed -E '/^#join /d; s/^#([a-z])/\1/; s/, B = .*/ }/; s/^host = .*/host = "127.0.0.1"/; s#/var/lib/raftkv#/root/a#
  s#/etc/raftkv/node#/root/certs/A#' single.toml >a.toml
systemd-run --quiet --unit first --property Type=notify raftkv serve --config /root/a.toml --election-timeout-ms 5000
(cd certs && bash -ec "$(manual secrets | sed 's/A\./B./')")
sed -i 's/^node-id = .*/node-id = "B"/; s/^host = .*/host = "127.0.0.2"\nelection-timeout-ms = 5000/' "$configuration"
rm -rf /var/lib/raftkv/*
systemctl start raftkv
eventually 'following A in term *' unit StatusText
eventually '*' raftkv cluster remove B --config a.toml
eventually inactive unit ActiveState
systemctl stop first
cp single.toml "$configuration"

failed_starts() { journalctl --quiet --unit raftkv --grep 'Dependency failed' | wc -l; }
has_failed_starts() { (($(failed_starts) >= $1)); }

step "a node whose data disk is missing does not start, and stays stopped when told to"
rm -rf /var/lib/raftkv/*
# An earlier failure of the node itself must not prevent the retries.
echo 'unknown = 1' >"$configuration"
expect '*failed*' sh -c '! systemctl start raftkv'
eventually inactive systemctl show --value --property ActiveState raftkv-retry
expect failed unit ActiveState
cp single.toml "$configuration"
units=/run/systemd/system device='dev-disk-by\x2dlabel-late.device'
printf '[Mount]\nWhat=/dev/disk/by-label/late\nWhere=/var/lib/raftkv\n' >"$units/var-lib-raftkv.mount"
mkdir "$units/$device.d"
printf '[Unit]\nJobRunningTimeoutSec=3\n' >"$units/$device.d/timeout.conf"
systemctl daemon-reload
expect '*dependency*' sh -c '! systemctl start raftkv'
eventually '' has_failed_starts 2
systemctl stop raftkv
eventually inactive systemctl show --value --property ActiveState raftkv-retry
expect '' systemctl list-jobs --no-legend raftkv.service

step "the node starts once its data disk arrives, however many mounts have timed out"
before=$(failed_starts)
expect '*dependency*' sh -c '! systemctl start raftkv'
eventually '' has_failed_starts $((before + 3))
expect '' ls /var/lib/raftkv
mkfs.xfs -q -L late /dev/vdb
eventually OK redis-cli -p 7001 set k v

driver=/sys/bus/virtio/drivers/virtio_blk disk=$(basename "$(readlink /sys/block/vdb/device)")
for file_system in xfs btrfs; do
  step "the node returns with its data after its $file_system disk is detached and attached again"
  systemctl stop raftkv var-lib-raftkv.mount
  "mkfs.$file_system" -q -f -L late /dev/vdb >/dev/null
  udevadm settle
  systemctl start raftkv
  eventually OK redis-cli -p 7001 set k "$file_system"
  echo "$disk" >"$driver/unbind"
  eventually '@(inactive|failed)' systemctl show --value --property ActiveState var-lib-raftkv.mount
  echo "$disk" >"$driver/bind"
  eventually "$file_system" redis-cli -p 7001 get k
done

step "the node stays stopped when an operator stops the mount"
systemctl stop var-lib-raftkv.mount
expect $'inactive\n\ninactive' systemctl show --value --property ActiveState raftkv raftkv-retry
expect '' ls /var/lib/raftkv
rm "$units/var-lib-raftkv.mount"
systemctl daemon-reload

head -c 1M /dev/urandom >value
push() { timeout 120 redis-cli -p 7001 -x rpush list <value; }
for file_system in xfs btrfs; do
  step "a node on a full $file_system disk restarts, names the cause, stops when told to, and loses no write"
  "mkfs.$file_system" -q -f /dev/vdb >/dev/null
  mount /dev/vdb /var/lib/raftkv
  systemctl start raftkv
  eventually 1 push
  # btrfs finds some more space after a sync, and for small writes.
  for block in 1M 1M 4K; do
    dd if=/dev/zero of=/var/lib/raftkv/ballast bs=$block oflag=append conv=notrunc 2>/dev/null || sync
  done
  expect OK redis-cli -p 7001 set small write
  # Recovery overwrites the rest of the last segment with zeros.
  systemctl kill --signal KILL raftkv
  eventually write redis-cli -p 7001 get small
  acknowledged=1
  while reply=$(push) && [[ $reply =~ ^[0-9]+$ ]]; do acknowledged=$reply; done
  echo "after $acknowledged writes: $reply"
  eventually '*disk_full*' curl -sS http://127.0.0.1:8001/readyz
  expect '*no space for the log*' journalctl --quiet --unit raftkv --invocation 0 --priority err
  systemctl stop raftkv
  expect '@(success|exit-code)' unit Result
  rm /var/lib/raftkv/ballast
  systemctl start raftkv
  eventually '[0-9]*' push
  test "$(redis-cli -p 7001 llen list)" -gt "$acknowledged"
  systemctl stop raftkv
  umount /var/lib/raftkv
done
