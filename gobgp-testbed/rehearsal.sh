# shellcheck shell=bash
# Rehearses a release without compiling it. Sourced by gobgp-testbed/run after release.sh.
#
# The Containerfile, buildah, helm, gh and the registry are the real ones. cargo and GitHub's API are stand-ins.

readonly REHEARSAL_PACKAGES="$PUBLISHERS
docker-registry docker-registry
curl            curl
lowdown         lowdown
openssl         openssl
python3         /usr/bin/python3
apache2-utils   htpasswd
"

run_rehearse() {
    require_no_arguments rehearse "$@"
    require_root
    lock
    require_rust
    require_go
    install_packages "$REHEARSAL_PACKAGES"
    select_kubernetes
    provide_kubernetes
    # The packages take their manual page and shell completions from this binary.
    build_testbed
    unlock
    rehearse
    print_summary
}

rehearse() (
    local image release architecture platform rust_target triplet
    # Stand-in images must not be mistaken for real ones.
    target=$(mktemp -d)
    servers=()
    trap 'stop_heartbeat; kill "${servers[@]}" 2>/dev/null || true; wait; rm -r "$target"' EXIT
    export GH_REPO=Owner/vipcast GH_TOKEN=rehearsal REGISTRY_USER=rehearsal
    start_registry
    start_release_page
    image=$(image_name "$registry/$GH_REPO")
    release=$target/release

    write_stand_in_cargo "$target/cargo"
    mkdir -p "$target/image"
    for architecture in amd64 arm64 armhf; do
        read -r _ platform rust_target triplet <<<"$(architecture $architecture)"
        quiet "building a stand-in image for $architecture" \
            build_stand_in "$platform" "$rust_target" "$triplet" "$target/image/vipcast-$(version)-$architecture.tar" "$(version)"
    done
    assemble_artifacts "$release" "$image"
    write_checksums "$release"

    publish "$release" "$image"
    say "publishing again, as a restarted job does"
    publish "$release" "$image"
    quiet "checking the registry" check_registry "$image"
    quiet "checking the release page" check_release_page "$release" "$image"
)

# Starts a registry with TLS and a password, and sets $registry to its address.
start_registry() {
    local port
    port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
    registry=127.0.0.1:$port
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 1 -subj /CN=registry \
        -addext subjectAltName=IP:127.0.0.1 -keyout "$target/key.pem" -out "$target/certificate.pem" 2>/dev/null
    htpasswd -Bbn "$REGISTRY_USER" "$GH_TOKEN" >"$target/htpasswd"
    cat >"$target/registry.yaml" <<CONFIG
version: 0.1
storage: {filesystem: {rootdirectory: $target/registry}}
auth: {htpasswd: {realm: rehearsal, path: $target/htpasswd}}
http: {addr: "$registry", tls: {certificate: $target/certificate.pem, key: $target/key.pem}}
CONFIG
    docker-registry serve "$target/registry.yaml" >"$logs/registry.log" 2>&1 &
    servers+=($!)
    export SSL_CERT_FILE=$target/certificate.pem
    registry_get "" --retry 30 --retry-delay 1 --retry-connrefused >/dev/null 2>&1 ||
        die "the registry did not start; see $logs/registry.log"
}

# registry_get PATH [CURL_OPTION..]
registry_get() {
    curl --silent --show-error --fail --cacert "$SSL_CERT_FILE" --user "$REGISTRY_USER:$GH_TOKEN" \
        "${@:2}" "https://$registry/v2/$1"
}

# gh sends all requests to the mock's Unix socket.
start_release_page() {
    export GH_CONFIG_DIR=$target/gh GH_NO_UPDATE_NOTIFIER=1
    mkdir "$GH_CONFIG_DIR" "$target/page"
    echo "http_unix_socket: $target/github.sock" >"$GH_CONFIG_DIR/config.yml"
    python3 "$repo/gobgp-testbed/src/parts/github.py" "$target/github.sock" "$target/page" 2>"$logs/github.log" &
    servers+=($!)
}

# write_stand_in_cargo CARGO_HOME: the "binary" that it builds contains the name of its Rust target.
write_stand_in_cargo() {
    mkdir -p "$1/bin"
    cat >"$1/bin/cargo" <<'CARGO'
#!/bin/sh
while [ "${1:?no --target}" != --target ]; do shift; done
mkdir -p "target/$2/dist"
echo "$2" >"target/$2/dist/vipcast"
CARGO
    chmod +x "$1/bin/cargo"
}

# As in the CI container, the toolchain is not in the home directory.
build_stand_in() {
    mkdir -p "$target/home"
    HOME=$target/home CARGO_HOME=$target/cargo build_image "$@"
}

# check_registry IMAGE: each platform gets its own binary, and the chart uses the image.
check_registry() {
    local path=${1#*/} index architecture platform rust_target manifest layer found
    path=${path%:*}
    index=$(registry_get "$path/manifests/$(version)" --header 'Accept: application/vnd.oci.image.index.v1+json')
    echo "$index"
    for architecture in amd64 arm64 armhf; do
        read -r _ platform rust_target _ <<<"$(architecture $architecture)"
        manifest=$(jq -r --arg wanted "$platform" \
            '.manifests[] | select([.platform | .os, .architecture, .variant // empty] | join("/") == $wanted).digest' <<<"$index")
        [ -n "$manifest" ] || die "the image has no manifest for $platform"
        layer=$(registry_get "$path/manifests/$manifest" --header 'Accept: application/vnd.oci.image.manifest.v1+json' |
            jq -r '.layers[0].digest')
        registry_get "$path/blobs/$layer" | tar -xz -C "$target/home"
        found=$(<"$target/home/kube-vip")
        [ "$found" = "$rust_target" ] || die "the image for $platform has the binary for $found"
    done

    export HELM_REGISTRY_CONFIG=$target/helm.json
    "$TESTBED_KUBERNETES/helm" registry login "$registry" --username "$REGISTRY_USER" --password-stdin <<<"$GH_TOKEN"
    "$TESTBED_KUBERNETES/helm" template "oci://${1%:*}/charts/vipcast" --version "$(version)" | grep -F "image: \"$1\""
}

# check_release_page DIRECTORY IMAGE
check_release_page() {
    diff --recursive "$1" "$target/page/assets"
    jq --exit-status --arg image "$2@sha256:" '(.draft | not) and (.body | contains($image))' "$target/page/release.json"
    tar -xOf "$1/vipcast-kustomize-$(version).tgz" vipcast/daemonset.yaml | grep -F "image: $2"
}
