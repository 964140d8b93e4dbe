# shellcheck shell=bash
# The Rust API of the releases; see docs/operate/upgrading.md.
# Sourced by gobgp-testbed/run, which defines die, quiet, $repo, $cargo, $target, $everything and $DEV_FEATURES.

# Latest first, because the later release wins where two disagree.
readonly API_RELEASES="79f0222 baa83df c922dc6"

# document_api DIRECTORY NAME ARGUMENT..: writes rustdoc's JSON for the library in DIRECTORY, with and without the daemon.
# The arguments select the packages and features of the first.
document_api() {
    local manifest=(--manifest-path "$1/Cargo.toml")
    document_library "$2-daemon" "${manifest[@]}" "${@:3}"
    document_library "$2-pure" "${manifest[@]}" --package vipcast --no-default-features
}

# document_library NAME ARGUMENT..
document_library() {
    mkdir -p "$target/api"
    RUSTDOC=$repo/gobgp-testbed/api/rustdoc "$cargo" doc --locked --target-dir "$target" --no-deps --lib "${@:2}"
    mv "$target/doc/vipcast.json" "$target/api/$1.json"
}

api_tool() {
    type -P python3 >/dev/null || die "the API checks need Python 3.10 or later: apt-get install python3"
    python3 -B "$repo/gobgp-testbed/api/main.py" "$@"
}

check_exports() {
    # With these features, the dependencies are those that clippy has checked.
    document_api "$repo" current "${everything[@]}" "${DEV_FEATURES[@]}"
    api_tool check "$target/api/current"
}

generate_api_test() {
    local commit builds=() directory=$TESTBED_CACHE/api
    for commit in $API_RELEASES; do
        rm -rf "$directory"
        mkdir -p "$directory"
        git -C "$repo" archive "$commit" | tar -x --touch -C "$directory"
        quiet "documenting the release $commit" document_api "$directory" "$commit" --package vipcast
        builds+=("$target/api/$commit")
    done
    rm -r "$directory"
    quiet "generating tests/released_api" api_tool generate "${builds[@]}"
}
