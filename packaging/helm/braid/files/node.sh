#!/usr/bin/env bash
# Starts, probes and stops the node of a pod: node.sh start|ready|wait-until-safe
#
# A node's id belongs to its volume, not to its pod: an id that returned with an empty disk could vote twice.
#
#   the volume holds a member  start that member
#   else, a cluster answers    join with a new id, and replace the earlier nodes at this pod's address
#   else                       start as an initial member
#
# The last guess is safe. A cluster forms only if all three initial members are empty, and a node exits when it learns that
# its id is taken. The next start then joins. Each id has its own directory, so this script never deletes data.

set -euo pipefail
shopt -s nullglob

volume=/var/lib/braid
ordinal="${POD##*-}"
pod_host() { echo "${POD%-*}-$1.$DOMAIN"; }
host="$(pod_host "$ordinal")"
at_this_pod="\"peer_address\":\"$host:7071\""
active='"standing":"(member|draining)"'

fail() {
  echo "$*" >&2
  exit 1
}

# The image has no jq. These put each innermost JSON object on a line, and print one field of each line.
objects() { grep -oE '\{([^{}"]|"([^"\\]|\\.)*")*\}'; }
field() { sed -nE "s/.*\"$1\":(\"([^\"]*)\"|([^\",}]+)).*/\2\3/p"; }

ask_self() { braid "$@" --endpoint "https://$host:7070" --timeout 3s -o json; }

# Prints the id of the node on this volume that belongs to a cluster, if there is one.
member_id() {
  local identity
  for identity in "$volume"/node-*/data/identity.json; do
    # An unreadable identity counts as a member's: the node reports it, and a person decides.
    grep -q '"cluster": *null' "$identity" || basename "${identity%/data/*}" | cut -d- -f2
  done
}

# Stores the certificate in DIRECTORY and the setting `cluster` for the node $id: store DIRECTORY CLUSTER
store() {
  mkdir -p "$volume/node-$id/data"
  cp "$1"/node.{pem,key} "$volume/node-$id"
  echo "$2" >"$volume/node-$id/cluster"
  sync --file-system "$volume"
}

prepare_initial_member() {
  local zones index places=() cluster=""
  # Among more than three pods, the first three may share a zone.
  [ "$(</etc/braid/config/replicas)" -eq 3 ] || fail "no cluster answers, and a new cluster needs node.replicas=3"
  # Only this pod's zone must be in the right position: each node reports its own zone to the others.
  mapfile -t zones < <(tr ' ' '\n' <<<"${ZONES:?}" | grep -vxF "$BRAID_ZONE")
  zones=("${zones[@]:0:ordinal}" "$BRAID_ZONE" "${zones[@]:ordinal}")
  for index in 0 1 2; do
    places+=(--node "${zones[index]}=$(pod_host $index)")
    cluster+=";id=$((index + 1)),zone=${zones[index]},peer=$(pod_host $index):7071,client=$(pod_host $index):7070"
  done
  braid cluster init "$scratch/plan" --name "${POD%-*}" "${places[@]}" >/dev/null
  cp /etc/braid/secret/ca.{pem,key} "$scratch/plan"
  braid cluster certify "$scratch/plan" >/dev/null
  id=$((ordinal + 1))
  store "$scratch/plan/node-$id" "${cluster#;}"
}

active_nodes() { braid node list --timeout 5s -o json | objects | grep -E "$active"; }

# Pods that join at once are offered the same id, and all but one would exit. So added pods take turns, but none waits for ever.
await_turn() {
  local deadline=$((SECONDS + 20 * (ordinal - $(wc -l <<<"$1"))))
  until [ "$SECONDS" -ge "$deadline" ] || active_nodes | grep -F "\"$(pod_host $((ordinal - 1))):7071\"" >/dev/null; do
    sleep 1
  done
}

