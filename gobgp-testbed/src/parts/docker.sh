#!/bin/bash
# Runs the Docker commands of the README and the image guide as they are printed.
# gobgp-testbed/platforms.sh starts it in network, mount and PID namespaces of its own.
#
# Usage: docker.sh REPOSITORY PACKAGES TARGET, where PACKAGES has Debian's unpacked docker.io and docker-registry.
set -euo pipefail
shopt -s inherit_errexit

readonly repo=$1 packages=$2 target=$3
readonly README=$repo/README.md GUIDE=$repo/docs/install/image.md
readonly IMAGE=docker.io/library/vipcast:0.1.0 REGISTRY=127.0.0.1:5000 TIMEOUT=120
# The home directory of the node's user.
readonly NODE_HOME=/run/node

fail() {
    echo "FAILED: $*"
    tail --lines 20 /run/dockerd.log
    exit 1
}

wait_for() {
    local deadline=$((SECONDS + TIMEOUT))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "\`$*\` has not passed within $TIMEOUT s"
        sleep 0.2
    done
}

# Keeps the files that the daemons and the commands install from the host.
isolate() {
    local directory
    mount -t tmpfs tmpfs /run
    for directory in /usr/bin /etc /opt; do
        mkdir -p "/run/layers$directory"/{upper,work}
        mount -t overlay overlay "$directory" \
            -o "lowerdir=$directory,upperdir=/run/layers$directory/upper,workdir=/run/layers$directory/work"
    done
    mount -t tmpfs tmpfs /usr/local/bin
    mkdir -p /run/bin /run/workstation $NODE_HOME
    ip link set lo up
    export DOCKER_CONFIG=/run/docker-config PATH=/run/bin:$packages/usr/bin:$packages/usr/sbin:$PATH
    unset DOCKER_BUILDKIT DOCKER_HOST DOCKER_CONTEXT
}

# `docker build` has no volumes, so this runc gives each step of the build the host's toolchain, as `run image` does.
# The steps get a top-level control group with the lowest CPU weight, because scenarios may be running.
wrap_runc() {
    local volume volumes=(/usr:/usr /etc/alternatives:/etc/alternatives "$target:/src/target") sysroot
    # Under sudo, the toolchain is the user's.
    sysroot=$(rustc --print sysroot)
    volumes+=("$sysroot:$sysroot")
    volumes+=("${CARGO_HOME:-$HOME/.cargo}:/root/.cargo" "${RUSTUP_HOME:-$HOME/.rustup}:/root/.rustup")
    for volume in "${volumes[@]}"; do
        [ ! -d "${volume%:*}" ] || jq -n --arg source "${volume%:*}" --arg destination "${volume##*:}" \
            '{type: "bind", options: ["rbind"], $source, $destination}'
    done >/run/volumes.json
    cat >/run/bin/runc <<RUNC
#!/bin/bash
for argument; do
    [[ \$argument == */buildkit/executor/* && -f \$argument/config.json ]] || continue
    config=\$(jq --slurpfile volumes /run/volumes.json '.mounts += \$volumes
        | .linux.cgroupsPath = "/vipcast-build" | .linux.resources.cpu.shares = 2' \$argument/config.json)
    echo "\$config" >\$argument/config.json
done
exec $(type -P runc) "\$@"
RUNC
    chmod +x /run/bin/runc
}

start_daemons() {
    containerd --root /run/containerd-root >/run/containerd.log 2>&1 &
    wait_for ctr version
    dockerd --config-file <(echo '{}') --containerd /run/containerd/containerd.sock --data-root /run/docker-root \
        --storage-driver vfs --iptables=false >/run/dockerd.log 2>&1 &
    echo "{version: 0.1, storage: {inmemory: {}}, http: {addr: '$REGISTRY'}}" >/run/registry.yaml
    docker-registry serve /run/registry.yaml >/run/registry.log 2>&1 &
    wait_for docker version
    docker version --format 'Docker {{.Server.Version}}'
}

# Imports an image with Debian's layout, under the name that the Containerfile would pull. The build has no network.
import_toolchain() {
    mkdir -p /run/toolchain/{usr,etc,tmp}
    ln -s usr/bin usr/sbin usr/lib usr/lib64 /run/toolchain
    tar -c -C /run/toolchain . |
        docker import --change "ENV PATH=/root/.cargo/bin:${PATH//$HOME//root} HOME=/root CARGO_NET_OFFLINE=true" \
            - "$(sed -n 's/^ARG TOOLCHAIN=//p' "$repo/Containerfile")"
}

# The workstation and the node are this host. A clone is the working tree, so that its changes are tested.
git() { [ "$1" = clone ] && ln -s "$repo" "$3"; }
ssh() { [ "$1" != -t ] || shift; (cd $NODE_HOME && "${@:2}"); }
scp() { cp "${@:1:$#-1}" $NODE_HOME; }
sudo() { "$@"; }
kubectl() { cat >/run/applied.yaml; }
export -f git ssh scp sudo kubectl
export repo NODE_HOME

# follow PAGE TEXT: runs the page's only shell block that contains TEXT, in the current directory.
follow() {
    local commands
    commands=$(awk -v text="$2" '
        /^```sh$/ { block = ""; is_inside = 1; next }
        /^```$/ && is_inside { is_inside = 0; if (index(block, text)) { printf "%s", block; count++ } }
        is_inside { block = block $0 "\n" }
        END { exit count != 1 }' "$1") || fail "$1 does not have exactly one block with '$2'"
    commands=${commands//REGISTRY/$REGISTRY}
    # The toolchain has only the host's target.
    commands=${commands//linux\/amd64/linux/$(dpkg --print-architecture)}
    echo "\$ $commands" >&2
    bash -e -o pipefail -c "$commands" || fail "the block with '$2' in $1 has failed"
}

# expect_loaded_by PAGE TEXT
expect_loaded_by() {
    follow "$@"
    ctr -n k8s.io run --rm --cgroup= $IMAGE loaded /kube-vip version || fail "the node cannot run the image"
    ctr -n k8s.io images remove --sync $IMAGE
}

isolate
wrap_runc
start_daemons
import_toolchain

cd /run/workstation
follow "$GUIDE" "docker build"
cd "$repo"
expect_loaded_by "$README" "docker build"
follow "$README" "docker run"
grep -qE "image: (docker.io/library/)?${IMAGE##*/}$" /run/applied.yaml || fail "the README's manifest does not name $IMAGE"

cd /run/workstation
ln -s "$repo/docs" docs
expect_loaded_by "$GUIDE" "images import -"
expect_loaded_by "$GUIDE" "images import vipcast.tar"
follow "$GUIDE" "docker push"
curl --fail --silent "http://$REGISTRY/v2/vipcast/tags/list" | grep -F '"0.1.0"' || fail "the registry lacks the image"
version=$(follow "$GUIDE" "docker run")
follow "$GUIDE" "docker cp"
follow "$GUIDE" "scp target/bin/vipcast"
follow "$GUIDE" "vipcast /usr/local/bin/"
for program in /usr/bin/vipcast /usr/local/bin/vipcast; do
    [ "$($program version)" = "$version" ] || fail "$program is not the image's program"
done
echo "$version"
