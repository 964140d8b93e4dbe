# shellcheck shell=bash
# Runs under sudo with the invoking user's toolchains, and writes nothing to that user's checkout or home.
# Sourced by gobgp-testbed/run, which defines at_least, $repo and $target.

# Some scenarios run vipcast without privileges, so the binaries cannot be in root's home.
readonly SUDO_TARGETS=/var/cache/vipcast-testbed

adapt_to_sudo() {
    [ "$(id -u)" -eq 0 ] && [ "${SUDO_USER:-root}" != root ] || return 0
    borrow_rust
    borrow_go
    borrow_micromamba
    leave_home "$(home_of "$SUDO_USER")"
    if [ -z "${CARGO_TARGET_DIR:-}" ] && [ ! -O "$repo" ]; then
        target=$SUDO_TARGETS/$(sha256sum <<<"$repo" | cut -c -12)
        export CARGO_TARGET_DIR=$target
    fi
}

home_of() {
    getent passwd "$1" | cut -d: -f6
}

# ask_user COMMAND: prints the last line of a command that runs with the user's identity and profile.
ask_user() {
    # shellcheck disable=SC2016 # expanded by the user's shell
    runuser --user "$SUDO_USER" -- bash --login -c 'PATH=~/.cargo/bin:$PATH:~/.local/bin; echo; '"$1" </dev/null 2>/dev/null |
        tail -n 1 || true
}

# Rust's programs are called directly, because rustup's proxies write to their home.
borrow_rust() {
    local root
    root=$(ask_user "rustc --print sysroot")
    [ -n "$root" ] && [ -x "$root/bin/cargo" ] || return 0
    add_toolchain "$root/bin" "$RUST_MIN" "$("$root/bin/cargo" --version | awk '{ print $2 }')"
}

borrow_go() {
    local root version
    root=$(ask_user "go env GOROOT")
    [ -n "$root" ] && [ -x "$root/bin/go" ] || return 0
    version=$(ask_user "go env GOVERSION")
    add_toolchain "$root/bin" "$GO_MIN" "${version#go}"
}

# add_toolchain DIRECTORY MINIMUM VERSION: one that is too old comes last, so that it can only appear in an error.
add_toolchain() {
    if at_least "$2" "$3"; then PATH=$1:$PATH; else PATH=$PATH:$1; fi
}

borrow_micromamba() {
    local program
    program=$(ask_user "type -P micromamba")
    [ ! -x "$program" ] || PATH=$PATH:${program%/*}
}

# leave_home DIRECTORY: `sudo --preserve-env` passes on variables that would make root's programs write there.
leave_home() {
    local variable
    HOME=$(home_of root)
    for variable in CARGO_{HOME,TARGET_DIR} RUSTUP_HOME GO{PATH,CACHE,MODCACHE} MAMBA_ROOT_PREFIX XDG_{CACHE,CONFIG,DATA}_HOME; do
        [[ ${!variable:-} != "$1"/* ]] || unset "$variable"
    done
}
