# shellcheck shell=bash
# The Rust API of the releases; see docs/operate/upgrading.md.
# Sourced by gobgp-testbed/run, which defines die, quiet, $repo, $cargo and $target.

# Latest first, because the later release wins where two disagree.
readonly API_RELEASES="79f0222 baa83df c922dc6"

# document_api DIRECTORY NAME: writes rustdoc's JSON for the library in DIRECTORY, with and without the daemon.
document_api() {
    local directory=$1 name=$2 variant features
    mkdir -p "$target/api"
    for variant in daemon pure; do
        features=()
        [ $variant = daemon ] || features=(--no-default-features)
        RUSTDOC=$repo/gobgp-testbed/api/rustdoc "$cargo" rustdoc --locked --manifest-path "$directory/Cargo.toml" \
            --target-dir "$target" --package vipcast --lib "${features[@]}" \
            -- -Z unstable-options --output-format json --document-hidden-items --cap-lints allow
        mv "$target/doc/vipcast.json" "$target/api/$name-$variant.json"
    done
}

api_tool() {
    type -P python3 >/dev/null || die "the API checks need Python 3.10 or later: apt-get install python3"
    python3 -B "$repo/gobgp-testbed/api/main.py" "$@"
}

check_exports() {
    document_api "$repo" current
    api_tool check "$target/api/current"
}

generate_api_test() {
    local commit builds=() directory=$TESTBED_CACHE/api
    for commit in $API_RELEASES; do
        rm -rf "$directory"
        mkdir -p "$directory"
        git -C "$repo" archive "$commit" | tar -x --touch -C "$directory"
        quiet "documenting the release $commit" document_api "$directory" "$commit"
        builds+=("$target/api/$commit")
    done
    rm -r "$directory"
    quiet "generating tests/released_api" api_tool generate "${builds[@]}"
}
