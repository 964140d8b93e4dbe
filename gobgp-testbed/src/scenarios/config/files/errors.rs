//! Invalid configuration files, and the location that vipcast reports for each error.

use anyhow::{Result, ensure};

use super::{SIMPLE_PASSWORD, write_file};
use crate::host::Host;
use crate::parts::vipcast::VipcastSpec;
use crate::scenarios::config::commandline::{error_report, expect_rejected};
use crate::site::Site;

/// A file, and the errors that vipcast must report for it.
struct InvalidFile {
    name: &'static str,
    text: String,
    /// In the output, each error follows the file's path. `FILE` stands for that path inside an error.
    errors: Vec<&'static str>,
}

/// Valid YAML with unknown keys and invalid values. Two of them contain a password, which no error may quote.
fn config_with_schema_errors() -> String {
    format!(
        "\
apiVersion: vipcast.io/v1alpha1
kind: Config
vips: [10.88.0.400]
bgp:
  localAs: 1
  routerID: 0.0.0.0
  peers:
  - {{address: 10.77.0.1, as: 0, passwrod: {SIMPLE_PASSWORD}}}
  - {{address: 10.77.0.2:65002:{SIMPLE_PASSWORD}, as: 65002}}
election: {{leaseDurationSeconds: 3, renewDeadlineSeconds: 3}}
"
    )
}

fn invalid_files() -> Vec<InvalidFile> {
    vec![
        InvalidFile {
            name: "unclosed.yaml",
            text: "vips: [10.88.0.40\n".to_owned(),
            errors: vec![":1:7: is not YAML: unclosed bracket '['"],
        },
        InvalidFile {
            name: "trailing-comma.json",
            text: "{\n  \"vip\": \"10.88.0.40\",\n}".to_owned(),
            errors: vec![":3:1: is not JSON: key must be a string"],
        },
        InvalidFile {
            name: "duplicate-keys.yaml",
            text: format!(
                "enableBGP: true\nenableBGP: false\npassword: {SIMPLE_PASSWORD}\npassword: {SIMPLE_PASSWORD}\n"
            ),
            errors: vec![
                ":2:1: the key enableBGP appears twice, first in line 1",
                ":4:1: the key password appears twice, first in line 3",
            ],
        },
        InvalidFile {
            name: "schema.yaml",
            text: config_with_schema_errors(),
            errors: vec![
                ":5:3 bgp.localAs: unknown key; did you mean localAS?",
                ":8:30 bgp.peers[0].as: \"0\" is not valid; expected a number, 1 to 4294967295",
                ":8:33 bgp.peers[0].passwrod: unknown key; did you mean password?",
                ":3:8 vips[0]: \"10.88.0.400\" is not an IP address; expected a value such as 10.0.0.40 or \
                 2001:db8::40",
                ":9:15 bgp.peers[1].address: is not an IP address (not shown); host names are not supported",
                ":10:59 election.renewDeadlineSeconds: 3 s is not shorter than the 3 s of FILE:10:34 \
                 election.leaseDurationSeconds: the leader would announce after its lease expires",
                ":6:13 bgp.routerID: \"0.0.0.0\" is not a BGP Identifier; expected an IPv4 address other than 0.0.0.0",
            ],
        },
    ]
}

/// Each invalid file, and a missing one, makes vipcast exit after printing all of its errors.
pub(crate) fn config_errors(site: &mut Site) -> Result<()> {
    let node = site.node(1)?.clone();
    for InvalidFile { name, text, errors } in invalid_files() {
        let path = write_file(&node, name, &text)?.display().to_string();
        let errors: Vec<String> = errors.iter().map(|line| format!("{path}{}", line.replace("FILE", &path))).collect();
        expect_file_rejected(&node, &path, &errors)?;
    }

    let path = node.file("absent.yaml").display().to_string();
    let error = format!(
        "--config-file (config_file): {path:?} cannot be read: file not found; a hostPath must exist and be mounted"
    );
    expect_file_rejected(&node, &path, &[error])
}

/// Checks that vipcast exits with exactly these errors, and prints no password.
fn expect_file_rejected(node: &Host, path: &str, errors: &[String]) -> Result<()> {
    let spec = VipcastSpec::manager().flag("config-file", path);
    let output = expect_rejected(node, &spec, &error_report(errors))?;
    ensure!(!output.contains(SIMPLE_PASSWORD), "a password is in\n{output}");
    Ok(())
}
