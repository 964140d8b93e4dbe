#!/bin/bash
# Shows that the simulation finds known faults again. Makes each fix switchable in the working tree, builds once, runs
# the seeds without one fix at a time, and restores the sources. Fails unless each run breaks the expected property.
#
# With --patch, prints the switches as a patch and builds nothing. SIMULATION_SEEDS selects other seeds.
set -euo pipefail
cd "$(dirname "$0")/../.."

# Name | property that must break | file | function | what the function returns without the fix
fixes=(
    'slow-api|ServedAgain|src/ownership-core/placement/grace.rs|note_renewal|'
    'carrier-flap|ServedAgain|src/announcer/arp/announcements.rs|tolerates_flap|false'
    'api-restart|ServedAgain|src/ownership-core/placement/membership.rs|is_denied_briefly|false'
    'router-restart|NoMoveWithoutCause|src/ownership-core/election/recovery.rs|grace_until|None'
    'router-restart-services|NoMoveWithoutCause|src/ownership-core/placement/recovery.rs|shared|BTreeSet::new()'
    'graceful-restart|ServedAgain|src/ownership/stale_routes/sync.rs|lost_routes_end|None'
)

backup=$(mktemp -d)
trap 'cp -r "$backup/src" . && rm -r "$backup"' EXIT

for fix in "${fixes[@]}"; do
    IFS='|' read -r name _ file function value <<<"$fix"
    [ -e "$backup/$file" ] || cp --parents "$file" "$backup"
    switch="if std::env::var(\"DISABLED_FIX\").is_ok_and(|name| name == \"$name\") { return $value; }"
    FUNCTION=$function SWITCH=$switch perl -0pi -e '
        s/(?:const )?(\bfn $ENV{FUNCTION}\b[^{]*\{)/$1 $ENV{SWITCH}/ or warn "no fn $ENV{FUNCTION} in $ARGV\n"' "$file"
    grep -qF "$switch" "$file"
    if [ "${1-}" = --patch ]; then
        diff -u --label "a/$file" --label "b/$file" "$backup/$file" "$file" || true
    fi
done
[ "${1-}" != --patch ] || exit 0

seeds=${SIMULATION_SEEDS:-0..1000}
gobgp-testbed/run simulate "$seeds"

status=0
for fix in "${fixes[@]}"; do
    IFS='|' read -r name property _ <<<"$fix"
    output=$(DISABLED_FIX=$name gobgp-testbed/run simulate "$seeds" 2>&1 || true)
    count=$(grep -c "^  $property at " <<<"$output" || true)
    echo "$name: $count seeds break $property"
    [ "$count" -gt 0 ] || status=1
done
exit $status
