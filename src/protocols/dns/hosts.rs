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
    let mut line_start = 0;
    // The extra byte shows whether the last line ends at the limit or continues beyond it.
    for line in BufReader::new(file.take(MAX_SIZE + 1)).split(b'\n') {
        let line = line?;
        let line_end = line_start + line.len() as u64;
        // A truncated line could match the wrong name: `api.lab.example` might be cut to `api.lab`.
        if line_end > MAX_SIZE {
            break;
        }
        line_start = line_end + 1;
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

    /// Looks up `api` in a file that starts with a long comment, so that the limit falls between `before` and `after`.
    fn find_at_limit(before: &str, after: &str) -> Vec<IpAddr> {
        let comment = io::repeat(b'#').take(MAX_SIZE - before.len() as u64);
        find(comment.chain(before.as_bytes()).chain(after.as_bytes()), "api").unwrap()
    }

    #[test]
    fn a_line_that_crosses_the_size_limit_is_ignored() {
        let addresses = find_at_limit("\n10.0.0.1 api\n10.0.0.2 api", ".example\n");
        assert_eq!(addresses, [IpAddr::from([10, 0, 0, 1])]);
    }

    #[test]
    fn a_line_that_ends_at_the_size_limit_is_used() {
        for after in ["", "\n10.0.0.2 api\n"] {
            assert_eq!(find_at_limit("\n10.0.0.1 api", after), [IpAddr::from([10, 0, 0, 1])], "{after:?}");
        }
    }
}
