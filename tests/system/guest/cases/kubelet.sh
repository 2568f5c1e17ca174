# shellcheck shell=bash
# The chart's pod under a kubelet and containerd, on a pod network that has only IPv6.
#
# There is no API server, so the pod is a static pod: host paths take the place of its Secrets, and an
# empty directory that of its claim.
# shellcheck source=tests/system/guest/common.sh
source /payload/common.sh
show_logs() {
  journalctl --no-pager --quiet --lines 15 --unit kubelet --unit containerd
  tail -n 20 /var/log/pods/*/raftkv/*.log
}
add_network

step "containerd imports the image archive"
mkdir -p /etc/cni/net.d /etc/containerd
cat >/etc/cni/net.d/pods.conflist <<'END'
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "pods", "isGateway": true,
  "ipam": {"type": "host-local", "ranges": [[{"subnet": "fd00:1::/64"}]]}
}]}
END
cat >/etc/containerd/config.toml <<'END'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/sandbox:1"
cni.bin_dir = "/usr/lib/cni"
END
systemctl start containerd
for archive in /payload/dist/raftkv-*-image-amd64.tar /payload/sandbox.tar; do
  ctr --namespace k8s.io images import "$archive" >/dev/null
done

step "the pod passes its probes"
jq -r '.[] | select(.kind? == "Secret") | .metadata.name as $name | .data | to_entries[]
  | "/secrets/\($name)/\(.key) \(.value)"' /payload/chart.json |
  while read -r path value; do base64 -d <<<"$value" | install -D -m 440 -g 10001 /dev/stdin "$path"; done
mkdir pods
# The kubelet appends the name of its node to that of a static pod, which gives raftkv-0.
jq '(map(select(.kind? == "ConfigMap") | {(.metadata.name): .data}) | add) as $maps
  | .[] | select(.kind? == "StatefulSet").spec.template
  | . + {apiVersion: "v1", kind: "Pod"} | .metadata.name = "raftkv"
  | .spec.volumes |= map(if .secret then {name, hostPath: {path: "/secrets/\(.secret.secretName)"}} else . end)
  | .spec.volumes += [{name: "data", emptyDir: {}}]
  | .spec.containers[].env[] |= (.valueFrom.configMapKeyRef as $it
    | if $it then {name, value: $maps[$it.name][$it.key]} else . end)' /payload/chart.json >pods/raftkv.json
cat >kubelet.yaml <<'END'
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
staticPodPath: /root/pods
cgroupDriver: cgroupfs
enableServer: false
address: 127.0.0.1
readOnlyPort: 10255
authentication: {webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
makeIPTablesUtilChains: false
END
systemd-run --quiet --unit kubelet /payload/kubelet --config /root/kubelet.yaml --hostname-override 0
pod() { curl -fsS http://127.0.0.1:10255/pods | jq -r ".items[0].status | $1"; }
eventually true pod '.containerStatuses[0].ready'
expect 0 pod '.containerStatuses[0].restartCount'

step "the pod answers both protocols at its IPv6 address"
address=$(pod .podIP)
expect 'fd00:1::*' echo "$address"
ca=/secrets/raftkv-tls/ca.pem password=$(</secrets/raftkv-password/password)
redis() { REDISCLI_AUTH=$password redis-cli --tls --cacert "$ca" -h "$address" -p 7001 "$@"; }
expect OK redis set k v
expect '*"value":"v"*' curl -fsS --cacert "$ca" -u "default:$password" --resolve "raftkv:8001:[$address]" \
  https://raftkv:8001/kv/k

step "the kubelet restarts a killed container, which keeps its data"
ctr --namespace k8s.io tasks kill --signal KILL "$(pod '.containerStatuses[0].containerID' | sed 's#.*/##')"
eventually '1 true' pod '.containerStatuses[0] | "\(.restartCount) \(.ready)"'
expect v redis get k

step "a deleted pod stops cleanly"
# The kubelet deletes the log together with the pod.
ln /var/log/pods/*/raftkv/1.log last.log
rm pods/raftkv.json
eventually '* stopped' tail -n 1 last.log