prepare_new_member() {
  local members="$1" zone contact invitation peer
  for zone in $(grep -F "$at_this_pod" <<<"$members" | field zone); do
    [ "$zone" = "$BRAID_ZONE" ] || fail "this pod must replace a node of zone $zone, but runs in $BRAID_ZONE"
  done
  # A new node refuses a list in which an address has changed its id, as this pod's may have. So list one live member.
  contact="$(grep -vF "$at_this_pod" <<<"$members" | grep '"live":true' | shuf -n 1)" || fail "no other node is live"
  peer="$(field peer_address <<<"$contact")"
  invitation="$(braid cluster invite --valid 5m -o json | field invitation)"
  id="$(braid node join "$invitation" "$BRAID_ZONE=$host" --installed-in "$scratch" -o json | field node)"
  store "$scratch" "id=$(field node <<<"$contact"),zone=$(field zone <<<"$contact"),peer=$peer,client=${peer%:*}:7070"
}

# The catalog says what is left to do, so a restart at any point resumes it. The cluster refuses to replace a node that answers.
replace_predecessors() {
  local nodes old
  nodes="$(ask_self node list 2>/dev/null | objects)" || return
  for old in $(grep -F "$at_this_pod" <<<"$nodes" | grep -E "$active" | field node); do
    [ "$old" -ge "$id" ] || braid cluster replace-node --from "$old" --to "$id" --no-wait || return
  done
}

start() {
  local members scratch
  [ -n "$BRAID_ZONE" ] || fail "this pod has no zone label: enable the API server's feature gate PodTopologyLabelsAdmission"
  if [ -z "$id" ]; then
    scratch="$(mktemp -d)"
    if members="$(active_nodes)"; then
      await_turn "$members"
      prepare_new_member "$members"
    else
      prepare_initial_member
    fi
    rm -r "$scratch"
  fi
  until replace_predecessors; do sleep 2; done &
  cd "$volume/node-$id"
  exec braid node --config /etc/braid/config/node.toml --node-id "$id" --cluster "$(<cluster)" --data-dir "$PWD/data" \
    --client-advertise "$host:7070" --peer-advertise "$host:7071" \
    --tls-certificate "$PWD/node.pem" --tls-key "$PWD/node.key" \
    --peer-tls-certificate "$PWD/node.pem" --peer-tls-key "$PWD/node.key"
}

# /readyz is not enough: it says that the node serves calls, not that another node may stop.
ready() {
  local status node lag
  ask_self node ready
  status="$(ask_self cluster status | objects)"
  # A drained node leaves the Service before it is removed, because a removed node fails calls.
  grep -E "$active" <<<"$status" | sed '/"standing":"draining"/{/"groups":\[\]/d}' | field node | grep -x "$id" >/dev/null ||
    fail "node $id is drained, or not a member"
  for node in $(grep -F "$at_this_pod" <<<"$status" | field node); do
    for lag in $(grep '"voter":true' <<<"$status" | grep -E "\"node\":${node}[,}]" | field lag); do
      [ "$node" = "$id" ] || fail "node $id has not taken over all replicas of node $node"
      # The limit of `braid safe-to-stop`.
      [[ "$lag" != null && "$lag" -le 1000 ]] || fail "node $id has not caught up: a replica's lag is ${lag/null/unknown}"
    done
  done
}

# The Service is gone, although DNS works.
is_uninstalled() { ! getent hosts "$DOMAIN." && getent hosts "kubernetes.default.${DOMAIN#*.*.}."; }

# A disruption budget holds back only evictions. A rolling update may delete a pod while another one is down.
wait_until_safe() {
  local errors=0
  sleep 5 # for the Service to stop sending new connections
  # A node that repeatedly can't answer has no quorum to protect.
  until [ "$SECONDS" -ge "$SAFE_STOP_SECONDS" ] || [ "$errors" -ge 5 ] || is_uninstalled; do
    ask_self safe-to-stop "$id" >/proc/1/fd/1 2>&1 && return
    errors=$(($? == 4 ? 0 : errors + 1)) # 4 means no
    sleep 2
  done
}

id="$(member_id)"
case "$1" in
  start) start ;;
  ready) ready ;;
  wait-until-safe) wait_until_safe ;;
  *) fail "usage: node.sh start|ready|wait-until-safe" ;;
esac
