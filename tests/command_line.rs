//! Runs the binary: the exact output for kube-vip's flags and variables, and bash completion.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::path::Path;
use std::process::Command;

const VIPCAST: &str = env!("CARGO_BIN_EXE_vipcast");
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// The environment of a valid BGP manifest. `good` stands for it in the golden file.
const VALID_ENVIRONMENT: &str = "vip_arp=false port=6443 vip_nodename=n1 vip_interface=lo cp_enable=true bgp_enable=true bgp_as=65000 \
                    bgp_peers=10.77.0.1:65001::false vip_address=10.88.0.40";

/// Runs `[good] [VARIABLE=VALUE].. vipcast ARGUMENT..` in an otherwise empty environment. Returns the line, stderr, the
/// first table of stdout with single spaces between its columns, and the exit code.
fn transcript(line: &str) -> String {
    let (environment, arguments) = line.split_once("vipcast ").unwrap();
    let environment = environment.replace("good", VALID_ENVIRONMENT);
    let variables = environment.split_whitespace().map(|assignment| assignment.split_once('=').unwrap());
    let output = Command::new(VIPCAST)
        .args(arguments.split_whitespace())
        .env_clear()
        .env("PATH", PATH)
        .envs(variables)
        .output()
        .unwrap();
    let table = String::from_utf8(output.stdout).unwrap();
    let rows = table.lines().take_while(|row| !row.is_empty());
    let rows: String = rows.map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ") + "\n").collect();
    let stderr = String::from_utf8(output.stderr).unwrap();
    format!("{line}\n{stderr}{rows}exit code {}\n", output.status.code().unwrap())
}

#[test]
fn output_matches_the_golden_file() {
    let golden = include_str!("golden/command_line.txt").strip_prefix("$ ").unwrap();
    for expected in golden.split("\n$ ") {
        assert_eq!(transcript(expected.lines().next().unwrap()), expected);
    }
}

/// A partial command line, and what bash must offer for its last argument.
const COMPLETIONS: &[(&str, &str)] = &[
    ("vipcast mana", "manager"),
    ("vipcast manager --bgppe", "--bgppeers"),
    ("vipcast manager --bgp --leaseD", "--leaseDuration"),
    ("kube-vip completion ", "-h --help bash zsh fish"),
    ("vipcast status --j", "--json"),
    ("vipcast manager --servicesE", "--servicesElection"),
    ("vipcast manager --egressP", ""),
];

#[test]
fn bash_completes_subcommands_and_flags() {
    let script = Command::new(VIPCAST).args(["completion", "bash"]).output().unwrap().stdout;
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("completion.bash");
    std::fs::write(&file, script).unwrap();
    let bash = |command: &str, line: &str| {
        let output = Command::new("bash").args(["--norc", "-c", command]).arg(&file).arg(line).output().unwrap();
        assert_eq!((output.status.code(), String::from_utf8_lossy(&output.stderr).as_ref()), (Some(0), ""));
        String::from_utf8(output.stdout).unwrap()
    };
    for (line, expected) in COMPLETIONS {
        let complete = "source \"$0\"; COMP_WORDS=($1); [[ $1 == *' ' ]] && COMP_WORDS+=(''); \
                        COMP_CWORD=$((${#COMP_WORDS[@]} - 1)); \
                        _vipcast $COMP_WORDS \"${COMP_WORDS[-1]}\" \"${COMP_WORDS[-2]}\"; echo \"${COMPREPLY[@]}\"";
        assert_eq!((line, bash(complete, line).trim_end()), (line, *expected));
    }
    assert_eq!(bash("source \"$0\"; complete -p vipcast kube-vip", "").lines().count(), 2);
}

#[test]
fn the_migration_guide_replaces_every_form_of_the_image() {
    let guide = include_str!("../docs/migrating-from-kube-vip.md");
    let script = guide.split("sed -i '").nth(1).unwrap().split('\'').next().unwrap();
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("kube-vip.yaml");
    let manifest = |image: &str| format!("  - image: {image}\n    name: kube-vip\n  - image: busybox:1\n");
    let expected = manifest(concat!("docker.io/library/vipcast:", env!("CARGO_PKG_VERSION")));
    for image in [
        "ghcr.io/kube-vip/kube-vip:v1.2.1",
        "ghcr.io/kube-vip/kube-vip-iptables:v0.8.9",
        "ghcr.io/kube-vip/kube-vip@sha256:0123abcd",
        "\"registry.test:5000/mirrored-kube-vip:v1@sha256:0123abcd\"",
        "kube-vip",
    ] {
        std::fs::write(&file, manifest(image)).unwrap();
        let output = Command::new("sed").arg(script).arg(&file).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected, "{image}");
    }
}
