use super::*;

mod kubevip;
mod schema;
mod stored;
mod typed;

/// The configuration of a file alone, on this node.
fn on(name: &str, text: &str, node: &str, labels: Option<&[(&str, &str)]>) -> Result<Checked, ConfigErrors> {
    let options = File::parse(name, text)?.options_for(node, labels.map(map).as_ref());
    let facts = HostFacts { host_name: Some(node.to_owned()), ..files() };
    check(&raw(&[], &[]).with_file(options), Command::Start, &facts)
}

fn map(labels: &[(&str, &str)]) -> BTreeMap<String, String> {
    labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Facts with the password file of the examples.
fn files() -> HostFacts {
    let password = (PathBuf::from("/etc/vipcast/password"), Ok(SecretSlice::from(b"GGGG".to_vec())));
    HostFacts { password_files: BTreeMap::from([password]), ..facts() }
}

fn good(name: &str, text: &str) -> (Config, Vec<String>) {
    let Checked { config, warnings, .. } = on(name, text, "cp-1", None).unwrap_or_else(|errors| panic!("{errors}"));
    (config, lines(&warnings))
}

fn error(name: &str, text: &str) -> Vec<String> {
    lines(&on(name, text, "cp-1", None).map(|_| ()).unwrap_err().0)
}

/// Combines a file, flags and variables as the daemon does.
fn layered(text: &str, flags: &[(&str, &str)], variables: &[(&str, &str)]) -> Checked {
    let options = File::parse("/f.yaml", text).unwrap().options_for("cp-1", None);
    check(&raw(flags, variables).with_file(options), Command::Start, &files()).unwrap()
}

const SMALL: &str = "apiVersion: vipcast.io/v1alpha1\nkind: Config\nvips: [10.88.0.40]\nbgp:\n  localAS: 65002\n  \
                     peers: [{address: 10.0.0.1, as: 65001, password: GGGG}]\n";

#[test]
fn variables_and_flags_override_the_file_which_overrides_defaults() {
    let Checked { config, warnings, .. } = layered(SMALL, &[], &[]);
    assert_eq!((config.bgp.local_as, lines(&warnings)), (65002, vec![]));
    let Checked { config, warnings, .. } = layered(SMALL, &[("localAS", "65000")], &[("bgp_as", "65003")]);
    let ignored = |first: &str, text: &str| format!("bgp_as (--localAS): bgp_as is \"65003\" and {first} is {text}");
    let expected = vec![
        ignored("--localAS", "\"65000\", which is ignored: a variable takes precedence over a flag, as in kube-vip"),
        ignored(
            "/f.yaml:5:12 bgp.localAS",
            "\"65002\", which is ignored: variables and flags take precedence over the file",
        ),
    ];
    assert_eq!((config.bgp.local_as, lines(&warnings)), (65003, expected));
    // A flag overrides the file even if it has the default value.
    assert_eq!(layered(SMALL, &[("localAS", "65000")], &[]).config.bgp.local_as, 65000);
}

#[test]
fn with_start_the_file_overrides_flags() {
    let layered = |flags: &[(&str, &str)], variables: &[(&str, &str)]| {
        let options = File::parse("/f.yaml", SMALL).unwrap().options_for("cp-1", None);
        let Checked { config, warnings, .. } =
            check(&raw(flags, variables).with_file(options).with_file_first(), Command::Start, &files()).unwrap();
        (config.bgp.local_as, config.bgp.hold_time.as_secs(), config.bgp.peers.len(), lines(&warnings))
    };
    let output = "/f.yaml:5:12 bgp.localAS: /f.yaml:5:12 bgp.localAS is \"65002\" and --localAS is \"65000\", which is \
         ignored: with `start`, the file takes precedence over a flag, as in kube-vip";
    let flags = [("localAS", "65000"), ("bgpHoldTimer", "9")];
    assert_eq!(layered(&flags, &[]), (65002, 9, 1, vec![output.to_owned()]));
    let output = "--bgppeers (bgp_peers): is ignored: with `start`, the file takes precedence over flags and lists peers at \
         /f.yaml:6:10 bgp.peers";
    assert_eq!(layered(&[("bgppeers", "10.0.0.8:1,10.0.0.9:1")], &[]), (65002, 12, 1, vec![output.to_owned()]));
    let output = "bgp_peers (--bgppeers): the peers of /f.yaml:6:10 bgp.peers are ignored: variables and flags take \
         precedence over the file";
    assert_eq!(layered(&[], &[("bgp_peers", "10.0.0.8:1,10.0.0.9:1")]), (65002, 12, 2, vec![output.to_owned()]));
}

#[test]
fn peers_in_a_variable_replace_those_in_the_file() {
    let Checked { config, warnings, .. } = layered(SMALL, &[("bgppeers", "10.0.0.9:65009")], &[]);
    assert_eq!(peers(&config), vec![at("10.0.0.9:179", 65009)]);
    let output = "--bgppeers (bgp_peers): the peers of /f.yaml:6:10 bgp.peers are ignored: variables and flags take \
         precedence over the file";
    assert_eq!(lines(&warnings), vec![output]);
    // `--peerAddress` adds a peer instead of replacing the list.
    let flags = [("peerAddress", "10.0.0.9"), ("peerAS", "65009"), ("bgpPeerOptions", "*;med=7")];
    let config = layered(SMALL, &flags, &[]).config;
    let all: Vec<_> = config.bgp.peers.iter().map(|peer| (peer.name(), peer.attributes.med)).collect();
    assert_eq!(all, vec![("10.0.0.1:179".to_owned(), Some(7)), ("10.0.0.9:179".to_owned(), Some(7))]);
}

#[test]
fn the_legacy_vip_option_overrides_the_file() {
    let Checked { config, warnings, .. } = layered(SMALL, &[], &[("vip_address", "10.88.0.44")]);
    let output = "/f.yaml:3:8 vips[0]: \"10.88.0.40\" is ignored, because vip_address (--vip) is given too";
    assert_eq!((config.vips, lines(&warnings)), (vec![Vip::new([10, 88, 0, 44].into())], vec![output.to_owned()]));
}

#[test]
fn passwords_in_a_file_are_never_shown() {
    let options = File::parse("/f.yaml", SMALL).unwrap().options_for("cp-1", None);
    let raw = raw(&[], &[]).with_file(options);
    let config = check(&raw, Command::Start, &facts()).unwrap();
    assert!(!format!("{raw:?} {config:?}").contains("GGGG"));
}

#[test]
fn a_file_must_be_a_mapping() {
    let cases = [
        ("/f.yaml", "- a\n", "/f.yaml:1:1: is not a mapping of keys to values"),
        ("/f.yaml", "a: [\n", "/f.yaml:1:4: is not YAML: unclosed bracket"),
        ("/f.json", "a: 1", "/f.json:1:1: is not JSON: expected value"),
        ("/f.json", "{\"a\": 1,}", "/f.json:1:9: is not JSON: key must be a string"),
        ("/f.JSON", "{\"password\": \"GGGG\n\"}", "/f.JSON:1:18: is not JSON: control character"),
        ("/f.conf", "{a: 1, a: 2}", "/f.conf:1:8: the key a appears twice, first in line 1"),
    ];
    for (name, text, expected) in cases {
        let output = error(name, text);
        assert!(output.len() == 1 && output[0].starts_with(expected) && !output[0].contains("GG"), "{output:?}");
    }
}

proptest! {
    /// Any file yields a configuration or errors, and no message contains a password.
    #[test]
    fn arbitrary_files_never_panic_or_leak_a_password(
        lines in prop::collection::vec(
            ("( {0,4}|- )", "(apiVersion|kind|vips|address|bgp|peers|as|bfd|overrides|nodes|bgpConfig|[a-zA-Z]{1,6})",
             "(: |:|: \\[|: \\{)", "([a-z0-9.:,]{0,9}|true|null|\\]|\\})"), 0..12),
        password in "[G-Z]{9}",
    ) {
        for head in ["apiVersion: vipcast.io/v1alpha1\nkind: Config\n", ""] {
            let mut text = head.to_owned();
            lines.iter().for_each(|(indent, key, colon, value)| text.push_str(&format!("{indent}{key}{colon}{value}\n")));
            text.push_str(&format!("bgp:\n  peers:\n  - password: {password}\n"));
            let shown = match on("/f.yaml", &text, "cp-1", None) {
                Ok(checked) => format!("{checked:?}"),
                Err(errors) => format!("{errors} {errors:?}"),
            };
            prop_assert!(!shown.contains(&password), "{shown}");
        }
    }
}

#[test]
fn the_password_files_of_options_and_of_the_file_are_all_read() {
    let file = File::parse("/f.yaml", &SMALL.replace("password: GGGG", "passwordFile: /of-file")).unwrap();
    let flags = [("peerPassFile", "/single"), ("metalKeyFile", "/token"), ("bgpPeerOptions", "*;password-file=/item")];
    let raw = raw(&flags, &[]).with_file(file.options_for("cp-1", None));
    assert_eq!(password_files(&raw), ["/single", "/token", "/item", "/of-file"].map(PathBuf::from));
}
