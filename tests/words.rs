//! The command line as its user meets it: kube-vip's words, answered to the letter, and what bash completes.

#![expect(clippy::unwrap_used, reason = "a test may panic, and says where")]

use std::path::Path;
use std::process::Command;

const VIPCAST: &str = env!("CARGO_BIN_EXE_vipcast");
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// A BGP manifest's environment, complete: the word `good` in the golden file.
const GOOD: &str = "vip_arp=false port=6443 vip_nodename=n1 vip_interface=lo cp_enable=true bgp_enable=true bgp_as=65000 \
                    bgp_peers=10.77.0.1:65001::false vip_address=10.88.0.40";

/// All that comes of a line `[good] [variable=value].. vipcast word..` with no other environment: the standard error, the
/// first table of the standard output with its columns one blank apart, the exit code.
fn answer(line: &str) -> String {
    let (environment, words) = line.split_once("vipcast ").unwrap();
    let environment = environment.replace("good", GOOD);
    let variables = environment.split_whitespace().map(|word| word.split_once('=').unwrap());
    let output = Command::new(VIPCAST)
        .args(words.split_whitespace())
        .env_clear()
        .env("PATH", PATH)
        .envs(variables)
        .output()
        .unwrap();
    let table = String::from_utf8(output.stdout).unwrap();
    let rows = table.lines().take_while(|row| !row.is_empty());
    let rows: String = rows.map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ") + "\n").collect();
    let said = String::from_utf8(output.stderr).unwrap();
    format!("{line}\n{said}{rows}exit code {}\n", output.status.code().unwrap())
}

#[test]
fn every_line_is_answered_to_the_letter() {
    let golden = include_str!("golden/words.txt").strip_prefix("$ ").unwrap();
    for expected in golden.split("\n$ ") {
        assert_eq!(answer(expected.lines().next().unwrap()), expected);
    }
}

/// Words so far, and what bash must offer for the last of them.
const COMPLETED: &[(&str, &str)] = &[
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
    for (line, expected) in COMPLETED {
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
