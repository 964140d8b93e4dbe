//! Valid Kubernetes object names and label values for arbitrary node and Lease names.

use ring::digest::{SHA256, digest};

use vipcast_settings::is_dns_subdomain;

/// The length limit of a label value and of a DNS label.
const MAX_LABEL_LENGTH: usize = 63;
/// How much of the SHA-256 digest is appended, as two hexadecimal digits per byte.
const DIGEST_BYTES: usize = 8;

/// The name of a candidate's Lease: `<lease>.<node>` if the API server accepts that.
pub fn candidate_lease(lease: &str, node: &str) -> String {
    let name = format!("{lease}.{node}");
    if is_dns_subdomain(&name) { name } else { with_digest(&name) }
}

/// The label value that selects the candidates for a Lease.
pub(crate) fn label_value(lease: &str) -> String {
    if lease.len() <= MAX_LABEL_LENGTH { lease.to_owned() } else { with_digest(lease) }
}

/// A DNS label made of a readable prefix and a digest, which keeps `cp_1` and `cp+1` distinct.
fn with_digest(name: &str) -> String {
    let label_chars = name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' });
    let suffix_length = "-".len() + 2 * DIGEST_BYTES;
    let prefix: String = label_chars.take(MAX_LABEL_LENGTH - suffix_length).collect();
    format!("{prefix}-{}", hex_digest(name, DIGEST_BYTES))
}

/// The first `bytes` bytes of the SHA-256 digest of `text`, in hexadecimal.
pub(super) fn hex_digest(text: &str, bytes: usize) -> String {
    let hash = digest(&SHA256, text.as_bytes());
    hash.as_ref().iter().take(bytes).map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_invalid_names_are_rewritten() {
        assert_eq!(candidate_lease("lock", "cp-1.lab"), "lock.cp-1.lab");
        assert_eq!(candidate_lease("lock", "cp_1"), "lock-cp-1-38825cd52eedea4c");
        assert_ne!(candidate_lease("lock", "cp_1"), candidate_lease("lock", "cp+1"));
        assert!(is_dns_subdomain(&candidate_lease("lock", &"n".repeat(253))));
        assert_eq!(label_value(&"l".repeat(63)), "l".repeat(63));
        assert_eq!(label_value(&"l".repeat(64)).len(), 63);
    }
}
