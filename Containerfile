# A scratch image with one static binary, available as /vipcast and /kube-vip:
#   DOCKER_BUILDKIT=1 docker build -f Containerfile --platform linux/amd64 -t docker.io/library/vipcast:0.1.0 .
# podman takes the same arguments. See docs/install/image.md.
# Add `--target kube-vip` for the image whose tag is VERSION-kube-vip.
# `gobgp-testbed/run image` builds it with the host toolchain.
ARG TOOLCHAIN=docker.io/library/rust:1.95-bookworm
# The compiler runs on the builder's architecture, so nothing is emulated. podman 4.3 does not set the variable here.
FROM --platform=${BUILDPLATFORM:-local} ${TOOLCHAIN} AS build
ARG BUILDARCH
ARG TARGETARCH
ARG TARGETVARIANT
# A Rust target to use instead of the platform's. The toolchain must support it.
ARG TARGET
# Selects the Rust target, and installs what a foreign one needs. glibc rather than musl, to match the tested target.
RUN set -eu; \
    if [ -n "${TARGET:-}" ] || [ "$TARGETARCH" = "$BUILDARCH" ]; then \
        echo "${TARGET:-$(rustc -vV | sed -n 's/^host: //p')}" >/rust-target; \
        exit; \
    fi; \
    platform=linux/$TARGETARCH${TARGETVARIANT:+/$TARGETVARIANT}; \
    case $platform in \
        linux/amd64*) target=x86_64-unknown-linux-gnu triplet=x86_64-linux-gnu debian=amd64 ;; \
        linux/arm64*) target=aarch64-unknown-linux-gnu triplet=aarch64-linux-gnu debian=arm64 ;; \
        linux/arm | linux/arm/v7) target=armv7-unknown-linux-gnueabihf triplet=arm-linux-gnueabihf debian=armhf ;; \
        *) echo "--platform $platform is not supported; use linux/amd64, linux/arm64 or linux/arm/v7" >&2; exit 1 ;; \
    esac; \
    if ! command -v "$triplet-gcc"; then \
        apt-get update; \
        apt-get install -y --no-install-recommends "gcc-$(echo "$triplet" | tr _ -)" "libc6-dev-$debian-cross"; \
    fi; \
    # In Debian 12, the libm.a for amd64 names its two parts by the paths that they have on an amd64 host.
    for library in "/usr/$triplet/lib"/libm-*.a "/usr/$triplet/lib/libmvec.a"; do \
        link=/usr/lib/$triplet/${library##*/}; \
        if [ ! -e "$link" ] && grep -qsF "$link" "/usr/$triplet/lib/libm.a"; then \
            mkdir -p "${link%/*}"; \
            ln -s "$library" "$link"; \
        fi; \
    done; \
    [ -d "$(rustc --print target-libdir --target "$target")" ] || rustup target add "$target"; \
    mkdir -p /.cargo; \
    echo "target.$target.linker = '$triplet-gcc'" >/.cargo/config.toml; \
    echo "$target" >/rust-target
WORKDIR /src
# .dockerignore lists the files. They include the pages that `vipcast reference` embeds.
COPY . .
# For sources that are not a Git clone.
ARG VIPCAST_COMMIT
ARG VIPCAST_COMMIT_DATE
# The repository that generated manifests name, such as ghcr.io/OWNER/vipcast.
ARG VIPCAST_IMAGE
# An explicit target keeps the flags from applying to build scripts.
ENV RUSTFLAGS="-C target-feature=+crt-static"
RUN target=$(cat /rust-target) \
    && cargo rustc --locked --profile dist --package vipcast --bin vipcast --target "$target" -- \
        -C link-arg=-Wl,-z,pack-relative-relocs \
    && mkdir /image \
    && cp "target/$target/dist/vipcast" /image/vipcast \
    && ln /image/vipcast /image/kube-vip

# For scripts that install the generator's output unchanged: as in kube-vip, manifests include passwords and tokens.
FROM scratch AS kube-vip
COPY --from=build /image/ /
ENV password_in_manifest=true
ENTRYPOINT ["/kube-vip"]

# The last stage is the default target.
FROM scratch AS vipcast
COPY --from=build /image/ /
ENTRYPOINT ["/kube-vip"]
