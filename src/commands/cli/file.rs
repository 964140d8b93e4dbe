//! Reads the configuration file and merges it with flags and environment variables.

use std::io::{self, ErrorKind};
use std::path::Path;

use super::facts::host_name;
use vipcast_runtime::files::{self, Undecodable};
use vipcast_settings::options::{CONFIG_FILE, NODE_NAME};
use vipcast_settings::{ConfigErrors, Diagnostic, File, RawConfig, RuntimeInputs};

/// The size limit of a configuration file, which is also that of a ConfigMap.
const MAX_FILE_SIZE: u64 = 1 << 20;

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
    Ok(merge_parsed(raw, parse(raw)?.as_ref(), inputs))
}

/// Adds the values of a file that has been read. It may be a pipe, which cannot be read again.
pub(super) fn merge_parsed(raw: &RawConfig, file: Option<&File>, inputs: &RuntimeInputs) -> RawConfig {
    let Some(file) = file else { return raw.clone() };
    // The names of Nodes are in lower case.
    let node = configured_node_name(raw, file).or_else(host_name).unwrap_or_default().to_lowercase();
    let file_options = file.options_for(&node, inputs.node_labels.as_ref());
    raw.clone().with_file(file_options)
}

/// Reads and parses the configuration file, if one is set.
pub(super) fn parse(raw: &RawConfig) -> Result<Option<File>, ConfigErrors> {
    let Some(path) = raw.file_path() else { return Ok(None) };
    let text = read(path).map_err(|error| {
        let text = format!("{path:?} {error}");
        ConfigErrors(vec![Diagnostic { subject: raw.name(&CONFIG_FILE), text: text.into() }])
    })?;
    File::parse(&path.to_string_lossy(), &text).map(Some)
}

/// The name that selects the file's per-node overrides instead of the host's: that of a flag, a variable or the file.
pub(super) fn configured_node_name(raw: &RawConfig, file: &File) -> Option<String> {
    let configured_name = match raw.get(&NODE_NAME).text {
        "" => file.node_name(),
        name => Some(name),
    };
    configured_name.map(str::to_lowercase)
}

/// Reads a text file.
pub(super) fn read(path: &Path) -> Result<String, ReadError> {
    files::read_to_string(path, MAX_FILE_SIZE).map_err(|error| match error.downcast() {
        Ok(Undecodable::Utf8 { line }) => ReadError::InvalidUtf8 { line },
        Ok(Undecodable::Utf16) => ReadError::InvalidUtf16,
        Err(error) if error.kind() == ErrorKind::NotFound => ReadError::NotFound,
        Err(error) if error.kind() == ErrorKind::IsADirectory => ReadError::IsDirectory,
        Err(error) => ReadError::Io(error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_runtime::files::testing::{saved_forms, with_file};

    #[test]
    fn a_file_may_come_from_any_editor() {
        for (name, text) in [("c.json", "{\n\"nodeName\": \"n1\"\n}\n"), ("c.yaml", "# é\nnodeName: n1\n")] {
            for content in saved_forms(text) {
                let text = with_file(&content, read).unwrap();
                assert_eq!(File::parse(name, &text).unwrap().node_name(), Some("n1"), "{content:?}");
            }
        }
    }

    #[test]
    fn an_undecodable_file_is_rejected() {
        let error = |content: &[u8]| with_file(content, read).unwrap_err().to_string();
        // The first line has a valid replacement character.
        assert_eq!(error(b"# \xef\xbf\xbd\r\n\n# caf\xe9\n"), "is not UTF-8 in line 3");
        assert_eq!(error(b"\xff\xfe\x00\xd8a\x00"), "is not valid UTF-16; save it as UTF-8");
    }

    #[test]
    fn an_oversized_file_is_rejected_with_the_limit() {
        assert!(read(Path::new("/dev/zero")).unwrap_err().to_string().contains("size limit of 1048576 bytes"));
    }
}
