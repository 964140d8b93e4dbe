//! Looks up a name in the hosts file.
//!
//! As in glibc and Go, an entry overrides DNS for both address families. hickory would still query DNS for the family
//! that the file does not list, and would wait for it while DNS is down.

use std::io::{self, BufRead as _, BufReader, Read};
use std::net::IpAddr;

/// Files with block lists have several megabytes. The rest of a larger file is ignored.
const MAX_SIZE: u64 = 16 << 20;

/// The addresses of all lines that list `name`, ignoring case and a trailing dot.
pub(super) fn find(file: impl Read, name: &str) -> io::Result<Vec<IpAddr>> {
    let mut addresses = Vec::new();
    for line in BufReader::new(file.take(MAX_SIZE)).split(b'\n') {
        let line = line?;
        if let Some(address) = address_in(&String::from_utf8_lossy(&line), name) {
            addresses.push(address);
        }
    }
    Ok(addresses)
}

/// The address of a line, if the line lists `name`.
fn address_in(line: &str, name: &str) -> Option<IpAddr> {
    let mut fields = line.split('#').next()?.split_whitespace();
    let address = fields.next()?.parse().ok()?;
    let matches = |entry: &str| entry.trim_end_matches('.').eq_ignore_ascii_case(name.trim_end_matches('.'));
    if fields.any(matches) { Some(address) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_aliases_match_but_comments_do_not() {
        let file = "10.0.0.1\tAPI.lab cp_1 # old\r\n#10.0.0.2 api.lab\nbroken api.lab\nfd00::1 api.lab.\n";
        let found = ["api.lab", "api.lab.", "cp_1", "api", "old"]
            .map(|name| format!("{:?}", find(file.as_bytes(), name).unwrap()));
        assert_eq!(found, ["[10.0.0.1, fd00::1]", "[10.0.0.1, fd00::1]", "[10.0.0.1]", "[]", "[]"]);
    }

    #[test]
    fn an_entry_after_a_large_block_list_is_found() {
        let file = "0.0.0.0 blocked.example\n".repeat(50_000) + "10.0.0.1 api";
        assert_eq!(find(file.as_bytes(), "api").unwrap(), [IpAddr::from([10, 0, 0, 1])]);
    }
}
