//! Reads the configuration file and merges it with flags and environment variables.

use std::io::{self, ErrorKind};
use std::path::Path;

use super::facts::host_name;
use crate::base::files;
use crate::settings::options::{CONFIG_FILE, NODE_NAME};
use crate::settings::{ConfigErrors, File, Finding, RawConfig, RuntimeInputs};

/// The size limit of a configuration file, which is also that of a ConfigMap.
const MAX_FILE_SIZE: u64 = 1 << 20;
/// The byte order marks of UTF-16.
const BOM_LITTLE_ENDIAN: [u8; 2] = [0xff, 0xfe];
const BOM_BIG_ENDIAN: [u8; 2] = [0xfe, 0xff];

/// Why a configuration file cannot be read. The text follows the file name.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("cannot be read: file not found; a hostPath must exist and be mounted")]
    NotFound,
    #[error("is a directory; the kubelet creates one if a hostPath without a type does not exist")]
    IsDirectory,
    #[error("cannot be read: {0}")]
    Io(io::Error),
    #[error("is not valid UTF-16; save it as UTF-8")]
    InvalidUtf16,
    #[error("is not UTF-8 in line {line}")]
    InvalidUtf8 { line: usize },
}

/// Adds the values of the configuration file, if one is set.
pub(super) fn merge(raw: &RawConfig, inputs: &RuntimeInputs) -> Result<RawConfig, ConfigErrors> {
    let Some(path) = raw.file_path() else { return Ok(raw.clone()) };
    let text = read(path).map_err(|error| {
        let text = format!("{path:?} {error}");
        ConfigErrors(vec![Finding { subject: raw.name(&CONFIG_FILE), text }])
    })?;
    let file = File::parse(&path.to_string_lossy(), &text)?;
    let node = node_name(raw, &file);
    let file_options = file.options_for(&node, inputs.node_labels.as_ref());
    Ok(raw.clone().with_file(file_options))
}

/// The name that selects the file's per-node overrides: that of a flag or variable, of the file, or of the host.
fn node_name(raw: &RawConfig, file: &File) -> String {
    let configured_name = match raw.get(&NODE_NAME).text {
        "" => file.node_name(),
        name => Some(name),
    };
    let name = configured_name.map(str::to_owned).or_else(host_name);
    // The names of Nodes are in lower case.
    name.unwrap_or_default().to_lowercase()
}

/// Reads a text file.
pub(super) fn read(path: &Path) -> Result<String, ReadError> {
    let bytes = files::read(path, MAX_FILE_SIZE).map_err(|error| match error.kind() {
        ErrorKind::NotFound => ReadError::NotFound,
        ErrorKind::IsADirectory => ReadError::IsDirectory,
        _ => ReadError::Io(error),
    })?;
    decode(bytes)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, which PowerShell writes and kube-vip reads.
fn decode(bytes: Vec<u8>) -> Result<String, ReadError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    if rest.is_empty()
        && let Some((mark, units)) = pairs.split_first()
        && [BOM_LITTLE_ENDIAN, BOM_BIG_ENDIAN].contains(mark)
    {
        let decode_unit = if *mark == BOM_LITTLE_ENDIAN { u16::from_le_bytes } else { u16::from_be_bytes };
        let text: Result<String, _> = char::decode_utf16(units.iter().copied().map(decode_unit)).collect();
        return text.map_err(|_| ReadError::InvalidUtf16);
    }
    String::from_utf8(bytes).map_err(|error| {
        let valid_length = error.utf8_error().valid_up_to();
        let line = 1 + error.as_bytes().iter().take(valid_length).filter(|byte| **byte == b'\n').count();
        ReadError::InvalidUtf8 { line }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_are_accepted() {
        let text = "\u{feff}{\"nodeName\": \"n1\"}";
        let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        for bytes in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(File::parse("c.json", &decode(bytes).unwrap()).unwrap().node_name(), Some("n1"));
        }
    }

    #[test]
    fn an_oversized_file_is_rejected_with_the_limit() {
        assert!(read(Path::new("/dev/zero")).unwrap_err().to_string().contains("size limit of 1048576 bytes"));
    }
}
