# shellcheck shell=bash
# The gate, the full suite and the static checks; see docs/CONTRIBUTING.md.
# Sourced by gobgp-testbed/run, which defines its helpers, $repo, $cargo, $target, $testbed, $bin, $logs and $everything.

readonly GATE_SEEDS=2000 FULL_SUITE_SEEDS=5000 CARGO_DENY=0.20.2
# For each program of tests. --full needs several minutes.
readonly UNIT_TEST_LIMIT=30m
readonly LINTERS="
shellcheck      shellcheck
"

run_test() {
    local tier=() counts=() names=() released=
    if [ "$*" = --quick ]; then
        run_quick_test
        return
    fi
    while [ $# -gt 0 ]; do
        case $1 in
            --quick) die "test: --quick takes no other arguments" ;;
            --all) tier=(--all) ;;
            --released) released=yes ;;
            # proptest reads the variable. Without it, each test keeps its own number of cases.
            --full) export PROPTEST_CASES=${PROPTEST_CASES:-20000} ;;
            --repeat | --workers)
                [[ ${2:-} =~ ^[1-9][0-9]*$ ]] || die "test: $1 takes a number of at least 1, got '${2:-}'"
                counts+=("$1" "$2")
                shift
                ;;
            --area)
                [[ ${2:-} =~ ^[A-Za-z] ]] || die "test: --area takes an area from \`gobgp-testbed/run list\`, got '${2:-}'"
                names+=(--area "$2")
                shift
                ;;
            -*) die "test: unknown option '$1'" ;;
            *) names+=("$1") ;;
        esac
        shift
    done

    [ -z "$released" ] || [ ${#names[@]} -gt 0 ] || die "test: --released needs the names of scenarios, or --area"
    if [ ${#names[@]} -gt 0 ]; then
        check_prerequisites
        select_kubernetes "${tier[@]}"
        build_testbed
        build_prerequisites "${tier[@]}" "${names[@]}"
        [ -z "$released" ] || select_latest_release
        unlock
        verbose "scenarios" "$testbed" test "${tier[@]}" "${counts[@]}" "${names[@]}"
        print_summary
        return
    fi

    run_tests_before_scenarios "${tier[@]}"
    verbose "scenarios" run_logged_scenarios "${tier[@]}" "${counts[@]}"
    wait_for_jobs
    # The lints ran in another process, so their warning is in their log.
    unchecked=$(sed -n '/^==> NOT CHECKED/ { s/^==> //; N; p; q }' "$(log_file "job lints")")
    print_summary
    print_test_count "unit tests that need root" "unit tests"
    print_scenario_count "scenarios"
    print_seed_count "job simulation"
}

# Makes the scenarios run the latest release, which is the only one that the gate needs.
select_latest_release() {
    local commit
    commit=$("$testbed" prerequisites | sed -n 's/^release-//p')
    build_release "$commit"
    [ -x "$bin/vipcast-$commit" ] || die "this checkout lacks the release $commit; run git fetch --unshallow"
    # The shells of the nodes find the program by its usual name.
    VIPCAST_BIN=$TESTBED_CACHE/released/vipcast
    mkdir -p "${VIPCAST_BIN%/*}"
    ln --force "$bin/vipcast-$commit" "$VIPCAST_BIN"
}

# After an interrupt, the testbed still prints while it cleans up.
run_logged_scenarios() {
    "$testbed" test "$@" | tee --ignore-interrupts "$(log_file "scenarios")"
}

# run_tests_before_scenarios [--all]: also starts the checks that run in the CPU time which the scenarios leave.
run_tests_before_scenarios() {
    local seeds=$GATE_SEEDS
    [ $# -eq 0 ] || seeds=$FULL_SUITE_SEEDS
    check_prerequisites
    check_formatting
    install_packages "$LINTERS"
    [ $# -eq 0 ] || install_packages "$PACKAGING$PLATFORM_PACKAGES"
    [ $# -eq 0 ] || quiet "linking on an Arm workstation" check_arm_workstation
    build_tests "$@"
    seed_lint_directory
    start_spare_job "lints" lint "$@"
    build_prerequisites "$@"
    unlock

    # These come first. After the other tests, they would wait for the simulation's build, which holds cargo's lock.
    quiet "unit tests that need root" run_root_tests
    # Its whole output is shown on failure, because each line may be a cell of the outage table that has changed.
    failure_lines=+1 start_spare_job "simulation" simulate all "0..$seeds"
    quiet "unit tests" run_unit_tests
    if [ $# -gt 0 ]; then
        lock
        quiet "release packaging" check_packaging
        quiet "the Debian package under systemd" check_under_systemd
        unlock
        start_spare_job "Docker commands" docker
    fi
    quiet "the demo" "$testbed" demo
}

# build_tests [--all]
build_tests() {
    select_kubernetes "$@"
    # The compilers have long phases on one core, so Go and Rust are built side by side.
    start_job "Go programs" build_go_programs "$@"
    build_testbed --tests
    wait_for_jobs
}

build_go_programs() {
    provide_kubernetes
    if [ $# -eq 0 ]; then
        select_gate_programs
    else
        build_programs
        build_metallb
    fi
}

run_quick_test() {
    check_prerequisites
    select_kubernetes
    check_formatting
    # This compiles the library and its tests side by side.
    quiet "building the unit tests" "$cargo" test --locked "${everything[@]}" --lib --test imports --no-run
    build_testbed
    build_prerequisites --quick
    unlock

    start_job "unit tests" run_library_tests
    quiet "one scenario per mode" "$testbed" test --quick
    quiet "clippy" check_lints
    wait_for_jobs
    print_summary
    print_test_count "job unit tests"
    print_scenario_count "one scenario per mode"
}

# build_prerequisites ARGUMENT..: provides the programs that `testbed test` runs with these arguments.
build_prerequisites() {
    local prerequisites prerequisite
    prerequisites=$("$testbed" prerequisites "$@")
    provide_kubernetes
    grep -qx full-suite <<<"$prerequisites" || select_gate_programs
    for prerequisite in $prerequisites; do
        case $prerequisite in
            full-suite)
                install_packages "$FULL_SUITE_PACKAGES"
                build_programs
                ;;
            current-routers) provide_current_routers ;;
            machine) build_machine ;;
            metallb) build_metallb ;;
            release-*) build_release "${prerequisite#release-}" ;;
            *) die "the testbed asks for the unknown prerequisite '$prerequisite'" ;;
        esac
    done
}

# run_unit_tests [ARGUMENT..]: some tests wait for timers, so several share a CPU.
run_unit_tests() {
    local -x RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((4 * $(nproc)))}
    # A test cannot time itself out while the code spins in its thread. The output names it after 60 seconds.
    local runner="target.'cfg(unix)'.runner = 'timeout --verbose --foreground $UNIT_TEST_LIMIT'"
    "$cargo" test --locked --config "$runner" "${everything[@]}" "$@"
}

# These are ignored by default. They get a process of their own, because each program that they start briefly holds
# other tests' sockets.
run_root_tests() {
    run_unit_tests --lib -- --ignored
}

run_library_tests() {
    run_unit_tests --lib
    run_root_tests
}

# ---- static checks -------------------------------------------------------------------------------------------------

run_lint() {
    [ $# -eq 0 ] || [ "$*" = --all ] || die "lint accepts only --all, got '$*'"
    require_rust
    require_go
    install_packages "$LINTERS"
    seed_lint_directory
    target=$target/lint
    export CARGO_TARGET_DIR=$target
    check_formatting
    quiet "clippy" check_lints
    quiet "the program without its test features" check_shipped_features
    quiet "shellcheck" shellcheck --severity=warning --external-sources --check-sourced \
        gobgp-testbed/{run,debian/*,src/parts/*.sh} .ci/run docs/examples/{*.sh,vipcast-check}
    quiet "gofmt and go vet" check_go "$@"
    # The fuzz targets are outside the workspace. Without --locked, this command updates their lock file.
    quiet "lock file of the fuzz targets" "$cargo" update --locked --workspace --manifest-path bgp-fixtures/fuzz/Cargo.toml
    if [ $# -gt 0 ]; then
        quiet "the demo's part of the testbed" "$cargo" check --locked --package gobgp-testbed --no-default-features
        check_dependencies
    fi
    print_summary
}

# Cargo locks a target directory, so the lints have their own, and run beside the other builds. It starts with the
# dependencies that are built already, of which the lints need the macros and the build scripts.
seed_lint_directory() {
    local seed=$target/lint.seed/debug
    [ ! -d "$target/lint" ] && [ -d "$target/debug/deps" ] || return 0
    rm -rf "$target/lint.seed"
    mkdir -p "$seed/deps"
    cp -a "$target"/debug/{.fingerprint,build} "$seed"
    find "$target/debug/deps" -maxdepth 1 -type f ! -name '*vipcast*' ! -name '*testbed*' \
        \( -name 'lib*' -o -name '*.d' \) -exec cp -al -t "$seed/deps" {} +
    mv "$target/lint.seed" "$target/lint"
}

check_formatting() {
    local component
    for component in fmt clippy; do
        "$cargo" $component --version >/dev/null 2>&1 ||
            die "rustfmt and clippy are needed: rustup component add rustfmt clippy"
    done
    quiet "formatting" "$cargo" fmt --all --check
}

check_lints() {
    "$cargo" clippy --locked "${everything[@]}" --all-targets -- -D warnings
}

# Every other build of the gate enables the helpers for tests, which the shipped program must not need.
check_shipped_features() {
    "$cargo" clippy --locked --package vipcast --bin vipcast -- -D warnings
}

# check_go [--all]: vetting a program compiles its dependencies, so the gate vets only the one that it builds.
check_go() {
    local unformatted programs=(./pause)
    [ $# -eq 0 ] || programs+=(./etcd)
    unformatted=$(gofmt -l gobgp-testbed/programs/{etcd,pause})
    [ -z "$unformatted" ] || die "run gofmt -w on $unformatted"
    env "${GO_ENVIRONMENT[@]}" go vet -C gobgp-testbed/programs "${programs[@]}"
}

check_dependencies() {
    cargo_tool cargo-deny "$CARGO_DENY" "2 to 6 minutes on two cores"
    local deny=("$bin/cargo-deny" --locked --workspace --config .deny.toml)
    quiet "licences, banned crates, sources" "${deny[@]}" check --hide-inclusion-graph bans licenses sources
    check_advisories "${deny[@]}"
}

# The advisory database is on GitHub. If it is unreachable, report that now and again in the summary.
check_advisories() {
    if timeout 120 "$@" fetch db >"$logs/advisory-db.log" 2>&1; then
        quiet "known vulnerabilities" "$@" check --disable-fetch advisories
    else
        unchecked="NOT CHECKED: known vulnerabilities. The advisory database (https://github.com/RustSec/advisory-db)
    could not be fetched ($logs/advisory-db.log); run \`gobgp-testbed/run lint --all\` with access to GitHub."
        say "$unchecked"
    fi
}

# ---- summary ---------------------------------------------------------------------------------------------------------

print_summary() {
    say "finished without failures in $((SECONDS / 60)) min $((SECONDS % 60)) s"
    [ -z "${unchecked:-}" ] || say "$unchecked"
}

# print_count NAME PROGRAM LABEL..: prints what the awk program finds in the logs of these steps.
print_count() {
    local label files=() count
    for label in "${@:3}"; do
        files+=("$(log_file "$label")")
    done
    count=$(awk "$2" "${files[@]}")
    [ -n "$count" ] || die "found no count of $1 in ${files[*]}"
    printf '    %-11s%s\n' "$1:" "$count"
}

print_test_count() {
    print_count tests '
        /^test result: / { passed += $4; failed += $6 }
        END { if (passed) print passed " passed, " failed " failed" }' "$@"
}

print_scenario_count() {
    print_count scenarios '
        /^[0-9]+ retried / { retried = $1 }
        /^[0-9]+ passed, / { print $0 ", " retried " retried" }' "$1"
}

print_seed_count() {
    print_count seeds 'sub(/^seeds [0-9.]+: /, "")' "$1"
}
