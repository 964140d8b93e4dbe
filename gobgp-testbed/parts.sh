# shellcheck shell=bash
# Testbed prerequisites: root, network namespaces, Debian packages and pinned Go programs.
# Sourced by gobgp-testbed/run, which defines say, die, quiet, $repo, $cargo, $bin, $logs and $DEV_FEATURES.

readonly RUST_MIN=1.95 GO_MIN=1.26
readonly METALLB=0.16.2 METALLB_MODULE=go.universe.tf/metallb
readonly CONDA_PACKAGES=(kubernetes-{server,node,client}"==1.34.3" "kubernetes-helm==3.19.0" "kustomize==5.8.1")
# The compiler spends much of its time on debug information, which the linker drops, and on garbage collection.
readonly GO_ENVIRONMENT=(CGO_ENABLED=0 GOGC=400 "GOFLAGS=-trimpath -gcflags=all=-dwarf=false")

# Each line has a Debian package and a file or command that it installs. Packages for the demo:
readonly BASICS="
bird2           /usr/sbin/bird
iproute2        ip
nftables        nft
curl            curl
procps          ps
ca-certificates /etc/ssl/certs/ca-certificates.crt
gcc             cc
libc6-dev       /usr/include/unistd.h
"
# Packages for the gate.
readonly PACKAGES="$BASICS
etcd-server     etcd
etcd-client     etcdctl
containerd      containerd
runc            runc
containernetworking-plugins /usr/lib/cni/bridge
iptables        /usr/sbin/xtables-nft-multi
ipset           ipset
frr             /usr/lib/frr/bgpd
gobgpd          /usr/bin/gobgpd
openbgpd        /usr/sbin/bgpd
iputils-ping    ping
iputils-arping  arping
tcpdump         tcpdump
prometheus      promtool
dnsmasq-base    dnsmasq
kea-dhcp4-server kea-dhcp4
kea-dhcp6-server kea-dhcp6
busybox-static  /usr/share/doc/busybox-static
git             git
jq              jq
openssl         openssl
python3         /usr/bin/python3
"
readonly FULL_SUITE_PACKAGES="
exabgp          /usr/sbin/exabgp
haproxy         /usr/sbin/haproxy
keepalived      /usr/sbin/keepalived
tshark          tshark
chromium        chromium
"
# Services installed by these packages, which must not be started on the host.
readonly SERVICES="docker-registry:docker-registry bird2:bird frr:frr gobgpd:gobgpd openbgpd:openbgpd exabgp:exabgp etcd-server:etcd nftables:nftables keepalived:keepalived haproxy:haproxy prometheus:prometheus kea-dhcp4-server:kea-dhcp4-server kea-dhcp6-server:kea-dhcp6-server containerd:containerd containernetworking-plugins:cni-dhcp.socket containernetworking-plugins:cni-dhcp"

# ---- prerequisites -------------------------------------------------------------------------------------------------

require_root() {
    [ "$(id -u)" -eq 0 ] || die "creating network namespaces requires root; run again with sudo"
}

require_rust() {
    local have hint="install it from https://rustup.rs (rustup toolchain install stable)"
    have=$("$cargo" --version 2>/dev/null | awk '{ print $2 }') || have=
    [ -n "$have" ] || die "Rust $RUST_MIN or newer is needed, cargo was not found: $hint"
    at_least "$RUST_MIN" "$have" || die "Rust $RUST_MIN or newer is needed, $(type -P cargo) is $have: $hint"
}

require_go() {
    local have hint="install it from https://go.dev/dl"
    have=$(cd / && GOTOOLCHAIN=local go env GOVERSION 2>/dev/null) || have=
    [ -n "$have" ] || die "Go $GO_MIN or newer is needed, go was not found: $hint"
    at_least "$GO_MIN" "${have#go}" || die "Go $GO_MIN or newer is needed, $(type -P go) is ${have#go}: $hint"
}

# Checks that a namespace with a veth pair and a bridge can be created.
require_namespaces() {
    local name="vipcast-try-$$" answer able=yes
    answer=$(try_namespace "$name" 2>&1) || able=
    ip netns delete "$name" 2>/dev/null || true
    [ -n "$able" ] || die "failed to create a network namespace with a veth pair and a bridge: $answer
Run it on the host or in a virtual machine; in a container it takes one started with --privileged."
}

try_namespace() {
    ip netns add "$1" &&
        ip -n "$1" link add name try0 type veth peer name try1 &&
        ip -n "$1" link add name try2 type bridge
}

