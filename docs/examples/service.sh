#!/bin/sh
# Sets up and restarts vipcast's systemd service; see docs/install/without-kubernetes.md. Run it as root, in the directory
# with the example files. A step that depends on `vipcast-check` changes nothing if that finds a problem.
set -eu

readonly VARIABLES=/etc/default/vipcast WITNESS_SOCKET=/var/lib/vipcast/vipcast.sock

die() {
    echo "$0: $*" >&2
    exit 1
}

# check [OPTION..]: prints the report of vipcast-check, and keeps it. Warnings, the exit code 2, are expected.
check() {
    code=0
    report=$(vipcast-check "$@") || code=$?
    printf '%s\n' "$report"
}

report_has() {
    printf '%s\n' "$report" | grep -Eq "$1"
}

require_healthy() {
    report_has '^ok +health check' || die "the health check fails, so nothing is changed"
}

add_health_check() {
    printf '%s\n' "control_plane_health_check_address=$1" control_plane_health_check_period_seconds=1 | tee -a $VARIABLES
}

wait_until_ready() {
    timeout 60 sh -c 'until vipcast status --ready >/dev/null; do sleep 1; done' ||
        die "vipcast is not ready after a minute; see vipcast status"
}

# install_files CONFIGURATION KEY: a replaced file remains as NAME.~1~.
install_files() {
    install --backup=numbered -m 600 "$1" "$2" /etc/
    cp --backup=numbered vipcast.service /etc/systemd/system/
    systemctl daemon-reload
    echo "config_file=/etc/$(basename "$1")" | tee -a $VARIABLES
}

start() {
    check
    [ "$code" = 0 ] || [ "$code" = 2 ] || die "the check has found an error, so vipcast is not started"
    systemctl enable --now vipcast
    vipcast status
}

# enable_health_check URL
enable_health_check() {
    check --controlPlaneHealthCheckAddress "$1"
    require_healthy
    report_has '^ok +members' || die "not all members answer, so nothing is changed"
    add_health_check "$1"
    systemctl restart vipcast
    wait_until_ready
    echo ready
}

# The drain is stored beside the control socket, so that moves out of /run, which a reboot clears.
start_witness() {
    mkdir -p /etc/systemd/system/vipcast.service.d
    printf '[Service]\nStateDirectory=vipcast\nStateDirectoryMode=0700\n' | tee /etc/systemd/system/vipcast.service.d/witness.conf
    echo control_socket=$WITNESS_SOCKET | tee -a $VARIABLES
    systemctl daemon-reload
    systemctl enable --now vipcast
    vipcast drain --persistent --controlSocket $WITNESS_SOCKET
}

# replace_keepalived URL: server1, keepalived's master, is switched last, so it alone may refuse the connection.
replace_keepalived() {
    check --controlPlaneHealthCheckAddress "$1"
    require_healthy
    report_has '^ok +members|^WARNING +members +server1 [^;]*refused[^;]*$' ||
        die "a member other than server1 does not answer, so nothing is changed"
    ! report_has 'outside the subnets' || die "the VIP is in no subnet of this host, so nothing is changed"
    add_health_check "$1"
    systemctl disable --now keepalived
    systemctl enable --now vipcast
    wait_until_ready
    echo switched
}

# restart [OPTION..]: the options are for `vipcast status`. An unhealthy member votes too, so the wait also ends for one.
restart() {
    check
    report_has '^ok +members' || die "the file is invalid or not all members answer, so vipcast is not restarted"
    systemctl restart vipcast
    until status=$(vipcast status --ready "$@" 2>&1) || echo "$status" | grep 'state: unhealthy'; do sleep 1; done
}

case "${1:-} $#" in
    "install 3") install_files "$2" "$3" ;;
    "start 1") start ;;
    "health-check 2") enable_health_check "$2" ;;
    "witness 1") start_witness ;;
    "replace-keepalived 2") replace_keepalived "$2" ;;
    "restart "*) shift && restart "$@" ;;
    *) die "usage: install CONFIGURATION KEY | start | health-check URL | witness | replace-keepalived URL | restart [OPTION..]" ;;
esac
