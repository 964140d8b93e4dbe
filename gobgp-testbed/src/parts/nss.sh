#!/usr/bin/env bash
# nss.sh PROGRAM MODULE_DIRECTORY: tests that a static vipcast resolves names and finds its home directory without the
# host's NSS modules. Run it in new mount, network and UTS namespaces; no name server is reachable there.
set -euo pipefail

program=$1
export LD_LIBRARY_PATH=$2
directory=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; rm -r "$directory"' EXIT

fail() {
    echo "$*" >&2
    cat "$directory/log" >&2
    exit 1
}

# replace FILE CONTENT: replaces a file in /etc.
replace() {
    printf '%b\n' "$2" >"$directory/$1"
    mount --bind "$directory/$1" "/etc/$1"
}

# expect_lookup NAME TEXT: starts vipcast with a VIP name, which must cause TEXT in the log and load no module.
expect_lookup() {
    # The background shell opens the log later. Until then, a line of the previous lookup could match.
    : >"$directory/log"
    "$program" manager --controlplane --address "$1" --interface lo --table --controlSocket "$directory/socket" \
        >"$directory/log" 2>&1 &
    local pid=$! deadline=$((SECONDS + 30))
    until grep -qF "$2" "$directory/log"; do
        kill -0 $pid 2>/dev/null || wait $pid || fail "vipcast exited with status $? while it resolved $1"
        [ $SECONDS -lt $deadline ] || fail "vipcast did not log '$2'"
        sleep 0.1
    done
    ! grep libnss_ "/proc/$pid/maps" || fail "vipcast loaded an NSS module to resolve $1"
    kill $pid
    wait $pid || fail "vipcast exited with status $? after it resolved $1"
}

ip link set lo up
hostname node-7
replace nsswitch.conf 'hosts: files myhostname dns\npasswd: myhostname files'
replace resolv.conf 'nameserver 127.0.0.1'
replace hosts '127.0.0.9 listed.test'
replace passwd 'root:x:0:0::/home/of-root:/bin/sh'
: >"$directory/log"
getent hosts node-7 >/dev/null || fail "the C library does not load the module, so this test would prove nothing"

expect_lookup missing.test 'failed to resolve VIP name missing.test'
expect_lookup listed.test 'resolves to 127.0.0.9'
expect_lookup api.localhost 'resolves to 127.0.0.1'
expect_lookup node-7 'resolves to 127.0.0.1'

# A command that exits at once leaves no time to read its maps. Opening this FIFO in place of the module would block it.
mkfifo "$directory/libnss_myhostname.so.2"
timeout 30 env -i LD_LIBRARY_PATH="$directory" "$program" status --cluster --context none >"$directory/log" 2>&1 || true
grep -qF /home/of-root/.kube/config "$directory/log" || fail "vipcast did not find its home directory in /etc/passwd"
