#!/bin/sh
# Stores a BGP password, which it reads from its input; see docs/operate/changes.md#passwords.
# KEY is the last part of the path from which the pods read it, such as bgp-10.77.0.1.
set -eu

readonly DIRECTORY=/etc/kubernetes/vipcast

read_password() {
    printf 'Password: '
    read -r password || password=
    : "${password:?is empty}"
}

# node KEY: for the static pod of this node, as root. A running pod logs password_changed within 2 s.
store_on_node() {
    read_password
    install -d -m 700 $DIRECTORY
    printf %s "$password" | install -m 600 /dev/stdin "$DIRECTORY/$1.new"
    mv "$DIRECTORY/$1.new" "$DIRECTORY/$1"
}

# secret KEY: for a DaemonSet.
store_in_secret() {
    read_password
    printf '{"data": {"%s": "%s"}}' "$1" "$(printf %s "$password" | base64 | tr -d '\n')" |
        kubectl -n kube-system patch secret vipcast --patch-file /dev/stdin
}

# wait DAEMONSET: waits up to three minutes until each pod has read the Secret, or has started since its last change.
wait_for_pods() {
    times=$(kubectl -n kube-system get secret vipcast -o 'jsonpath={..managedFields[*].time}')
    since=$(echo "$times" | tr ' ' '\n' | sort | tail -n 1)
    total=$(kubectl -n kube-system get daemonset "$1" -o 'jsonpath={.status.desiredNumberScheduled}')
    for _ in $(seq 36); do
        count=$(kubectl -n kube-system logs -l "app.kubernetes.io/name=$1" --prefix --tail -1 --since-time "$since" |
            awk '/password_changed|event"?[=:]"starting"/ && !seen[$1]++ {n++} END {print n+0}')
        echo "$count of $total pods have read the password"
        [ "$count" != "$total" ] || return 0
        sleep 5
    done
    echo "$0: do not change the router yet; if no pod has read the password, check its key" >&2
    exit 1
}

case "${1:-} $#" in
    "node 2") store_on_node "$2" ;;
    "secret 2") store_in_secret "$2" ;;
    "wait 2") wait_for_pods "$2" ;;
    *) echo "usage: $0 node KEY | secret KEY | wait DAEMONSET" >&2 && exit 2 ;;
esac