# install_packages [LIST]: installs the missing packages of LIST (default: PACKAGES).
install_packages() {
    local package proof missing=()
    while read -r package proof; do
        [ -z "$package" ] || present "$proof" || missing+=("$package")
    done <<<"${1:-$PACKAGES}"
    [ ${#missing[@]} -gt 0 ] || return 0
    type -P apt-get >/dev/null || die "apt-get not found; install the equivalents of these Debian packages: ${missing[*]}"
    [ "$(id -u)" -eq 0 ] || die "root is needed to install these Debian packages: ${missing[*]}"
    quiet "updating package lists" apt-get update
    forbid_services
    quiet "installing ${missing[*]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get install --yes --no-install-recommends "${missing[@]}"
    disable_services "${missing[@]}"
}

present() {
    case $1 in
        /*) [ -e "$1" ] ;;
        *) type -P "$1" >/dev/null ;;
    esac
}

# This policy file stops Debian from starting services on install. An existing file is kept.
policy=/usr/sbin/policy-rc.d
forbid_services() {
    [ ! -e $policy ] || return 0
    printf '#!/bin/sh\nexit 101\n' >$policy
    chmod 755 $policy
    remove_policy=yes
}

allow_services() {
    [ -z "${remove_policy:-}" ] || rm -f $policy
    remove_policy=
}

disable_services() {
    allow_services
    local entry
    for entry in $SERVICES; do
        [[ " $* " == *" ${entry%%:*} "* ]] || continue
        if [ -d /run/systemd/system ]; then
            systemctl disable --now "${entry#*:}" >>"$logs/services.log" 2>&1 || true
        elif type -P update-rc.d >/dev/null && [ -e "/etc/init.d/${entry#*:}" ]; then
            update-rc.d "${entry#*:}" disable >>"$logs/services.log" 2>&1 || true
        fi
    done
}

# ---- cached builds -------------------------------------------------------------------------------------------------

# select_kubernetes [--all]: chooses the Kubernetes, Helm and kustomize of the gate, or of the full suite.
select_kubernetes() {
    [ -z "${KUBEBUILDER_ASSETS:-}" ] || [ -x "$KUBEBUILDER_ASSETS/kube-apiserver" ] ||
        die "$KUBEBUILDER_ASSETS/kube-apiserver is not executable; install it or unset KUBEBUILDER_ASSETS"
    local origin=source
    if [ $# -eq 0 ] && type -P micromamba >/dev/null; then
        origin=conda
    fi
    export TESTBED_KUBERNETES=$TESTBED_CACHE/kubernetes-$origin/bin
}

provide_kubernetes() {
    case $TESTBED_KUBERNETES in
        */kubernetes-conda/bin) install_kubernetes ;;
        *) build_kubernetes ;;
    esac
}

# The gate has a directory of its own, so that it never finds a program that only the full suite builds.
select_gate_programs() {
    local stamp
    export TESTBED_PROGRAMS=$TESTBED_CACHE/gate
    mkdir -p "$TESTBED_PROGRAMS"
    ln -sf /usr/bin/{etcd,gobgp,gobgpd} "$TESTBED_PROGRAMS"
    stamp=$(go_stamp pause)
    ! up_to_date "$TESTBED_PROGRAMS/pause" "$stamp" || return 0
    quiet "building the pause container" go_build -ldflags '-s -w' -o "$TESTBED_PROGRAMS/" ./pause
    mark_built "$TESTBED_PROGRAMS/pause" "$stamp"
}

# The pinned programs of the full suite. One Go module lets them share compiled dependencies.
build_programs() {
    local stamp
    stamp=$(go_stamp contend etcd pause)
    ! up_to_date "$bin/kube-vip" "$stamp" || return 0
    quiet "building kube-vip, GoBGP and etcd (3 to 6 minutes on two cores)" go_build -ldflags '-s -w' -o "$bin/" \
        ./contend ./etcd ./pause github.com/kube-vip/kube-vip github.com/osrg/gobgp/v4/cmd/{gobgp,gobgpd}
    # A leader election candidate built with an old client-go.
    quiet "building contend-old (about a minute)" \
        go_build -modfile=old.mod -ldflags '-s -w' -o "$bin/contend-old" ./contend
    mark_built "$bin/kube-vip" "$stamp"
}

# Installs conda-forge's Kubernetes, Helm and kustomize.
install_kubernetes() {
    local prefix=${TESTBED_KUBERNETES%/bin}
    ! up_to_date "$TESTBED_KUBERNETES/kubectl" "${CONDA_PACKAGES[*]}" || return 0
    rm -rf "$prefix"
    quiet "installing Kubernetes, Helm and kustomize from conda-forge" \
        micromamba create --yes --root-prefix "$TESTBED_CACHE/micromamba" --prefix "$prefix" \
        --override-channels --channel conda-forge "${CONDA_PACKAGES[@]}"
    mark_built "$TESTBED_KUBERNETES/kubectl" "${CONDA_PACKAGES[*]}"
}

