#!/bin/sh
# Decides whether MetalLB or vipcast acts on MetalLB's objects; see docs/install/from-metallb.md. Needs kubectl and jq.
# It adds requirements to the objects' node selectors. Only vipcast sees the label vipcast.io/speaker on the nodes.
set -eu

# The seconds that one program gets to stop before the other starts. A router refuses a second session, but nothing
# else keeps MetalLB from answering ARP too early.
L2_PAUSE=${L2_PAUSE:-0.4}
BGP_PAUSE=${BGP_PAUSE:-0.1}

namespace=${METALLB_NAMESPACE:-metallb-system}

# In a wrong namespace nothing would be reserved, and both programs would announce. A cluster may lack one of the kinds.
require_objects() {
    names=$(kubectl --namespace "$namespace" get l2advertisements.metallb.io,bgppeers.metallb.io --output name) || exit
    [ -z "$names" ] || return 0
    echo "$0: the namespace $namespace has no L2Advertisement and no BGPPeer; set METALLB_NAMESPACE to MetalLB's" >&2
    exit 1
}

# edit RESOURCE MODE: prints the objects with the selectors of this mode.
edit() {
    objects=$(kubectl --namespace "$namespace" get "$1.metallb.io" --output json) || exit
    if [ "$(printf '%s' "$objects" | jq '.items | length')" = 0 ]; then
        require_objects
        echo "the namespace $namespace has no $1; nothing to edit" >&2
    fi
    printf '%s' "$objects" | jq --arg mode "$2" '
        def metallb: {key: "vipcast.io/speaker", operator: "DoesNotExist"};
        def vipcast: {key: "vipcast.io/speaker", operator: "Exists"};
        def unlabelled: {key: "vipcast.io/handover", operator: "DoesNotExist"};
        def handed_over: {key: "vipcast.io/handover", operator: "In", values: ["vipcast"]};

        # A selector without the requirements of an earlier run.
        def original:
            .matchExpressions = [.matchExpressions[]? | select(.key | IN(vipcast.key, handed_over.key) | not)]
            | if .matchExpressions == [] then del(.matchExpressions) else . end;

        # Selectors are alternatives, and all requirements of one must hold.
        def restricted:
            if $mode == "metallb" then .matchExpressions += [metallb]
            elif $mode == "vipcast" then .matchExpressions += [vipcast]
            elif $mode == "nobody" then .matchExpressions += [metallb, vipcast]
            elif $mode == "by-node" then
                (.matchExpressions += [metallb, unlabelled]), (.matchExpressions += [vipcast, handed_over])
            else . end;

        .items[]
        | del(.metadata.resourceVersion)
        | ([.spec.nodeSelectors[]? | original] | unique | if . == [] then [{}] else . end) as $selectors
        | .spec.nodeSelectors = [$selectors[] | restricted]
        | if .spec.nodeSelectors == [{}] then del(.spec.nodeSelectors) else . end'
}

replace() {
    kubectl replace --validate=false --filename -
}

patch_node() {
    kubectl patch node "$node" --type merge --patch-file /dev/stdin
}

# in_turn COMMAND FIRST SECOND PAUSE: runs the command with each input, if there is any. The second process starts early
# and waits for its input, so that kubectl's startup does not lengthen the pause.
in_turn() {
    [ -n "$2" ] || return 0
    { printf '%s' "$2" | "$1" >&2 && sleep "$4" && printf '%s' "$3"; } | "$1"
}

label() {
    printf '{"metadata": {"labels": {"vipcast.io/handover": %s}}}' "$1"
}

# move_node VALUE: closes the node's sessions, and then gives its label this JSON value.
move_node() {
    require_objects
    in_turn patch_node "$(label '"nobody"')" "$(label "$1")" "$BGP_PAUSE"
}

node=${2:-}
case "$*" in
    "l2advertisements metallb" | "l2advertisements vipcast" | "l2advertisements reset" | "bgppeers by-node" | "bgppeers reset")
        edited=$(edit "$1" "$2")
        [ -z "$edited" ] || printf '%s' "$edited" | replace
        ;;
    "l2advertisements back")
        stopped=$(edit "$1" nobody)
        edited=$(edit "$1" metallb)
        in_turn replace "$stopped" "$edited" "$L2_PAUSE"
        ;;
    "node $node vipcast") move_node '"vipcast"' ;;
    "node $node back") move_node null ;;
    *)
        echo "usage: $0 l2advertisements metallb|vipcast|back|reset" >&2
        echo "       $0 bgppeers by-node|reset" >&2
        echo "       $0 node NAME vipcast|back" >&2
        exit 2
        ;;
esac
