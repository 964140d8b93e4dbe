//! Size-limited file reads, so that a wrong path such as `/dev/zero` cannot exhaust memory.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use encoding_rs::UTF_8;

use super::sandbox;

const MAX_PASSWD_SIZE: u64 = 16 << 20;

/// Reads a file of at most `limit` bytes. The error for a larger file names the limit; the caller names the file.
pub fn read(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(|error| sandbox::explain(path, error))?;
    file.take(limit.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        let message = format!("the file exceeds the size limit of {limit} bytes; check the path");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// The payload of the [`io::ErrorKind::InvalidData`] error for a file that is not text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the file is not valid UTF-8; save it as UTF-8")]
pub enum Undecodable {
    Utf8 { line: usize },
    Utf16,
}

/// Like [`read`], for UTF-8, or UTF-16 with a byte order mark, which PowerShell writes. The mark is removed.
pub fn read_to_string(path: &Path, limit: u64) -> io::Result<String> {
    decode(&read(path, limit)?)
}

/// The text of a file's content, as [`read_to_string`] returns it.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    if is_malformed {
        let error =
            if encoding == UTF_8 { Undecodable::Utf8 { line: first_invalid_line(bytes) } } else { Undecodable::Utf16 };
        return Err(io::Error::new(io::ErrorKind::InvalidData, error));
    }
    // iconv adds a second mark to a file that has one.
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn first_invalid_line(bytes: &[u8]) -> usize {
    let valid_start = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    1 + valid_start.matches('\n').count()
}

/// The directory in `HOME`, or else the user's in `/etc/passwd`. `std::env::home_dir` would load the host's NSS
/// modules, which crashes a statically linked program.
pub fn home_dir() -> Option<PathBuf> {
    #[expect(clippy::disallowed_methods, reason = "HOME is not a vipcast option")]
    let home = std::env::var_os("HOME");
    if let Some(home) = home.filter(|home| !home.is_empty()) {
        return Some(home.into());
    }
    let passwd = read(Path::new("/etc/passwd"), MAX_PASSWD_SIZE).ok()?;
    home_in_passwd(&String::from_utf8_lossy(&passwd), rustix::process::getuid().as_raw())
}

fn home_in_passwd(passwd: &str, user_id: u32) -> Option<PathBuf> {
    passwd.lines().find_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
        [_name, _password, id, _group, _comment, home, ..] if id.parse() == Ok(user_id) => Some(home.into()),
        _ => None,
    })
}

#[cfg(any(test, feature = "testing"))]
pub mod testing;

#[cfg(test)]
mod tests {
    use super::testing::{saved_forms, with_file};
    use super::*;

    #[test]
    fn text_loses_its_byte_order_mark_and_bytes_do_not() {
        for content in saved_forms("é 𝄞") {
            assert_eq!(with_file(&content, |path| read_to_string(path, 64)).unwrap(), "é 𝄞");
            assert_eq!(with_file(&content, |path| read(path, 64)).unwrap(), content);
        }
    }

    #[test]
    fn an_undecodable_file_is_rejected() {
        let error = with_file(b"caf\xe9", |path| read_to_string(path, 64)).unwrap_err();
        assert_eq!(error.to_string(), "the file is not valid UTF-8; save it as UTF-8");
    }

    #[test]
    fn an_endless_file_is_rejected_with_the_limit() {
        let error = read(Path::new("/dev/zero"), 4096).unwrap_err();
        assert_eq!(error.to_string(), "the file exceeds the size limit of 4096 bytes; check the path");
    }

    #[test]
    fn the_home_directory_is_found_by_user_id() {
        let passwd = "broken\nroot:x:0:7:root:/root:/bin/sh\n+::::::\nops:x:7:0::/home/ops:/bin/sh\n";
        assert_eq!(
            [0, 7, 8].map(|id| home_in_passwd(passwd, id)),
            [Some("/root".into()), Some("/home/ops".into()), None]
        );
    }

    #[test]
    fn a_file_at_the_limit_is_read_whole() {
        let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../LICENSE"));
        let text = include_str!("../../LICENSE");
        assert_eq!(read_to_string(path, text.len() as u64).unwrap(), text);
        assert_eq!(read(path, text.len() as u64 - 1).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_decoding_error_has_the_line_or_the_encoding() {
        let cases: [(&[u8], _); 2] =
            [(b"a\nb\ncaf\xe9\n", Undecodable::Utf8 { line: 3 }), (b"\xff\xfea", Undecodable::Utf16)];
        for (bytes, expected) in cases {
            assert_eq!(decode(bytes).unwrap_err().downcast::<Undecodable>().unwrap(), expected);
        }
    }
}
