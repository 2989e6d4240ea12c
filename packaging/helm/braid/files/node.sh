#!/usr/bin/env bash
# Restores, starts, probes and stops the node of a pod: node.sh restore LOCATION [FLAG…]|start|ready|wait-until-safe
#
# A node's id belongs to its volume, not to its pod: an id that returned with an empty disk could vote twice.
#
#   the volume holds a member  start that member
#   else, a cluster answers    join with a new id, and replace the earlier nodes at this pod's address
#   else                       start as an initial member
#
# The last guess is safe. A cluster forms only if all three initial members are empty, and a node exits when it learns that
# its id is taken. The next start then joins. Each id has its own directory, so this script never deletes a node's data.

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

require_zone() {
  [ -n "$BRAID_ZONE" ] || fail "this pod has no zone label: enable the API server's feature gate PodTopologyLabelsAdmission"
}

# Among more than three pods, the first three may share a zone.
require_three_pods() {
  [ "$(</etc/braid/config/replicas)" -eq 3 ] || fail "no cluster answers, and a new cluster needs node.replicas=3"
}

prepare_initial_member() {
  local others
  require_three_pods
  # Only this pod's zone must be in the right position: each node reports its own zone to the others.
  mapfile -t others < <(tr ' ' '\n' <<<"${ZONES:?}" | grep -vxF "$BRAID_ZONE")
  store_initial_member "${others[@]:0:ordinal}" "$BRAID_ZONE" "${others[@]:ordinal}"
}

# Takes the zones of the first three pods.
store_initial_member() {
  local zones=("$@") index places=() cluster=""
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
  require_zone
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
  as_node exec braid node --data-dir "$PWD/data"
}

# Runs a command with the settings of the node $id. `braid restore` has a flag --cluster of its own.
as_node() {
  local own="$volume/node-$id"
  BRAID_CLUSTER="$(<"$own/cluster")"
  export BRAID_CLUSTER
  "$@" --config /etc/braid/config/node.toml --node-id "$id" --client-advertise "$host:7070" --peer-advertise "$host:7071" \
    --tls-certificate "$own/node.pem" --tls-key "$own/node.key" \
    --peer-tls-certificate "$own/node.pem" --peer-tls-key "$own/node.key"
}

addresses() { getent ahosts "$1." | cut -d' ' -f1 | sort -u; }

# Prints the zones of the first three pods. Each zone has a Service that lists its pods.
zones_by_dns() {
  local zones pod index
  read -ra zones <<<"${ZONES:?}"
  for pod in 0 1 2; do
    for index in 0 1 2; do
      if comm -12 <(addresses "$(pod_host $pod)") <(addresses "${POD%-*}-zone-$index.${DOMAIN#*.}") | grep . >/dev/null; then
        echo "${zones[index]}"
      fi
    done
  done
}

# The same, from a cluster's status.
zones_by_status() {
  local pod
  for pod in 0 1 2; do objects <<<"$1" | grep -F "\"peer_address\":\"$(pod_host $pod):7071\"" | field zone; done
}

# Whether these are three different zones, with this pod's in its position.
are_plausible() {
  local zones=("$@")
  [ $# -eq 3 ] && [ "$(printf '%s\n' "$@" | sort -u | wc -l)" -eq 3 ] && [ "${zones[ordinal]}" = "$BRAID_ZONE" ]
}

# A restored catalog's log has one entry until two nodes elect a leader. The catalog is the first group of a status.
is_unused() { [ "$(grep -oE '"last_log_index":[0-9]+' <<<"$1" | sed -n 1p)" = '"last_log_index":1' ]; }

# Pod 0 restores first, and its node then tells the others the new cluster's id. A pod that finds the cluster in use restores
# nothing, and joins it: its id may have voted already, from a volume that is lost. restore LOCATION [FLAG…]
restore() {
  local status scratch zones=() flags=()
  require_zone
  if [ -n "$id" ]; then
    echo "not restoring: this volume holds node $id"
    return
  fi
  for (( ; ; )); do
    if status="$(braid cluster status --timeout 5s -o json 2>/dev/null)"; then
      if ! is_unused "$status"; then
        echo "not restoring: the cluster is in use, so this pod joins it"
        return
      fi
      require_three_pods
      mapfile -t zones < <(zones_by_status "$status")
      are_plausible "${zones[@]}" || fail "the restored cluster has its pods in the zones ${zones[*]}, but this one runs in $BRAID_ZONE"
      flags=(--cluster "$(field cluster_id <<<"$status")")
      break
    elif [ "$ordinal" -eq 0 ] && [ "$SECONDS" -lt 60 ]; then
      echo "waiting up to a minute for a cluster that is in use"
    elif [ "$ordinal" -eq 0 ]; then
      require_three_pods
      mapfile -t zones < <(zones_by_dns)
      ! are_plausible "${zones[@]}" || break
      echo "waiting for a pod in each zone"
    else
      echo "waiting for $(pod_host 0) to restore its node"
    fi
    sleep 2
  done
  scratch="$(mktemp -d)"
  store_initial_member "${zones[@]}"
  rm -r "$scratch"
  # An interrupted restore leaves a directory that no node has used.
  rm -rf "$volume/restoring"
  as_node braid restore "$@" "${flags[@]}" --data-dir "$volume/restoring"
  mv --no-target-directory --backup=numbered "$volume/restoring" "$volume/node-$id/data"
  sync --file-system "$volume"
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
  restore) restore "${@:2}" ;;
  start) start ;;
  ready) ready ;;
  wait-until-safe) wait_until_safe ;;
  *) fail "usage: node.sh restore LOCATION [FLAG...]|start|ready|wait-until-safe" ;;
esac
