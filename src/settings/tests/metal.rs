use secrecy::{ExposeSecret as _, SecretSlice};

use super::*;

const PROJECT: &str = "6df7ab72-fdc6-4d3a-b7a8-4f1f4a3f2c11";

/// Flags that enable Equinix Metal with BGP, a token and a project.
const ON: &[(&str, &str)] = &[("metal", "true"), ("metalKey", "t0ken"), ("metalProjectID", PROJECT)];

/// The same with Elastic IPs instead of BGP.
const EIP: &[(&str, &str)] = &[("bgp", "false"), ("leaderElection", "true")];

fn with(more: &[(&'static str, &'static str)]) -> Vec<(&'static str, &'static str)> {
    let kept = ON.iter().filter(|(flag, _)| !more.iter().any(|(other, _)| other == flag));
    let flags: Vec<_> = kept.chain(more).copied().collect();
    // The peers are not given.
    flags.into_iter().chain([("bgppeers", "")]).collect()
}

fn file(path: &str, content: &str) -> HostFacts {
    let content = SecretSlice::from(content.as_bytes().to_vec());
    HostFacts { password_files: [(PathBuf::from(path), Ok(content))].into(), ..facts() }
}

fn metal(config: &Config) -> &MetalConfig {
    match (&config.provider, &config.eip) {
        (Some(ProviderConfig::Metal(metal)), None) | (None, Some(metal)) => metal,
        other => panic!("{other:?}"),
    }
}

#[test]
fn metal_provides_peers_with_bgp_and_elastic_ips_without() {
    let Checked { config, warnings, .. } = checked(&with(&[]), &[], &facts()).unwrap();
    assert_eq!(lines(&warnings), Vec::<String>::new());
    let expected = MetalConfig {
        api: "https://api.equinix.com/metal/v1".to_owned(),
        token: "t0ken".into(),
        project: MetalProject::Id(PROJECT.to_owned()),
        device: MetalDevice::Names(vec!["node-1".to_owned()]),
        authority: None,
    };
    assert_eq!((config.provider, config.eip), (Some(ProviderConfig::Metal(expected.clone())), None));
    let Checked { config, warnings, .. } = checked(&with(EIP), &[], &facts()).unwrap();
    assert_eq!(lines(&warnings), Vec::<String>::new());
    assert_eq!((config.provider, config.eip, config.bgp.peers.len()), (None, Some(expected), 0));
}

#[test]
fn old_manifests_combine_metal_with_arp() {
    let flags = [EIP, &[("arp", "true"), ("bgpStandby", "true"), ("bgppeers", "10.0.0.1:65001")]].concat();
    let flags = [ON, &flags].concat();
    let Checked { config, warnings, .. } = checked(&flags, &[], &facts()).unwrap();
    assert!(!config.bgp.standby);
    let expected = [
        "--bgppeers (bgp_peers): has no effect: with --metal (vip_packet) and without --bgp there are no sessions",
        "--arp (vip_arp): only enables leader election: Equinix Metal routes each Elastic IP to a device without ARP",
        "--bgpStandby (bgp_standby): has no effect without --bgp: an Elastic IP is assigned to one device",
    ];
    assert_eq!(lines(&warnings), expected);
    assert_eq!(config.arp, None);
    let without = checked(&with(&[("bgp", "false")]), &[], &facts()).unwrap_err();
    let text = "--metal (vip_packet): without --bgp, the Elastic IP is assigned to the leader; enable --leaderElection \
         (vip_leaderelection) to elect one";
    assert_eq!(lines(&without.0), [text]);
}

#[test]
fn the_old_names_are_the_same_options() {
    let vars = [("vip_packet", "true"), ("PACKET_AUTH_TOKEN", "old"), ("vip_packetproject", "My Project")];
    let Checked { config, .. } = checked(&[("bgppeers", "")], &vars, &facts()).unwrap();
    assert_eq!(metal(&config).token.expose_secret(), "old");
    assert_eq!(metal(&config).project, MetalProject::Name("My Project".to_owned()));
}

