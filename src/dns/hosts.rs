//! Looks up a name in the hosts file.
//!
//! As in glibc and Go, an entry overrides DNS for both address families. hickory would still query DNS for the family
//! that the file does not list, and would wait for it while DNS is down.

use std::net::IpAddr;

/// The addresses of all lines that list `name`, ignoring case and a trailing dot.
pub(super) fn find(file: &str, name: &str) -> Vec<IpAddr> {
    let matches = |entry: &str| entry.trim_end_matches('.').eq_ignore_ascii_case(name.trim_end_matches('.'));
    let address = |line: &str| {
        let mut fields = line.split('#').next()?.split_whitespace();
        let address = fields.next()?.parse::<IpAddr>().ok()?;
        fields.any(matches).then_some(address)
    };
    file.lines().filter_map(address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_aliases_match_but_comments_do_not() {
        let file = "10.0.0.1\tAPI.lab cp_1 # old\r\n#10.0.0.2 api.lab\nbroken api.lab\nfd00::1 api.lab.\n";
        let found = ["api.lab", "api.lab.", "cp_1", "api", "old"].map(|name| format!("{:?}", find(file, name)));
        assert_eq!(found, ["[10.0.0.1, fd00::1]", "[10.0.0.1, fd00::1]", "[10.0.0.1]", "[]", "[]"]);
    }
}
