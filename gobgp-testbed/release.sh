# shellcheck shell=bash
# Release artifacts. Sourced by gobgp-testbed/run, which defines say, die, quiet, cargo_tool, $repo, $cargo, $bin, $target
# and $everything.

readonly BUILDERS="
buildah buildah
jq      jq
"
# Image architectures: Debian name, container platform, Rust target, GNU triplet.
readonly ARCHITECTURES="
amd64 linux/amd64  x86_64-unknown-linux-gnu      x86_64-linux-gnu
arm64 linux/arm64  aarch64-unknown-linux-gnu     aarch64-linux-gnu
armhf linux/arm/v7 armv7-unknown-linux-gnueabihf arm-linux-gnueabihf
"

# Builds one archive per architecture for podman, docker and containerd, then runs the image scenarios with the
# native binary.
run_image() {
    local architecture
    ready
    build_testbed
    build_shipped
    for architecture; do
        [ "$architecture" = "$(dpkg --print-architecture)" ] || try_elsewhere "$architecture"
    done
    quiet "name resolution beside NSS modules" try_beside_nss "$target/image/vipcast"
    unlock
    VIPCAST_BIN=$target/image/vipcast loud "image scenarios" "$testbed" test 59-image
}

# try_elsewhere ARCHITECTURE: builds a foreign image and compares its output with the native binary's.
try_elsewhere() {
    local archive directory row gnu
    image_for "$1"
    row=$(architecture "$1")
    gnu=${row##* }
    archive=$target/image/vipcast-$(version)-$1.tar
    directory=$(mktemp -d)
    unpack "$archive" "$directory"
    local words=(manifest pod --interface lo --vip 192.0.2.1 --bgp --leaderElection --bgppeers 192.0.2.2:65001)
    [ "$("qemu-${gnu%%-*}-static" "$directory/vipcast" "${words[@]}")" = "$("$target/image/vipcast" "${words[@]}")" ] ||
        die "the output of the $1 binary differs from that of the native binary"
    rm -r "$directory"
}

# Builds the native release binary, target/image/vipcast.
build_shipped() {
    image_for "$(dpkg --print-architecture)"
    unpack "$target/image/vipcast-$(version)-$(dpkg --print-architecture).tar" "$target/image"
}

# image_for ARCHITECTURE: takes the Debian architecture name.
image_for() {
    local row platform machine gnu version archive
    row=$(architecture "$1")
    read -r _ platform machine gnu <<<"$row"
    version=$(version)
    archive=$target/image/vipcast-$version-$1.tar
    install_packages "$BUILDERS"
    mkdir -p "$target/image"
    if [ "$1" != "$(dpkg --print-architecture)" ]; then
        install_packages "
gcc-$gnu $gnu-gcc
libc6-dev-$1-cross /usr/$gnu/include/unistd.h
qemu-user-static qemu-${gnu%%-*}-static"
        rustup target list --installed | grep -qx "$machine" || quiet "installing the Rust target $machine" \
            rustup target add "$machine"
    fi
    quiet "building the image for $1 (several minutes)" build_image "$platform" "$machine" "$gnu" "$archive" "$version"
    say "$archive: $(stat -c %s "$archive") bytes, $(digest "$archive")"
}

# architecture NAME: prints the matching row of ARCHITECTURES.
architecture() {
    grep "^$1 " <<<"$ARCHITECTURES" ||
        die "unsupported architecture '$1'; expected amd64, arm64 or armhf"
}

# Builds the Containerfile with the host toolchain instead of a builder image.
build_image() {
    local platform=$1 machine=$2 gnu=$3 archive=$4 version=$5 toolchain volumes=() directory linker
    toolchain=$(buildah_here from scratch)
    # Follow Debian's layout.
    directory=$(mktemp -d)
    ln -s usr/bin usr/sbin usr/lib usr/lib64 "$directory"
    mkdir "$directory"/{usr,etc,tmp}
    buildah_here copy "$toolchain" "$directory" /
    rm -r "$directory"
    # Mount the toolchain at a fixed path, because the binary embeds source paths.
    linker=CARGO_TARGET_$(tr a-z- A-Z_ <<<"$machine")_LINKER
    buildah_here config --arch "$(cut -d/ -f2 <<<"$platform")" --env "PATH=${PATH//$HOME//root}" --env HOME=/root \
        --env "$linker=$gnu-gcc" "$toolchain"
    buildah_here commit --rm "$toolchain" localhost/toolchain
    for directory in /usr /etc/alternatives /etc/ssl "$HOME/.cargo" "$HOME/.rustup"; do
        volumes+=(--volume "$directory:${directory/#$HOME//root}")
    done
    rm -f "$archive"
    # For reproducible images, leave out the build time and host name.
    buildah_here build --isolation chroot --network host --layers=false --timestamp 0 --identity-label=false \
        --platform "$platform" --build-arg TOOLCHAIN=localhost/toolchain --build-arg "TARGET=$machine" \
        --build-arg "VIPCAST_COMMIT=$(git rev-parse HEAD)" "${volumes[@]}" --volume "$target:/src/target" \
        --tag "localhost/vipcast:$version" "$repo"
    buildah_here push "localhost/vipcast:$version" "oci-archive:$archive:vipcast:$version"
}

# Image storage is kept in cargo's target directory.
buildah_here() {
    buildah --root "$target/image/store" --runroot "$target/image/run" --storage-driver vfs "$@"
}

version() {
    "$cargo" pkgid --package vipcast | sed 's/.*[#@]//'
}

digest() {
    tar -xOf "$1" index.json | sed 's/.*"digest":"\([^"]*\)".*/\1/'
}

# Builds all release artifacts in target/release-VERSION: images, Debian packages, the Helm chart, the kustomize base
# and the list of crates.
run_release() {
    no_arguments release "$@"
    local version directory architecture image part
    version=$(version)
    directory=$target/release-$version
    [ -z "$(git status --porcelain)" ] || die "the working tree has uncommitted changes; commit them before a release"
    [ "$(git tag --points-at HEAD --list "v$version")" ] || say "warning: HEAD is not tagged v$version"
    grep -q "^## $version\b" docs/CHANGELOG.md || die "docs/CHANGELOG.md has no entry for $version"
    run_image amd64 arm64 armhf
    lock
    # For reproducible packages, clamp timestamps to the commit time.
    SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
    export SOURCE_DATE_EPOCH
    rm -rf "$directory"
    mkdir -p "$directory"
    cp "$target/image/vipcast-$version"-*.tar "$directory"
    for architecture in amd64 arm64 armhf; do
        image=$target/image/$architecture
        mkdir -p "$image"
        unpack "$directory/vipcast-$version-$architecture.tar" "$image"
        quiet "building the Debian package for $architecture" pack "$architecture" "$image/vipcast" "$directory"
    done
    for part in chart kustomize; do
        tar --create --gzip --file "$directory/vipcast-$part-$version.tgz" --directory docs --transform "s/^$part/vipcast/" \
            --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner "$part"
    done
    cargo_tool cargo-sbom "$CARGO_SBOM" "about a minute"
    "$bin/cargo-sbom" --cargo-package vipcast --output-format spdx_json_2_3 >"$directory/vipcast-$version.spdx.json"
    (cd "$directory" && sha256sum -- * >SHA256SUMS && cat SHA256SUMS)
}

# pack ARCHITECTURE PROGRAM DIRECTORY: builds a Debian package.
pack() {
    local version root share
    version=$(version)
    root=$(mktemp -d)
    share=$root/usr/share
    chmod 755 "$root"
    mkdir -p "$root"/{DEBIAN,usr/bin,lib/systemd/system,etc/default} "$share"/{man/man8,doc/vipcast} \
        "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
    install gobgp-testbed/debian/* "$root/DEBIAN"
    install "$2" "$root/usr/bin/vipcast"
    cp docs/examples/vipcast.service "$root/lib/systemd/system"
    # The configuration may contain passwords.
    install -m 600 docs/examples/vipcast.default "$root/etc/default/vipcast"
    echo /etc/default/vipcast >"$root/DEBIAN/conffiles"
    manual | gzip -9n >"$share/man/man8/vipcast.8.gz"
    gzip -9nc docs/CHANGELOG.md >"$share/doc/vipcast/changelog.gz"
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
 One node of several has the control plane's address, and one or all have those of Services; neighbours learn it by
 ARP, routers by BGP. Takes kube-vip's flags and variables.
CONTROL
    dpkg-deb --root-owner-group --build "$root" "$3"
    rm -r "$root"
}

# Checks release packaging on every test run, without the slow image build.
try_release() {
    local copied missing root dpkg
    shellcheck --severity=warning --external-sources gobgp-testbed/{run,debian/*,src/parts/*.sh} .ci/run docs/examples/k3s.sh
    copied=$(sed -n 's/^COPY \([[:alpha:]].*\) .*/\1/p' Containerfile | tr ' \n' '||')
    missing=$(tr ' ' '\n' <"$target/debug/vipcast.d" | sed "1d; s,^$repo/,," | grep -vE "^(${copied%|})(/|$)") || true
    [ -z "$missing" ] || die "the build needs $missing, which the Containerfile does not copy"

    # Install, upgrade and purge the package in a scratch root; any binary will do.
    root=$(mktemp -d)
    mkdir -p "$root/var/lib/dpkg"
    pack "$(dpkg --print-architecture)" /bin/true "$root"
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
    "$cargo" build --locked "${everything[@]}" --lib --tests
    rustc --edition 2024 -C target-feature=+crt-static -C strip=debuginfo -L "dependency=$target/debug/deps" \
        --extern "vipcast=$target/debug/libvipcast.rlib" -o "$program" src/main.rs
    try_beside_nss "$program"
    rm "$program"
}

# try_beside_nss PROGRAM: runs a static binary on a host whose nsswitch.conf names a module from Debian.
try_beside_nss() {
    local module=$TESTBED_CACHE/libnss-myhostname
    # Installing the package would change this machine's nsswitch.conf.
    if [ ! -d "$module" ]; then
        (cd "$(mktemp -d)" && apt-get update && apt-get download libnss-myhostname && dpkg-deb -x ./*.deb "$module" &&
            rm -r "$PWD")
    fi
    unshare --mount --net --uts bash "$repo/gobgp-testbed/src/parts/nss.sh" "$1" \
        "$(dirname "$(find "$module" -name libnss_myhostname.so.2)")"
}

# Generates the man page from the command help and the option table.
manual() {
    echo "'\\\" t"
    {
        printf '# NAME\n\nvipcast - virtual IPs for bare-metal Kubernetes, by ARP and BGP\n\n'
        printf '# SYNOPSIS\n\n**vipcast** COMMAND [OPTION]...\n\n# COMMANDS\n\n'
        # Indented to preserve formatting.
        "$VIPCAST_BIN" --help | sed -n '/^Commands:/,/^$/s/^  /      /p'
        printf '\n**vipcast** COMMAND **--help** has the options of each.\n\n'
        sed '/^The tables come from/d' docs/configuration.md
    } | lowdown -s -tman --out-no-smarty -M title=VIPCAST -M section=8
}

# unpack ARCHIVE DIRECTORY: extracts an image's files.
unpack() {
    local manifest layer
    manifest=$(digest "$1")
    layer=$(tar -xOf "$1" "blobs/${manifest/://}" | jq -r '.layers[0].digest')
    tar -xOf "$1" "blobs/${layer/://}" | tar -xz -C "$2"
}