#[test]
fn token_precedence_is_flag_file_variable() {
    const FILE: &str = r#"{"apiKey": "in-file", "projectId": "6DF7AB72-fdc6-4d3a-b7a8-4f1f4a3f2c12", "facility": "x"}"#;
    let facts = file("/p.json", FILE);
    let vars = [("PACKET_AUTH_TOKEN", "in-variable")];
    let provider = [("metal", "true"), ("provider-config", "/p.json"), ("bgppeers", "")];
    let Checked { config, warnings, .. } = checked(&provider, &vars, &facts).unwrap();
    assert_eq!(metal(&config).token.expose_secret(), "in-file");
    assert_eq!(metal(&config).project, MetalProject::Id("6df7ab72-fdc6-4d3a-b7a8-4f1f4a3f2c12".to_owned()));
    let loses = "PACKET_AUTH_TOKEN (--metalAuthToken): its token differs from that of --provider-config (provider_config), \
         which takes precedence";
    assert_eq!(lines(&warnings), [loses]);
    let all = [provider.as_slice(), &[("metalKey", "by-flag"), ("metalProjectID", PROJECT)]].concat();
    let Checked { config, warnings, .. } = checked(&all, &[("PACKET_AUTH_TOKEN", "by-flag")], &facts).unwrap();
    assert_eq!(metal(&config).token.expose_secret(), "by-flag");
    assert_eq!(metal(&config).project, MetalProject::Id(PROJECT.to_owned()));
    let expected = [
        "--provider-config (provider_config): its token differs from that of --metalKey (metal_key), which takes \
         precedence"
            .to_owned(),
        format!(
            "--provider-config (provider_config): its projectId \"6DF7AB72-fdc6-4d3a-b7a8-4f1f4a3f2c12\" is ignored: \
             --metalProjectID (vip_packetprojectid) {PROJECT:?} takes precedence"
        ),
    ];
    assert_eq!(lines(&warnings), expected);
    let key = file("/key", " in-its-file\n");
    let flags = [("metal", "true"), ("metalKeyFile", "/key"), ("metalProjectID", PROJECT), ("bgppeers", "")];
    assert_eq!(metal(&checked(&flags, &[], &key).unwrap().config).token.expose_secret(), "in-its-file");
}

#[test]
fn the_provider_file_is_read_as_go_reads_it() {
    let flags = [("metal", "true"), ("provider-config", "/p.json"), ("bgppeers", "")];
    for content in [
        r#"{"apiKey": "t0ken", "projectID": "ID"}"#,
        r#"{"APIKey": "t0ken", "ProjectId": "ID"}"#,
        r#"{"apikey": "t0ken", "projectid": "ID", "loadbalancer": {"apiKey": "nested"}}"#,
        r#"{"apiKey": "earlier", "APIKEY": "t0ken", "projectId": "earlier", "projectID": "ID"}"#,
        r#"{"apiKey": "t0ken", "projectID": "ID", "projectId": null}"#,
        "\u{feff}{\r\n\"apiKey\": \"t0ken\", \"projectID\": \"ID\"\r\n}\r\n",
    ] {
        let facts = file("/p.json", &content.replace("\"ID\"", &format!("{PROJECT:?}")));
        let config = checked(&flags, &[], &facts).unwrap().config;
        assert_eq!(metal(&config).token.expose_secret(), "t0ken", "{content}");
        assert_eq!(metal(&config).project, MetalProject::Id(PROJECT.to_owned()), "{content}");
    }
}

