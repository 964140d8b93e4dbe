use super::*;

#[test]
fn the_egress_options_are_read_from_a_file() {
    assert_eq!(features(BASE).egress, EgressConfig::default());
    let file = "services:\n  egress:\n    podNetworks: [10.244.0.0/16, 'fd00::/48']\n    tunnelPort: 4790\n";
    let pod_networks = ["10.244.0.0/16", "fd00::/48"].map(|text| text.parse().unwrap()).into();
    assert_eq!(
        features_of_file(file).egress,
        EgressConfig { pod_networks, tunnel_port: 4790, ..EgressConfig::default() }
    );
}

#[test]
fn an_invalid_egress_network_is_a_warning() {
    let raw = raw(BASE, &[("egress_podcidr", "10.244.0.0/33, 10.245.0.0/16"), ("egress_enableinternalsnat", "true")]);
    let checked = check(&raw, Command::Manager, &facts()).unwrap();
    let warning = "egress_podcidr: \"10.244.0.0/33\" is ignored; expected networks such as 10.244.0.0/16,fd00::/48";
    assert!(checked.warnings.iter().any(|one| one.to_string() == warning), "{:?}", checked.warnings);
    let egress = Features::read(&raw, &checked.config).egress;
    assert_eq!((egress.pod_networks.len(), egress.always_excludes_cluster), (1, true));
}
