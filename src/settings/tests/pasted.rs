//! Text that was copied from another program's configuration, or from a web page.

use super::*;

const NO_BREAK_SPACE: &str = "contains a no-break space (U+00A0); remove it, or type an ordinary space";
const HEADER: &str = "apiVersion: vipcast.io/v1alpha1\nkind: Config\n";

#[test]
fn text_after_an_address_is_named() {
    let reason = "has more text after a space; write only the address, separate addresses with commas, and set an \
                  interface in its own setting";
    for (written, quoted) in [
        ("192.0.2.5/24 dev eth0", "\"192.0.2.5/24 dev eth0\""),
        ("192.0.2.5 dev eth0", "\"192.0.2.5 dev eth0\""),
        ("192.0.2.5/32\tdev eth0", "\"192.0.2.5/32\\tdev eth0\""),
        ("192.0.2.5 192.0.2.6", "\"192.0.2.5 192.0.2.6\""),
        ("192.0.2.5/24 label eth0:1", "\"192.0.2.5/24 label eth0\" and more (not shown)"),
        ("2001:db8::5/64 dev eth0", "\"2001:db8::\" and more (not shown)"),
    ] {
        assert_eq!(errors(&[("address", written)], &[]), [format!("--address (address): {quoted} {reason}")]);
    }
    assert_eq!(config(&[("address", " 192.0.2.5/24 ,\u{a0}192.0.2.6/24")], &[]).vips.len(), 2);
}

#[test]
fn an_invisible_character_in_an_invalid_value_is_named() {
    for (flag, value, cause) in [
        ("interface", "eth0\u{a0}", NO_BREAK_SPACE),
        ("localAS", "65\u{a0}000", NO_BREAK_SPACE),
        ("address", "192.0.2.5\u{a0}--arp", NO_BREAK_SPACE),
        ("address", "192.0.2.5\u{200b}", "contains an invisible character (U+200B); remove it"),
        ("port", "\u{3000}6443", "contains a Unicode space (U+3000); remove it, or type an ordinary space"),
    ] {
        let name = Origin::Flag.name(spec(flag));
        assert_eq!(errors(&[(flag, value)], &[])[1..], [format!("{name}: {cause}")]);
    }
    assert_eq!(warnings(&[("bgppeers", "10.0.0.1:65001:pass\u{a0}word")], &[]), [""; 0]);
}

/// The places at which the errors or warnings about a file name a no-break space.
fn reported_places(name: &str, text: &str) -> Vec<String> {
    let result = File::parse(name, text).and_then(|file| {
        let raw = raw(BASE, &[]).with_file(file.options_for("n1", None));
        check(&raw, Command::Manager, &facts())
    });
    let findings = result.map_or_else(|errors| errors.0, |checked| checked.warnings);
    findings.into_iter().filter(|finding| finding.text == NO_BREAK_SPACE).map(|finding| finding.subject).collect()
}

#[test]
fn a_no_break_space_that_breaks_a_file_is_located() {
    for (sections, place) in [
        ("bgp:\n\u{a0}\u{a0}localAS: 65000\n", "c.yaml:4:1"),
        ("bgp:\n  localAS:\u{a0}65000\n", "c.yaml:4:11"),
        ("interface:\u{a0}eth0\napiPort: 6443\n", "c.yaml:3:11"),
        ("apiPort: 6443\u{a0}\n", "c.yaml:3:14"),
    ] {
        assert_eq!(reported_places("c.yaml", &format!("{HEADER}{sections}")), [place], "{sections:?}");
    }
    assert_eq!(reported_places("c.yaml", "bgpConfig:\n\u{a0} as: 65000\n"), ["c.yaml:2:1"]);
    assert_eq!(reported_places("c.json", "{\"port\":\u{a0}6443}"), ["c.json:1:9"]);
}

#[test]
fn a_harmless_no_break_space_is_not_reported() {
    for sections in [
        "apiPort: x # a\u{a0}comment\n",
        "apiPort: x\nbgp: {peers: [{address: 10.0.0.1, as: 1, description: 'rack\u{a0}1'}]}\n",
        "bgp: {peers: [{address: 10.0.0.1, as: 1, description: rack\u{a0}1}]}\n",
    ] {
        assert_eq!(reported_places("c.yaml", &format!("{HEADER}{sections}")), [""; 0], "{sections:?}");
    }
}