#[test]
fn errors_never_show_the_token() {
    let error = |flags: &[(&'static str, &'static str)], vars: &[(&str, &str)], facts: &HostFacts| {
        let flags: Vec<_> = flags.iter().copied().chain([("metal", "true"), ("bgppeers", "")]).collect();
        lines(&checked(&flags, vars, facts).unwrap_err().0)
    };
    let nothing = [
        "--metal (vip_packet): no API token is set; use --metalKeyFile (metal_key_file), --metalKey, \
         --provider-config (provider_config) or PACKET_AUTH_TOKEN",
        "--metal (vip_packet): no project is set; set its ID with --metalProjectID (vip_packetprojectid), or its \
         name with --metalProject",
    ];
    assert_eq!(error(&[], &[], &facts()), nothing);
    let given =
        [("metalKey", "se cret"), ("metalProjectID", "mine"), ("metalAPI", "http://api"), ("metalDevice", "a_b")];
    let expected = [
        "--metalAPI (metal_api): \"http://api\" is not a valid base URL; expected https://host[:port][/path]",
        "--metalKey (metal_key): invalid token (not shown): expected 1 to 1024 printable ASCII characters without \
         spaces",
        "--metalProjectID (vip_packetprojectid): \"mine\" is not a project ID; expected a UUID (use --metalProject \
         for a name)",
        "--metalDevice (metal_device): \"a_b\" is not a valid device; expected a host name or a UUID",
    ];
    assert_eq!(error(&given, &[], &facts()), expected);
    let broken = file("/p.json", "{\"apiKey\": \"s3cret\" \"x\"}");
    let expected = "--provider-config (provider_config): \"/p.json\": line 1, column 21: expected a JSON object with apiKey \
                    and projectId";
    assert_eq!(error(&[("provider-config", "/p.json"), ("metalProjectID", PROJECT)], &[], &broken), [expected]);
    let both = [("metalKey", "a"), ("metalKeyFile", "/key"), ("metalProjectID", PROJECT)];
    let expected =
        "--metalKey (metal_key): conflicts with --metalKeyFile (metal_key_file) \"/key\"; set only one of them";
    assert_eq!(error(&both, &[], &facts()), [expected]);
    let unread = [("metalKeyFile", "/key"), ("metalProjectID", PROJECT)];
    assert_eq!(error(&unread, &[], &facts()), ["--metalKeyFile (metal_key_file): \"/key\" was not read"]);
}

#[test]
fn an_invalid_api_url_is_quoted_unless_it_may_hold_a_password() {
    let cases = [
        ("https://me:s3cret@api.example", "it"),
        ("http://me:s3cret@api.example/v1", "it"),
        ("me:s3cret@api.example", "it"),
        ("https://me:s3/cret@api.example", "it"),
        ("api.example", r#""api.example""#),
        ("https:///v1", r#""https:///v1""#),
        ("https://api.example/v 1", r#""https://api.example/v 1""#),
        ("https://api.example?v=1", r#""https://api.example?v=1""#),
        ("https://api.example#v1", r#""https://api.example#v1""#),
        (r"https://api.example\v1", r#""https://api.example\\v1""#),
    ];
    for (url, subject) in cases {
        let expected =
            format!("--metalAPI (metal_api): {subject} is not a valid base URL; expected https://host[:port][/path]");
        assert_eq!(errors(&with(&[("metalAPI", url)]), &[]), [expected], "{url}");
    }
}

#[test]
fn metal_options_have_no_effect_without_metal() {
    let expected = [
        "PACKET_AUTH_TOKEN (--metalAuthToken): has no effect without --metal (vip_packet)",
        "provider_config (--provider-config): has no effect without --metal (vip_packet)",
    ];
    assert_eq!(warnings(&[], &[("PACKET_AUTH_TOKEN", "x"), ("provider_config", "/p")]), expected);
}

#[test]
fn annotations_are_another_provider() {
    let flags = with(&[("annotations", "metal.equinix.com")]);
    let expected =
        "--annotations (annotation): \"metal.equinix.com\" conflicts with --metal (vip_packet); set only one of them";
    assert_eq!(lines(&checked(&flags, &[], &facts()).unwrap_err().0), [expected]);
}

#[test]
fn arp_implies_the_election_for_an_elastic_ip() {
    for election in [None, Some(("vip_leaderelection", "false"))] {
        let variables = [[("vip_arp", "true")].as_slice(), election.as_slice()].concat();
        let config = checked(&with(&[("bgp", "false")]), &variables, &facts()).unwrap().config;
        assert!(config.election.is_some() && config.eip.is_some() && config.arp.is_none(), "{election:?}");
    }
}
