# shellcheck shell=bash
# Release artifacts. Sourced by gobgp-testbed/run, which defines say, die, quiet, cargo_tool, $repo, $cargo, $bin, $target
# and $everything.

readonly CARGO_SBOM=0.10.0
readonly PACKAGING="
lowdown         lowdown
systemd         systemd-analyze
"
readonly BUILDERS="
buildah buildah
jq      jq
"
readonly PUBLISHERS="$BUILDERS
gh      gh
"
# Image architectures: Debian name, container platform, Rust target, GNU triplet.
readonly ARCHITECTURES="
amd64 linux/amd64  x86_64-unknown-linux-gnu      x86_64-linux-gnu
arm64 linux/arm64  aarch64-unknown-linux-gnu     aarch64-linux-gnu
armhf linux/arm/v7 armv7-unknown-linux-gnueabihf arm-linux-gnueabihf
"
# The Containerfile's targets, each of which is published under its own tag.
readonly IMAGE_TARGETS="vipcast kube-vip"
# The repository that the built program names in manifests. If it is empty, they name no registry.
default_repository=

# Builds one archive per architecture and target for podman, docker and containerd, then runs the image scenarios with the
# native binary.
run_image() {
    local architecture
    prepare_prerequisites --all
    build_testbed
    build_release_binary
    for architecture; do
        [ "$architecture" = "$(dpkg --print-architecture)" ] || check_foreign_image "$architecture"
    done
    quiet "name resolution beside NSS modules" check_ignores_nss "$target/image/vipcast"
    unlock
    VIPCAST_BIN=$target/image/vipcast verbose "image scenarios" "$testbed" test 59-image
}

