# shellcheck shell=bash
# Functions of the cases, which run in the guest. A case ends at its first command that fails.
set -Eeuo pipefail
cd /root
export DEBIAN_FRONTEND=noninteractive

# A case defines this function again, to print the logs that explain its failure.
show_logs() { journalctl --no-pager --quiet --lines 40 --unit raftkv; }
trap '[ "$BASH_SUBSHELL" != 0 ] || { echo "failed in line $LINENO: $BASH_COMMAND" && show_logs; }' ERR

# step TEXT: names the behaviour that the following commands check.
step() { echo "* $*"; }

# expect PATTERN COMMAND...: fails unless the command succeeds, and its output matches the glob pattern.
expect() {
  local output status=0
  output=$("${@:2}" 2>&1) || status=$?
  # shellcheck disable=SC2053  # The pattern is a glob.
  [[ $status = 0 && $output = $1 ]] && return
  printf '%s: expected %s, but got status %s and: %s\n' "${*:2}" "$1" "$status" "${output:0:2000}"
  return 1
}

# eventually PATTERN COMMAND...: repeats `expect` until it passes. Starting a program is slow in the
# guest, so frequent attempts would take the processor from the nodes.
eventually() {
  local deadline=$((SECONDS + 400))
  until expect "$@" >/dev/null; do
    ((SECONDS < deadline)) || { expect "$@"; return; }
    sleep 3
  done
}

# Gives the guest a default route, on which all packets are lost.
add_network() {
  ip link add name lan type dummy
  ip address add 192.0.2.1/24 dev lan
  ip link set lan up
  ip route add default via 192.0.2.254
}

# Prints a property of the service raftkv.
unit() { systemctl show --value --property "$1" raftkv; }

# configure_unit LINE...: adds settings to the service raftkv, until the next call.
configure_unit() {
  mkdir -p /run/systemd/system/raftkv.service.d
  printf '%s\n' '[Service]' "$@" >/run/systemd/system/raftkv.service.d/test.conf
  systemctl daemon-reload
}

# Prints the shell block that follows the comment $1 on the page about installation.
manual() { sed -n "/^<!-- $1 -->/,/^\`\`\`\$/{/^<!--/d; /^\`\`\`/d; p}" /payload/source/docs/operate/install.md; }