# Builds the Kubernetes, Helm and kustomize of programs/go.mod.
build_kubernetes() {
    local stamp version=k8s.io/component-base/version release minor name
    stamp=$(go_stamp kubernetes)
    ! up_to_date "$TESTBED_KUBERNETES/kubectl" "$stamp" || return 0
    release=$(awk '$1 == "k8s.io/kubernetes" { print $2 }' "$repo/gobgp-testbed/programs/go.mod")
    minor=${release#v1.}
    quiet "building Kubernetes, Helm and kustomize (6 to 18 minutes on two cores)" go_build -o "$TESTBED_KUBERNETES/" \
        -ldflags "-s -w -X $version.gitVersion=$release -X $version.gitMajor=1 -X $version.gitMinor=${minor%%.*}" \
        ./kubernetes helm.sh/helm/v3/cmd/helm sigs.k8s.io/kustomize/kustomize/v5
    for name in kube-{apiserver,controller-manager,proxy,scheduler} kubeadm kubectl kubelet; do
        ln -sf kubernetes "$TESTBED_KUBERNETES/$name"
    done
    mark_built "$TESTBED_KUBERNETES/kubectl" "$stamp"
}

# go_stamp PROGRAM..: identifies the sources of these directories in programs/.
go_stamp() (
    cd "$repo/gobgp-testbed/programs"
    go env GOVERSION
    sha256sum "${@/%//main.go}" ./*.mod ./*.sum
)

go_build() {
    env "${GO_ENVIRONMENT[@]}" go build -C "$repo/gobgp-testbed/programs" -buildvcs=false "$@"
}

# MetalLB's programs, with the CRDs and the chart that install them. It pins its own dependencies, so it is not part of
# the shared Go module.
build_metallb() {
    local name directory
    ! up_to_date "$bin/metallb-controller" "$METALLB" || return 0
    quiet "building MetalLB (2 to 5 minutes on two cores)" env "${GO_ENVIRONMENT[@]}" GOBIN="$bin" \
        go install -ldflags '-s -w' "$METALLB_MODULE"/{controller,speaker}"@v$METALLB"
    for name in controller speaker; do
        mv "$bin/$name" "$bin/metallb-$name"
    done
    directory=$(go env GOMODCACHE)/$METALLB_MODULE@v$METALLB
    rm -rf "$bin"/metallb-{crds,chart}
    cp -r --no-preserve=mode "$directory/config/crd/bases" "$bin/metallb-crds"
    cp -r --no-preserve=mode "$directory/charts/metallb" "$bin/metallb-chart"
    mark_built "$bin/metallb-controller" "$METALLB"
}

# build_release COMMIT: builds an earlier release for the upgrade scenarios. A shallow clone lacks the commit, and those
# scenarios are then reported as skipped.
build_release() {
    local commit=$1 directory=$TESTBED_CACHE/previous
    ! up_to_date "$bin/vipcast-$commit" "$commit" || return 0
    git -C "$repo" cat-file -e "$commit^{commit}" 2>/dev/null || return 0
    rm -rf "$directory"
    mkdir -p "$directory"
    # With the times of the commit, cargo would take the release that it built before for this one.
    git -C "$repo" archive "$commit" | tar -x --touch -C "$directory"
    # The release shares the compiled dependencies of the current sources.
    quiet "building the release $commit (2 to 7 minutes on two cores)" \
        env CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false "$cargo" build --locked --workspace --bin vipcast "${DEV_FEATURES[@]}" \
        --manifest-path "$directory/Cargo.toml" --target-dir "${target:?}"
    cp --remove-destination "$target/debug/vipcast" "$bin/vipcast-$commit"
    rm -r "$directory"
    mark_built "$bin/vipcast-$commit" "$commit"
}

# Debian 13's FRR and BIRD 3. They are unpacked with their libraries, so they run beside the host's own versions.
provide_current_routers() {
    local stamp directory=$TESTBED_CACHE/routers
    stamp=$(declare -f fetch_current_routers fetch_packages wrap_current_routers | sha256sum)$directory
    ! up_to_date "$directory/bin/bird" "$stamp" || return 0
    rm -rf "$directory"
    mkdir -p "$directory/bin"
    quiet "fetching Debian 13's FRR and BIRD" fetch_current_routers "$directory"
    wrap_current_routers "$directory"
    mark_built "$directory/bin/bird" "$stamp"
}

fetch_current_routers() {
    fetch_packages "$1" trixie "$(dpkg --print-architecture)" frr bird3
}

# fetch_packages DIRECTORY SUITE ARCHITECTURE PACKAGE..: unpacks the packages into DIRECTORY/root, and writes their
# versions to DIRECTORY/versions. Uses the host's mirror, with package lists of its own. An empty status file makes apt
# fetch every dependency.
fetch_packages() (
    mkdir -p "$1"/{root,versions,apt/{lists,archives}/partial}
    cd "$1"
    local mirror package keyring=/usr/share/keyrings/debian-archive-keyring.gpg
    local apt=(apt-get -o "Dir::State=$1/apt" -o "Dir::State::status=$1/apt/status" -o "Dir::Cache=$1/apt"
        -o "Dir::Etc::SourceList=$1/apt/sources.list" -o Dir::Etc::SourceParts=-
        -o "APT::Architecture=$3" -o "APT::Architectures=$3")
    mirror=$(require_debian_mirror)
    echo "deb [signed-by=$keyring target=Packages] $mirror $2 main" >apt/sources.list
    touch apt/status
    "${apt[@]}" update --error-on=any
    "${apt[@]}" install --download-only --yes --no-install-recommends "${@:4}"
    for package in apt/archives/*.deb; do
        dpkg-deb --extract "$package" root
    done
    for package in "${@:4}"; do
        dpkg-deb --field apt/archives/"$package"_*.deb Version >"versions/$package"
    done
    rm -r apt
)

require_debian_mirror() {
    [ -n "$(debian_mirror)" ] || apt-get update >&2
    debian_mirror | grep . || die "apt has no Debian mirror; add one to /etc/apt/sources.list"
}

debian_mirror() {
    # shellcheck disable=SC2016 # expanded by apt
    apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Identifier: Packages' | sed -n 1p
}

# Writes a script for each program, which starts it through Debian 13's loader.
wrap_current_routers() {
    local program libraries
    libraries=$1/root/usr/lib/$(uname -m)-linux-gnu
    for program in "$1"/root/usr/{lib/frr/{bgpd,bfdd,zebra,mgmtd},sbin/bird}; do
        printf '#!/bin/bash\nexec %q --library-path %q %q "$@"\n' \
            "$libraries"/ld-linux-*.so.? "$libraries:$libraries/frr" "$program" >"$1/bin/${program##*/}"
        chmod +x "$1/bin/${program##*/}"
    done
}

