# shellcheck shell=bash
# Checks on platforms that the host is not: workstations that build the image, and a server that systemd has booted.
# Sourced by gobgp-testbed/run after release.sh.

readonly PLATFORM_PACKAGES="
mmdebstrap        mmdebstrap
qemu-user-static  qemu-aarch64-static
systemd-container systemd-nspawn
"
# The nodes' architectures for which an arm64 workstation cross-compiles.
readonly FOREIGN_TO_ARM64="amd64 armhf"

# ---- an Arm workstation --------------------------------------------------------------------------------------------

# Runs the Containerfile's setup among Debian's arm64 packages, and links a program there with its flags. The compiler
# is the host's, because only the linker reads the builder's libraries.
check_arm_workstation() {
    local architecture
    provide_arm_linkers
    for architecture in $FOREIGN_TO_ARM64; do
        link_on_arm64 "$architecture"
    done
}

provide_arm_linkers() {
    local directory=$TESTBED_CACHE/arm-linkers suite stamp architecture triplet packages=()
    suite=$(sed -n 's/^ARG TOOLCHAIN=.*-//p' "$repo/Containerfile")
    for architecture in $FOREIGN_TO_ARM64; do
        read -r _ _ _ triplet <<<"$(architecture "$architecture")"
        packages+=("gcc-${triplet//_/-}" "libc6-dev-$architecture-cross")
    done
    stamp="$suite ${packages[*]} $(declare -f fetch_packages emulate_linkers | sha256sum)"
    ! up_to_date "$directory/root/busybox" "$stamp" || return 0
    rm -rf "$directory"
    fetch_packages "$directory" "$suite" arm64 "${packages[@]}"
    emulate_linkers "$directory/root"
    mark_built "$directory/root/busybox" "$stamp"
}

# emulate_linkers ROOT: replaces each program that takes part in linking by a script that starts it under QEMU. Unlike
# binfmt_misc, that changes nothing on the host.
emulate_linkers() (
    cd "$1"
    local program
    cp "$(type -P qemu-aarch64-static)" qemu
    cp /bin/busybox busybox
    mkdir -p native tmp
    for program in $(./busybox --list); do
        ln -s /busybox "native/$program"
    done
    for program in usr/bin/*-{gcc-[0-9]*,ld.bfd} usr/lib/gcc-cross/*/*/collect2; do
        mv "$program" "$program.arm64"
        printf '#!/native/sh\nexec /qemu -0 "$0" /%s.arm64 "$@"\n' "$program" >"$program"
        chmod +x "$program"
    done
    # The Containerfile asks for the directory of a target's libraries, and installs the target if it does not exist.
    printf '#!/native/sh\necho /usr\n' >usr/bin/rustc
    chmod +x usr/bin/rustc
)

# link_on_arm64 ARCHITECTURE
link_on_arm64() (
    local platform rust_target triplet variant sysroot work root linker flags output
    read -r _ platform rust_target triplet <<<"$(architecture "$1")"
    IFS=/ read -r _ platform variant <<<"$platform"
    provide_rust_target "$rust_target"
    sysroot=$(rustc --print sysroot)
    work=$(mktemp -d)
    root=$(mktemp -d "$TESTBED_CACHE/arm-linkers/build.XXXXXX")
    trap 'rm -rf "$work" "$root"' EXIT
    cp --archive --link "$TESTBED_CACHE/arm-linkers/root/." "$root"

    chroot "$root" /native/env PATH=/usr/bin:/native BUILDARCH=arm64 "TARGETARCH=$platform" "TARGETVARIANT=$variant" \
        sh -c "$(containerfile_setup)"
    linker=$(sed -n "s/^target.$rust_target.linker = '\(.*\)'/\1/p" "$root/.cargo/config.toml")

    # The linker sees rustc's files, but none of the host's libraries.
    mkdir -p "$root$sysroot" "$root$work"
    cat >"$work/linker" <<LINKER
#!/bin/sh
mount --bind -o ro "$sysroot" "$root$sysroot" && mount --bind "$work" "$root$work" &&
    exec chroot "$root" /native/env PATH=/usr/bin:/native "$linker" "\$@"
LINKER
    chmod +x "$work/linker"
    read -r -a flags <<<"$(grep -oE -- '-C [^ "]+' "$repo/Containerfile" | tr '\n' ' ')"
    # The rustc for amd64 hosts links with its own LLD, but the one for arm64 hosts does not.
    flags+=(-Z unstable-options -C linker-features=-lld -C "linker=$work/linker")
    # The logarithm comes from libm.
    echo 'fn main() { println!("{:.3}", std::hint::black_box(2f64).ln()); }' >"$work/main.rs"
    RUSTC_BOOTSTRAP=1 unshare --mount rustc --target "$rust_target" "${flags[@]}" -o "$work/main" "$work/main.rs"
    output=$("qemu-${triplet%%-*}-static" "$work/main")
    [ "$output" = 0.693 ] || die "the program for $1 has printed '$output' instead of 0.693"
)

