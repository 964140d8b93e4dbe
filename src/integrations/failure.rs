//! The failure of a hook or a health check command, and the redaction of secrets from its output.

use std::cmp::Reverse;

use vipcast_base::message::Message;

/// The number of bytes of a command's output or of a response that are captured.
pub const MAX_OUTPUT: usize = 2048;
/// The number of characters of that output that are logged, after secrets have been redacted.
const MAX_LOGGED_CHARS: usize = MAX_OUTPUT / 2;
/// Shorter strings, such as `Bearer` or `assign`, are not treated as secrets.
const MIN_SECRET_LENGTH: usize = 8;

/// Why an attempt failed.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    /// Contains no secret and no output, because it appears in the unauthenticated status.
    pub reason: Message,
    /// What the command or the server wrote, without the secrets that vipcast passed to it.
    pub output: String,
}

impl Failure {
    pub fn new(reason: impl ToString) -> Self {
        Self { reason: reason.to_string().into(), output: String::new() }
    }

    /// Keeps the start of `output`, with each of the `secrets` replaced by `***`.
    pub fn with_output(reason: impl Into<Message>, output: &[u8], secrets: &[String]) -> Self {
        let mut secrets: Vec<&String> = secrets.iter().filter(|secret| !secret.is_empty()).collect();
        // One secret may contain another, so the longest are replaced first.
        secrets.sort_by_key(|secret| Reverse(secret.len()));
        let mut text = String::from_utf8_lossy(output).trim().to_owned();
        for secret in secrets {
            text = text.replace(secret, "***");
        }
        Self { reason: reason.into(), output: text.chars().take(MAX_LOGGED_CHARS).collect() }
    }
}

/// The parts of an argument, URL or header value that are long enough to be credentials.
pub fn secret_parts(text: &str) -> impl Iterator<Item = String> {
    text.split([' ', '/', '?', '&', '=', ':', '"']).filter(|part| part.len() >= MIN_SECRET_LENGTH).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_hidden_whole_even_inside_another_or_at_the_end_of_the_logged_text() {
        let secrets = ["", "hunter22", "hunter22-admin"].map(str::to_owned);
        let output = |text: &str| Failure::with_output("failed", text.as_bytes(), &secrets).output;
        assert_eq!(output(" hunter22-admin hunter22 hunter22\n"), "*** *** ***");
        let padding = "x".repeat(MAX_LOGGED_CHARS - 4);
        assert_eq!(output(&format!("{padding}hunter22 and more")), format!("{padding}*** "));
    }

    #[test]
    fn each_long_part_of_a_url_a_header_or_a_document_is_a_secret() {
        let parts = secret_parts(r#"https://h/secret-1?key=secret-2&a Bearer secret-3 user:secret-4 {"k":"secret-5"}"#);
        assert_eq!(Vec::from_iter(parts), ["secret-1", "secret-2", "secret-3", "secret-4", "secret-5"]);
    }
}
