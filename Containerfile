# A scratch image with one static binary, available as /vipcast and /kube-vip:
#   podman build -t docker.io/library/vipcast:0.1.0 --build-arg VIPCAST_COMMIT=$(git rev-parse HEAD) .
# Add `--output target/bin` to get the binary too.
# Add `--target kube-vip` for the image that is published as VERSION-kube-vip.
# To migrate a kube-vip manifest, change `image:`.
# `gobgp-testbed/run image` builds it with the host toolchain.
ARG TOOLCHAIN=docker.io/library/rust:1.95-bookworm
FROM ${TOOLCHAIN} AS build
WORKDIR /src
COPY Cargo.toml Cargo.lock ./
COPY src src
COPY benches benches
COPY tests tests
COPY gobgp-testbed gobgp-testbed
# Embedded for `vipcast reference`.
COPY docs/configuration.md docs/compatibility.md docs/troubleshooting.md docs/
# glibc rather than musl, to match the tested target. An explicit target keeps the flags from applying to build scripts.
ARG VIPCAST_COMMIT
# The repository that generated manifests name, such as ghcr.io/OWNER/vipcast.
ARG VIPCAST_IMAGE
# Set to cross-compile, if the toolchain supports the target.
ARG TARGET
ENV RUSTFLAGS="-C target-feature=+crt-static"
RUN target="${TARGET:-$(rustc -vV | sed -n 's/^host: //p')}" \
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