# Debian's kernel and an initramfs, for scenarios that need features the host kernel may lack.
build_machine() {
    local stamp directory=$TESTBED_CACHE/machine
    [ "$(uname -m)" = x86_64 ] || return 0
    install_packages "qemu-system-x86 qemu-system-x86_64
iw /usr/sbin/iw"
    stamp=$(declare -f build_initramfs | cat - "$repo/gobgp-testbed/machine/init" | sha256sum)
    ! up_to_date "$bin/machine.initrd" "$stamp" || return 0
    rm -rf "$directory"
    mkdir -p "$directory"
    quiet "fetching Debian's kernel" fetch_kernel "$directory"
    quiet "building the initramfs" build_initramfs "$directory" "$bin/machine.initrd"
    cp "$directory"/boot/vmlinuz-* "$bin/machine.kernel"
    rm -r "$directory"
    mark_built "$bin/machine.initrd" "$stamp"
}

fetch_kernel() (
    cd "$1"
    apt-get update
    apt-get download "$(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: //p')"
    dpkg-deb -x ./*.deb .
)

# build_initramfs DIRECTORY INITRD: builds an initramfs with only the modules that the VM loads and their dependencies.
build_initramfs() (
    cd "$1"
    local release
    release=$(ls lib/modules)
    mkdir -p root/{bin,proc,host,"lib/modules/$release"}
    cp /bin/busybox root/bin
    cp "$repo/gobgp-testbed/machine/init" root
    local part modules=lib/modules/$release
    # A module that is missing is built into the kernel.
    for part in modules.{order,builtin} kernel/{crypto,lib} kernel/drivers/{virtio,net} \
        kernel/fs/{9p,fscache,netfs} kernel/net/{802,8021q,9p,bridge,core,ipv4,ipv6,llc,netfilter,sched,tls} \
        kernel/net/{mac80211,rfkill,wireless}; do
        [ ! -e "$modules/$part" ] || cp -r --parents "$modules/$part" root
    done
    busybox depmod -b root "$release"
    (cd root && find . | busybox cpio -o -H newc | gzip -1) >"$2"
    chmod +x "$2"
)

# up_to_date PROGRAM STAMP: whether the program at this path was built from the sources that STAMP identifies.
up_to_date() {
    local file=${1%/*}/.${1##*/}.stamp
    [ -x "$1" ] && [ -f "$file" ] && [ "$(<"$file")" = "$2" ]
}

mark_built() {
    echo "$2" >"${1%/*}/.${1##*/}.stamp"
}
