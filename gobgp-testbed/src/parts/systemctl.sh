#!/bin/sh
# systemctl enable|restart|disable [OPTION..] SERVICE: a stand-in for systemd on testbed nodes. Every command stops the
# service if it is running. enable and restart then start it from the unit's ExecStart, EnvironmentFile and RuntimeDirectory.
set -eu
command=$1
[ "$command" != daemon-reload ] || exit 0
# The service is the last argument.
for service; do :; done
unit=/etc/systemd/system/$service.service
pid_file=/run/$service.pid

# unit_setting KEY: prints a value from the unit, without the "-" prefix that marks it as optional.
unit_setting() {
    sed -n "s/^$1=-\{0,1\}//p" "$unit"
}

if [ -e "$pid_file" ]; then
    old_pid=$(cat "$pid_file")
    kill "$old_pid" || true
    while kill -0 "$old_pid" 2>/dev/null; do sleep 0.05; done
    rm "$pid_file"
fi
case $command in
    enable | restart) ;;
    disable) exit ;;
    *) echo "systemctl: unsupported command $command" >&2 && exit 1 ;;
esac

runtime_directory=/run/$(unit_setting RuntimeDirectory)
mkdir -p "$runtime_directory"
set -a
# shellcheck source=/dev/null
. "$(unit_setting EnvironmentFile)"
command_line=$(unit_setting ExecStart)
# Strip the directory, so that the program is looked up in PATH.
# shellcheck disable=SC2086 # the variable holds several arguments
setsid ${command_line#/usr/bin/} </dev/null >>"/var/log/$service.log" 2>&1 &
pid=$!
echo "$pid" >"$pid_file"

# systemd would wait for the readiness notification of a Type=notify service. Wait for the control socket instead.
until [ -S "${control_socket:-}" ] || [ -n "$(find "$runtime_directory" -type s)" ]; do
    kill -0 "$pid" || exit 1
    sleep 0.05
done
