use super::*;

#[test]
fn the_egress_options_are_read_from_a_file() {
    assert_eq!(config(BASE, &[]).egress, EgressConfig::default());
    let file = "services:\n  egress:\n    podNetworks: [10.244.0.0/16, 'fd00::/48']\n    tunnelPort: 4790\n";
    let pod_networks = ["10.244.0.0/16", "fd00::/48"].map(|text| text.parse().unwrap()).into();
    assert_eq!(
        config_of_file(file).egress,
        EgressConfig { pod_networks, tunnel_port: 4790, ..EgressConfig::default() }
    );
}

#[test]
fn the_mark_mask_needs_four_of_32_bits() {
    assert_eq!(config(&[("fwmarkMask", "0x1f00")], &[]).egress.fwmark_mask, 0x1f00);
    assert_eq!(config_of_file("fwmarkMask: '0xf0000000'").egress.fwmark_mask, 0xf000_0000);
    for text in ["0", "0x7", "0x10000000f", "101e", "-1"] {
        let expected = format!(
            "--fwmarkMask (vip_fwmark_mask): {text:?} is not a usable mask; expected a 32-bit number with at least 4 \
             bits set, such as 0x101e"
        );
        assert_eq!(errors(&[("fwmarkMask", text), ("symmetricReturnPath", "true")], &[]), [expected]);
    }
}

#[test]
fn a_mark_mask_with_the_bits_of_kube_proxy_is_a_warning() {
    let expected = "--fwmarkMask (vip_fwmark_mask): 0x7800 overlaps the marks of Kubernetes, 0xc000; choose other bits \
                    unless kube-proxy is absent or uses others";
    assert_eq!(warnings(&[("fwmarkMask", "0x7800")], &[]), [expected]);
}

#[test]
fn an_invalid_egress_network_is_a_warning() {
    let raw = raw(BASE, &[("egress_podcidr", "10.244.0.0/33, 10.245.0.0/16"), ("egress_enableinternalsnat", "true")]);
    let checked = check(&raw, Command::Manager, &facts()).unwrap();
    let warning = "egress_podcidr: \"10.244.0.0/33\" is ignored; expected networks such as 10.244.0.0/16,fd00::/48";
    assert!(checked.warnings.iter().any(|one| one.to_string() == warning), "{:?}", checked.warnings);
    let egress = checked.config.egress;
    assert_eq!((egress.pod_networks.len(), egress.always_excludes_cluster), (1, true));
}