# check_foreign_image ARCHITECTURE: builds a foreign image and compares its output with the native binary's.
check_foreign_image() {
    local archive directory row triplet
    build_image_archive "$1"
    row=$(architecture "$1")
    triplet=${row##* }
    archive=$target/image/vipcast-$(version)-$1.tar
    directory=$(mktemp -d)
    extract_image "$archive" "$directory"
    local arguments=(manifest pod --interface lo --vip 192.0.2.1 --bgp --leaderElection --bgppeers 192.0.2.2:65001)
    [ "$("qemu-${triplet%%-*}-static" "$directory/vipcast" "${arguments[@]}")" = "$("$target/image/vipcast" "${arguments[@]}")" ] ||
        die "the output of the $1 binary differs from that of the native binary"
    rm -r "$directory"
}

# Builds the native release binary, target/image/vipcast.
build_release_binary() {
    local commit
    commit=$(git rev-parse HEAD)
    build_image_archive "$(dpkg --print-architecture)"
    extract_image "$target/image/vipcast-$(version)-$(dpkg --print-architecture).tar" "$target/image"
    check_revision "$target/image/vipcast" "$commit"
}

# check_revision PROGRAM COMMIT: the upgrade steps depend on what `version` prints.
check_revision() {
    local output expected
    output=$("$1" version)
    for expected in "Build: +$2" "Date: +$(commit_date "$2")"; do
        grep -qE "$expected" <<<"$output" || die "\`$1 version\` does not match '$expected': $output"
    done
}

commit_date() {
    TZ=UTC0 git log -1 --no-show-signature --format=%cd --date=format-local:%Y-%m-%dT%H:%M:%SZ "$1"
}

# build_image_archive ARCHITECTURE: takes the Debian architecture name.
build_image_archive() {
    local row platform rust_target triplet archive
    row=$(architecture "$1")
    read -r _ platform rust_target triplet <<<"$row"
    archive=$target/image/vipcast-$(version)-$1.tar
    install_packages "$BUILDERS"
    mkdir -p "$target/image"
    if [ "$1" != "$(dpkg --print-architecture)" ]; then
        install_packages "
gcc-${triplet//_/-} $triplet-gcc
libc6-dev-$1-cross /usr/$triplet/include/unistd.h
qemu-user-static qemu-${triplet%%-*}-static"
        provide_rust_target "$rust_target"
    fi
    quiet "building the image for $1 (7 to 30 minutes on two cores)" build_image "$1" "$platform" "$rust_target" "$triplet"
    say "$archive: $(stat -c %s "$archive") bytes, $(digest "$archive")"
}

# Under sudo, the toolchain is the user's, and root must not write to it.
provide_rust_target() {
    [ ! -d "$(rustc --print target-libdir --target "$1")" ] || return 0
    [ -O "$(rustc --print sysroot)" ] || die "the Rust target $1 is needed; without sudo, run: rustup target add $1"
    quiet "installing the Rust target $1" rustup target add "$1"
}

# architecture NAME: prints the matching row of ARCHITECTURES.
architecture() {
    grep "^$1 " <<<"$ARCHITECTURES" ||
        die "unsupported architecture '$1'; expected amd64, arm64 or armhf"
}

# image_tag TARGET: prints the tag of one of IMAGE_TARGETS.
image_tag() {
    if [ "$1" = vipcast ]; then version; else echo "$(version)-$1"; fi
}

# build_image ROW..: builds the Containerfile's targets for a row of ARCHITECTURES, with the host toolchain instead of a
# builder image. Cargo compiles only for the first, because its directory is a volume.
build_image() {
    local architecture=$1 platform=$2 rust_target=$3 triplet=$4 toolchain volumes=() directory linker stage tag archive
    local cargo_home=${CARGO_HOME:-$HOME/.cargo} rustup_home=${RUSTUP_HOME:-$HOME/.rustup} revision=()
    toolchain=$(local_buildah from scratch)
    # Follow Debian's layout.
    directory=$(mktemp -d)
    ln -s usr/bin usr/sbin usr/lib usr/lib64 "$directory"
    mkdir "$directory"/{usr,etc,tmp}
    local_buildah copy "$toolchain" "$directory" /
    rm -r "$directory"
    # Mount the toolchain at a fixed path, because the binary embeds source paths.
    linker=CARGO_TARGET_$(tr a-z- A-Z_ <<<"$rust_target")_LINKER
    local_buildah config --env "PATH=/root/.cargo/bin:${PATH//$HOME//root}" \
        --env HOME=/root --env "$linker=$triplet-gcc" "$toolchain"
    local_buildah commit --rm "$toolchain" localhost/toolchain
    for directory in /usr /etc/alternatives /etc/ssl; do
        volumes+=(--volume "$directory:$directory")
    done
    volumes+=(--volume "$cargo_home:/root/.cargo")
    # A toolchain that rustup did not install has no such directory.
    [ ! -d "$rustup_home" ] || volumes+=(--volume "$rustup_home:/root/.rustup")
    # In a linked worktree, the build context has no repository to query.
    if [ ! -d "$repo/.git" ]; then
        revision=(--build-arg "VIPCAST_COMMIT=$(git rev-parse HEAD)" --build-arg "VIPCAST_COMMIT_DATE=$(commit_date HEAD)")
    fi
    for stage in $IMAGE_TARGETS; do
        tag=$(image_tag "$stage")
        archive=$target/image/vipcast-$tag-$architecture.tar
        rm -f "$archive"
        # For reproducible images, leave out the build time and host name.
        local_buildah build --isolation chroot --network host --layers=false --timestamp 0 --identity-label=false \
            --pull-never --platform "$platform" --build-arg TOOLCHAIN=localhost/toolchain \
            "${revision[@]}" --build-arg "VIPCAST_IMAGE=$default_repository" \
            "${volumes[@]}" --volume "$target:/src/target" --target "$stage" \
            --tag "localhost/vipcast:$tag" --output "$target/image/output" "$repo"
        # Scripts take the program from this option.
        [ -s "$target/image/output/vipcast" ] || die "--output has not written the image's program"
        rm -r "$target/image/output"
        local_buildah push "localhost/vipcast:$tag" "oci-archive:$archive:vipcast:$tag"
    done
}

# Image storage is kept in cargo's target directory.
local_buildah() {
    buildah --root "$target/image/store" --runroot "$target/image/run" --storage-driver vfs "$@"
}

version() {
    "$cargo" pkgid --package vipcast | sed 's/.*[#@]//'
}

digest() {
    tar -xOf "$1" index.json | sed 's/.*"digest":"\([^"]*\)".*/\1/'
}

# run_release [REPOSITORY]: builds all release artifacts in target/release-VERSION: images, Debian packages, the Helm chart,
# the kustomize base and the list of crates. The chart, the base and generated manifests use the image in REPOSITORY, if
# one is given.
run_release() {
    [ $# -le 1 ] || die "release takes at most one image repository, got '$*'"
    local version directory image=
    version=$(version)
    directory=$target/release-$version
    [ $# -eq 0 ] || image=$(image_name "$1")
    [ -z "$(git status --porcelain)" ] || die "the working tree has uncommitted changes; commit them before a release"
    is_tagged || say "warning: HEAD is not tagged v$version"
    grep -q "^## $version\b" docs/reference/CHANGELOG.md || die "docs/reference/CHANGELOG.md has no entry for $version"
    default_repository=${image%:*}
    run_image amd64 arm64 armhf
    lock
    install_packages "$PACKAGING"
    assemble_artifacts "$directory" "$image"
    cargo_tool cargo-sbom "$CARGO_SBOM" "about a minute"
    "$bin/cargo-sbom" --cargo-package vipcast --output-format spdx_json_2_3 >"$directory/vipcast-$version.spdx.json"
    write_checksums "$directory"
}

# run_publish REPOSITORY: uploads what `release REPOSITORY` has built.
run_publish() {
    [ $# -eq 1 ] || die "publish takes one image repository, such as ghcr.io/OWNER/vipcast, got '$*'"
    local image variable
    image=$(image_name "$1")
    is_tagged || die "HEAD is not tagged v$(version); the tag must match the version in Cargo.toml"
    for variable in GH_REPO GH_TOKEN REGISTRY_USER; do
        [ -n "${!variable:-}" ] || die "publish needs the variable $variable; see gobgp-testbed/run help"
    done
    lock
    require_go
    install_packages "$PUBLISHERS"
    select_kubernetes
    provide_kubernetes
    publish "$target/release-$(version)" "$image"
}

is_tagged() {
    [ -n "$(git tag --points-at HEAD --list "v$(version)")" ]
}

# image_name REPOSITORY: prints this version's image. GitHub's names can have capitals, but those of a registry cannot.
image_name() {
    [[ ${1,,} =~ ^[a-z0-9.-]+(:[0-9]+)?(/[a-z0-9._-]+)+$ ]] ||
        die "'$1' is not an image repository; expected REGISTRY/PATH without a tag, such as ghcr.io/OWNER/vipcast"
    echo "${1,,}:$(version)"
}

# assemble_artifacts DIRECTORY IMAGE: fills DIRECTORY with the image archives and the packages. IMAGE can be empty.
assemble_artifacts() {
    local directory=$1 version architecture stage files sources part
    version=$(version)
    # For reproducible packages, clamp timestamps to the commit time.
    SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
    export SOURCE_DATE_EPOCH
    rm -rf "$directory"
    mkdir -p "$directory"
    for architecture in amd64 arm64 armhf; do
        for stage in $IMAGE_TARGETS; do
            cp "$target/image/vipcast-$(image_tag "$stage")-$architecture.tar" "$directory"
        done
        files=$target/image/$architecture
        mkdir -p "$files"
        extract_image "$directory/vipcast-$version-$architecture.tar" "$files"
        quiet "building the Debian package for $architecture" build_deb "$architecture" "$files/vipcast" "$directory"
    done

    sources=$(mktemp -d)
    cp -r docs/chart docs/kustomize "$sources"
    sed -i -E "s/^(version|appVersion): .*/\1: $version/" "$sources/chart/Chart.yaml"
    if [ -n "$2" ]; then
        sed -i "s,^  repository: .*,  repository: ${2%:*}," "$sources/chart/values.yaml"
        sed -i "s,image: vipcast:.*,image: $2," "$sources/kustomize/daemonset.yaml"
    fi
    for part in chart kustomize; do
        tar --create --gzip --file "$directory/vipcast-$part-$version.tgz" --directory "$sources" \
            --transform "s/^$part/vipcast/" --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner "$part"
    done
    rm -r "$sources"
}

write_checksums() {
    (cd "$1" && sha256sum -- * >SHA256SUMS && cat SHA256SUMS)
}

# publish DIRECTORY IMAGE: pushes the images and the chart, and attaches all files to the release page. The page comes
# last, so it never names something that is missing. Running it again completes an interrupted upload.
publish() (
    local directory=$1 image=$2 chart stage tag
    chart=$directory/vipcast-chart-$(version).tgz
    [ -f "$directory/SHA256SUMS" ] || die "$directory has no release; run gobgp-testbed/run release ${image%:*}"
    (cd "$directory" && sha256sum --check --quiet SHA256SUMS) || die "files in $directory have changed since the build"
    grep -qF "image: \"$image\"" <<<"$("$TESTBED_KUBERNETES/helm" template "$chart")" ||
        die "the chart does not use the image $image; run gobgp-testbed/run release ${image%:*}"

    scratch=$(mktemp -d)
    trap 'stop_heartbeat; rm -r "$scratch"' EXIT
    # Both programs read this file, so the token is not left in the home directory.
    export REGISTRY_AUTH_FILE=$scratch/auth.json HELM_REGISTRY_CONFIG=$scratch/auth.json
    local_buildah login --username "$REGISTRY_USER" --password-stdin "${image%%/*}" <<<"$GH_TOKEN"
    for stage in $IMAGE_TARGETS; do
        tag=$(image_tag "$stage")
        quiet "pushing the image $tag" push_image "$directory" "${image%:*}" "$tag" "$scratch/$stage.digest"
    done
    quiet "pushing the chart" "$TESTBED_KUBERNETES/helm" push "$chart" "oci://${image%:*}/charts"
    release_notes "$image" "$(<"$scratch/vipcast.digest")" "$(<"$scratch/kube-vip.digest")" >"$scratch/notes.md"
    quiet "writing the release page" write_release_page "$directory" "$scratch/notes.md"
    say "published $image@$(<"$scratch/vipcast.digest")"
)

# push_image DIRECTORY REPOSITORY TAG DIGEST_FILE: pushes the archives of one tag as a multi-architecture image.
push_image() {
    local list architecture
    list=$(local_buildah manifest create "localhost/release-$BASHPID")
    for architecture in amd64 arm64 armhf; do
        local_buildah manifest add "$list" "oci-archive:$1/vipcast-$3-$architecture.tar"
    done
    local_buildah manifest push --all --rm --digestfile "$4" "$list" "docker://$2:$3"
}

# release_notes IMAGE DIGEST KUBE_VIP_DIGEST
release_notes() {
    local version
    version=$(version)
    printf -- '- Image: `%s@%s`\n' "$1" "$2"
    printf -- '- Image for scripts that generate manifests with passwords: `%s-kube-vip@%s`\n' "$1" "$3"
    printf -- '- Chart: `oci://%s/charts/vipcast`, version %s\n' "${1%:*}" "$version"
    printf -- '- Verify the files below with `sha256sum --check --ignore-missing SHA256SUMS`.\n'
    awk -v version="$version" '$1 == "##" { is_wanted = $2 == version; next } is_wanted' docs/reference/CHANGELOG.md |
        sed -E "s,\]\(([a-zA-Z./-]+\.md),](https://${GH_HOST:-github.com}/$GH_REPO/blob/v$version/docs/reference/\1,g"
}

# write_release_page DIRECTORY NOTES_FILE: the page stays a draft until it has all files.
write_release_page() {
    local tag options=()
    tag=v$(version)
    [[ $tag != *-* ]] || options+=(--prerelease)
    gh release view "$tag" >/dev/null || gh release create "$tag" --draft --verify-tag --title "$tag" --notes-file "$2"
    gh release upload "$tag" --clobber "$1"/*
    gh release edit "$tag" --draft=false --tag "$tag" --notes-file "$2" "${options[@]}"
}

# build_deb ARCHITECTURE PROGRAM DIRECTORY: builds a Debian package.
build_deb() {
    local version root share
    version=$(version)
    root=$(mktemp -d)
    share=$root/usr/share
    chmod 755 "$root"
    mkdir -p "$root"/{DEBIAN,usr/bin,lib/systemd/system,etc/default} "$share"/{man/man5,man/man8,doc/vipcast} \
        "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
    install gobgp-testbed/debian/* "$root/DEBIAN"
    install "$2" "$root/usr/bin/vipcast"
    install docs/examples/vipcast-check "$root/usr/bin"
    cp docs/examples/vipcast.service "$root/lib/systemd/system"
    # The configuration may contain passwords.
    install -m 600 docs/examples/vipcast.default "$root/etc/default/vipcast"
    echo /etc/default/vipcast >"$root/DEBIAN/conffiles"
    "$VIPCAST_BIN" man-pages "$share/man/man8"
    configuration_page >"$share/man/man5/vipcast-config.5"
    gzip -9nr "$share/man"
    gzip -9nc docs/reference/CHANGELOG.md >"$share/doc/vipcast/changelog.gz"
    cp LICENSE "$share/doc/vipcast/copyright"
    "$VIPCAST_BIN" completion bash >"$share/bash-completion/completions/vipcast"
    "$VIPCAST_BIN" completion zsh >"$share/zsh/vendor-completions/_vipcast"
    "$VIPCAST_BIN" completion fish >"$share/fish/vendor_completions.d/vipcast.fish"
    cat >"$root/DEBIAN/control" <<CONTROL
Package: vipcast
Version: $version
Architecture: $1
Maintainer: vipcast
Section: net
Priority: optional
Installed-Size: $(du -sk --apparent-size "$root" | cut -f1)
Description: Virtual IPs for a bare-metal Kubernetes cluster
 Provides highly available virtual IPs for the control plane and for Services, and advertises them by ARP or BGP.
 Accepts kube-vip's flags and environment variables.
CONTROL
    dpkg-deb --root-owner-group --build "$root" "$3"
    rm -r "$root"
}

# Checks release packaging without the slow image build.
check_packaging() {
    local copied missing root dpkg
    # Building an earlier release replaces the files in target/debug that Cargo does not name by their hash.
    "$cargo" build --locked "${everything[@]}" --lib --bins --tests
    copied=$(sed -n 's/^!//p' .dockerignore | tr '\n' '|')
    missing=$(tr ' ' '\n' <"$target/debug/vipcast.d" | sed "1d; s,^$repo/,," | grep -vE "^(${copied%|})(/|$)") || true
    [ -z "$missing" ] || die "the build needs $missing, which .dockerignore does not list"

    # Install, upgrade and purge the package in a scratch root; any binary will do.
    root=$(mktemp -d)
    mkdir -p "$root/var/lib/dpkg"
    build_deb "$(dpkg --print-architecture)" /bin/true "$root"
    dpkg=(dpkg --root="$root" --force-script-chrootless --log=/dev/null)
    "${dpkg[@]}" --install "$root"/vipcast_*.deb
    "${dpkg[@]}" --install "$root"/vipcast_*.deb
    missing=$(find "$root"/{etc,lib,usr} -empty)
    [ -z "$missing" ] || die "$missing is empty in the Debian package"
    # systemd reports errors in a unit as warnings.
    sed -i 's,/usr/bin/vipcast,/bin/true,' "$root/lib/systemd/system/vipcast.service"
    systemd-analyze verify --man=no "$root/lib/systemd/system/vipcast.service" 2>&1 | { ! grep vipcast.service; }
    "${dpkg[@]}" --purge vipcast
    rm -r "$root"
    try_static
}

# Links the debug build statically, as the Containerfile does, and tests that it never uses the host's NSS modules.
try_static() {
    local program=$target/testbed/vipcast-static
    rustc --edition 2024 -C target-feature=+crt-static -C strip=debuginfo -L "dependency=$target/debug/deps" \
        --extern "vipcast=$target/debug/libvipcast.rlib" -o "$program" src/main.rs
    check_ignores_nss "$program"
    rm "$program"
}

# check_ignores_nss PROGRAM: runs a static binary on a host whose nsswitch.conf names a module from Debian.
check_ignores_nss() {
    local module=$TESTBED_CACHE/libnss-myhostname
    # Installing the package would change this machine's nsswitch.conf.
    if [ ! -d "$module" ]; then
        (cd "$(mktemp -d)" && apt-get update && apt-get download libnss-myhostname && dpkg-deb -x ./*.deb "$module" &&
            rm -r "$PWD")
    fi
    unshare --mount --net --uts bash "$repo/gobgp-testbed/src/parts/nss.sh" "$1" \
        "$(dirname "$(find "$module" -name libnss_myhostname.so.2)")"
}

# Generates the man page with the keys of the configuration file and the variables.
configuration_page() {
    echo "'\\\" t"
    {
        printf '# NAME\n\nvipcast-config - options, variables and configuration file of vipcast\n\n'
        cat docs/configuration.md
    } | lowdown -s -tman --out-no-smarty -M title=VIPCAST-CONFIG -M section=5
}

# extract_image ARCHIVE DIRECTORY: extracts an image's files.
extract_image() {
    local manifest layer
    manifest=$(digest "$1")
    layer=$(tar -xOf "$1" "blobs/${manifest/://}" | jq -r '.layers[0].digest')
    tar -xOf "$1" "blobs/${layer/://}" | tar -xz -C "$2"
}
