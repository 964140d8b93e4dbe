# shellcheck shell=bash
# Rehearses a release without compiling it. Sourced by gobgp-testbed/run after release.sh.
#
# The Containerfile, buildah, helm, gh and the registry are the real ones. The compilers and GitHub's API are stand-ins.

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
    local image release architecture row
    # Stand-in images must not be mistaken for real ones.
    target=$(mktemp -d)
    servers=()
    trap 'stop_heartbeat; kill "${servers[@]}" 2>/dev/null || true; wait; rm -r "$target"' EXIT
    export GH_REPO=Owner/vipcast GH_TOKEN=rehearsal REGISTRY_USER=rehearsal
    start_registry
    start_release_page
    image=$(image_name "$registry/$GH_REPO")
    # shellcheck disable=SC2034 # release.sh reads it
    default_repository=${image%:*}
    release=$target/release

    write_stand_in_cargo "$target/cargo"
    mkdir -p "$target/image"
    for architecture in amd64 arm64 armhf; do
        read -r -a row <<<"$(architecture $architecture)"
        quiet "building the stand-in images for $architecture" build_stand_in "${row[@]}"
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

# write_stand_in_cargo CARGO_HOME: the "binary" that it builds contains the name of its Rust target and the default
# image. A source file that changes between two builds is an error, because cargo would compile again.
write_stand_in_cargo() {
    local host triplet
    mkdir -p "$1/bin"
    cat >"$1/bin/cargo" <<'CARGO'
#!/bin/sh
while [ "${1:?no --target}" != --target ]; do shift; done
mkdir -p "target/$2/dist"
echo "$2 $VIPCAST_IMAGE" >"target/$2/dist/vipcast"
[ -e "target/$2/times" ] || stat -c %y src/main.rs >"target/$2/times"
stat -c %y src/main.rs | cmp - "target/$2/times"
CARGO
    # The Containerfile queries the compiler, and installs a linker that it does not find.
    read -r _ _ host _ <<<"$(architecture "$(dpkg --print-architecture)")"
    cat >"$1/bin/rustc" <<RUSTC
#!/bin/sh
if [ "\$1" = -vV ]; then echo "host: $host"; else echo /usr; fi
RUSTC
    while read -r _ _ _ triplet; do
        [ -z "$triplet" ] || touch "$1/bin/$triplet-gcc"
    done <<<"$ARCHITECTURES"
    chmod +x "$1"/bin/*
}

# As in the CI container, the toolchain is not in the home directory.
build_stand_in() {
    mkdir -p "$target/home"
    # The real cargo still reads the version, and rustup would not find it in the stand-in's home.
    local cargo
    cargo=$(rustup which cargo 2>/dev/null || type -P cargo)
    HOME=$target/home CARGO_HOME=$target/cargo build_image "$@"
}

# platform_manifest PATH TAG PLATFORM: prints the manifest of one platform of a published image.
platform_manifest() {
    local digest
    digest=$(registry_get "$1/manifests/$2" --header 'Accept: application/vnd.oci.image.index.v1+json' |
        jq -r --arg wanted "$3" \
            '.manifests[] | select([.platform | .os, .architecture, .variant // empty] | join("/") == $wanted).digest')
    [ -n "$digest" ] || die "the image $2 has no manifest for $3"
    registry_get "$1/manifests/$digest" --header 'Accept: application/vnd.oci.image.manifest.v1+json'
}

# image_contents PATH MANIFEST: prints an image's layers and its runtime configuration.
image_contents() {
    registry_get "$1/blobs/$(jq -r .config.digest <<<"$2")" | jq --sort-keys '{rootfs, config}'
}

# check_registry IMAGE: each platform gets its own binary, which names IMAGE. The second tag adds only its variable, and
# the chart uses the first.
check_registry() {
    local path=${1#*/} architecture platform rust_target manifest variant found expected
    path=${path%:*}
    for architecture in amd64 arm64 armhf; do
        read -r _ platform rust_target _ <<<"$(architecture $architecture)"
        manifest=$(platform_manifest "$path" "$(version)" "$platform")
        registry_get "$path/blobs/$(jq -r '.layers[0].digest' <<<"$manifest")" | tar -xz -C "$target/home"
        found=$(<"$target/home/kube-vip")
        [ "$found" = "$rust_target ${1%:*}" ] || die "the image for $platform has the binary for $found"

        variant=$(platform_manifest "$path" "$(version)-kube-vip" "$platform")
        found=$(image_contents "$path" "$variant")
        expected=$(image_contents "$path" "$manifest" | jq --sort-keys '.config.Env += ["password_in_manifest=true"]')
        [ "$found" = "$expected" ] || die "the kube-vip tag for $platform has $found instead of $expected"
    done

    export HELM_REGISTRY_CONFIG=$target/helm.json
    "$TESTBED_KUBERNETES/helm" registry login "$registry" --username "$REGISTRY_USER" --password-stdin <<<"$GH_TOKEN"
    "$TESTBED_KUBERNETES/helm" template "oci://${1%:*}/charts/vipcast" --version "$(version)" | grep -F "image: \"$1\""
}

# check_release_page DIRECTORY IMAGE
check_release_page() {
    diff --recursive "$1" "$target/page/assets"
    jq --exit-status --arg image "$2@sha256:" '(.draft | not) and (.body | contains($image))' "$target/page/release.json"
    jq --exit-status --arg image "$2-kube-vip@sha256:" '.body | contains($image)' "$target/page/release.json"
    tar -xOf "$1/vipcast-kustomize-$(version).tgz" vipcast/daemonset.yaml | grep -F "image: $2"
}