# Prints the script of the Containerfile's first RUN instruction.
containerfile_setup() {
    awk 'sub(/^RUN /, "") { is_inside = 1 } is_inside && !/^ *#/ { print; if (!/\\$/) exit }' "$repo/Containerfile"
}

# ---- a workstation with Docker ---------------------------------------------------------------------------------------

# Runs the manual's Docker commands. The compiler shares its directory with `image`.
run_docker() {
    require_no_arguments docker "$@"
    require_root
    require_rust
    install_packages
    quiet "fetching Debian's Docker" provide_docker
    quiet "fetching the crates" "$cargo" fetch --locked
    mkdir -p "$target"
    quiet "the manual's Docker commands (7 to 30 minutes on two cores)" \
        unshare --net --mount-proc --pid --kill-child \
        bash "$repo/gobgp-testbed/src/parts/docker.sh" "$repo" "$TESTBED_CACHE/docker/root" "$target"
}

# The packages are only unpacked. Installing them would remove another Docker, and change the host's firewall.
provide_docker() {
    local directory=$TESTBED_CACHE/docker suite packages=(docker.io docker-registry)
    suite=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
    # Later releases of Debian split the client off.
    [ "$suite" = bookworm ] || packages+=(docker-cli docker-buildx)
    ! up_to_date "$directory/root" "$suite ${packages[*]}" || return 0
    rm -rf "$directory"
    mkdir -p "$directory"
    (cd "$directory" && apt-get update && apt-get download "${packages[@]}")
    find "$directory" -maxdepth 1 -name '*.deb' -exec dpkg-deb --extract {} "$directory/root" \; -delete
    mark_built "$directory/root" "$suite ${packages[*]}"
}

# ---- a server with systemd -----------------------------------------------------------------------------------------

# Installs the Debian package in a container that has its own network, and runs src/parts/systemd.sh there.
check_under_systemd() (
    local work root options=()
    provide_debian_server
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    root=$work/root
    cp --archive "$TESTBED_CACHE/debian-server" "$root"
    mkdir "$root/test"
    strip -o "$work/vipcast" "$VIPCAST_BIN"
    DPKG_DEB_COMPRESSOR_TYPE=none build_deb "$(dpkg --print-architecture)" "$work/vipcast" "$root/test"
    cp "$repo"/{gobgp-testbed/src/parts/systemd.sh,docs/install/without-kubernetes.md} "$root/test"
    cat >"$root/etc/systemd/system/test.service" <<'UNIT'
[Unit]
Requires=dbus.socket
SuccessAction=poweroff-force
FailureAction=poweroff-force
[Service]
Type=oneshot
ExecStart=/bin/bash /test/systemd.sh
ExecStart=/bin/touch /test/passed
StandardOutput=file:/test/log
TimeoutStartSec=10min
UNIT
    # Without systemd on the host, nothing can create a scope for the container.
    [ -d /run/systemd/system ] || options=(--keep-unit)
    systemd-nspawn --quiet --directory "$root" --machine vipcast-test --register=no "${options[@]}" \
        --private-network --link-journal=no --console=read-only --boot -- --unit=test.service --show-status=no
    cat "$root/test/log"
    [ -e "$root/test/passed" ] || die "the Debian package has failed under systemd"
)

# The host's release of Debian, because the debug binary needs its C library.
provide_debian_server() {
    local root=$TESTBED_CACHE/debian-server suite mirror packages=systemd,dbus,iproute2,psmisc
    suite=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
    ! up_to_date "$root/usr" "$suite $packages" || return 0
    mirror=$(require_debian_mirror)
    rm -rf --one-file-system "$root"
    mmdebstrap --variant=essential --include="$packages" "$suite" "$root" "deb $mirror $suite main"
    mark_built "$root/usr" "$suite $packages"
}
