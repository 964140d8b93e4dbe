//! Validates the Equinix Metal token, project and device.
//!
//! `--metal` has two modes. With `--bgp`, the API supplies this node's BGP peers. Without it, the leader asks the API
//! to assign the VIP, an Elastic IP (EIP), to its device.

use std::fmt;
use std::path::{Path, PathBuf};

use secrecy::{ExposeSecret as _, SecretString};
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::enabled;
use super::reader::{Invalid, Reader, Validated};
use crate::options::{
    ARP, LEADER_ELECTION, METAL, METAL_API, METAL_AUTH_TOKEN, METAL_CA, METAL_DEVICE, METAL_KEY, METAL_KEY_FILE,
    METAL_PROJECT, METAL_PROJECT_ID, PROVIDER_CONFIG, STANDBY, Spec,
};
use crate::scalar::{BYTE_ORDER_MARK, is_dns_subdomain};
use crate::{LeaseConfig, MetalConfig, MetalDevice, MetalProject};

/// The maximum token length. Equinix Metal's tokens have 32 characters.
const MAX_TOKEN_LENGTH: usize = 1024;

/// The contents of `--provider-config`.
#[derive(Default)]
struct ProviderFile {
    api_key: Option<String>,
    project_id: Option<String>,
}

impl<'de> Deserialize<'de> for ProviderFile {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ProviderFileVisitor)
    }
}

/// Reads the file as the Go programs that share it do: the case of a key is ignored, and its last value counts.
struct ProviderFileVisitor;

impl<'de> Visitor<'de> for ProviderFileVisitor {
    type Value = ProviderFile;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<ProviderFile, A::Error> {
        let mut file = ProviderFile::default();
        while let Some(key) = map.next_key::<String>()? {
            let field = match key.to_ascii_lowercase().as_str() {
                "apikey" => &mut file.api_key,
                "projectid" => &mut file.project_id,
                _ => {
                    map.next_value::<IgnoredAny>()?;
                    continue;
                }
            };
            // Go leaves a field unchanged for `null`.
            if let Some(value) = map.next_value::<Option<String>>()? {
                *field = Some(value);
            }
        }
        Ok(file)
    }
}

/// Whether Equinix Metal is enabled.
pub(super) fn is_on(reader: &Reader<'_>) -> bool {
    enabled::is_on(reader, &METAL)
}

/// Whether Elastic IPs take the place of BGP.
pub(super) fn is_eip(reader: &Reader<'_>) -> bool {
    is_on(reader) && enabled::is_bgp_off(reader)
}

/// The API settings, if Elastic IPs replace BGP.
pub(super) fn resolve_eip(
    reader: &mut Reader<'_>,
    metal: &Validated<Option<MetalConfig>>,
    election: &Validated<Option<LeaseConfig>>,
) -> Option<MetalConfig> {
    if !is_eip(reader) {
        return None;
    }
    if enabled::is_on(reader, &ARP) {
        reader.warn(&ARP, "only enables leader election: Equinix Metal routes each Elastic IP to a device without ARP");
    }
    if enabled::is_on(reader, &STANDBY) {
        reader.warn(&STANDBY, "has no effect without --bgp: an Elastic IP is assigned to one device");
    }
    let is_election_off = matches!(election, Ok(None));
    if is_election_off {
        let leader_election = reader.name(&LEADER_ELECTION);
        let text =
            format!("without --bgp, the Elastic IP is assigned to the leader; enable {leader_election} to elect one");
        reader.error(&METAL, text);
    }
    // Invalid API settings have been reported already.
    metal.clone().unwrap_or_default()
}

/// The API settings, or `None` if Equinix Metal is off. `node` is this node's name.
pub(super) fn parse_metal(reader: &mut Reader<'_>, node: Option<&str>) -> Validated<Option<MetalConfig>> {
    if !reader.switch(&METAL)? {
        warn_if_unused(reader);
        return Ok(None);
    }
    let file = parse_provider_file(reader);
    let api = parse_api_url(reader);
    let ca = reader.text(&METAL_CA).map(PathBuf::from);
    // An invalid file may hold both values, so neither is reported as missing.
    let (token, project) = match &file {
        Ok(file) => (resolve_token(reader, file.as_ref()), resolve_project(reader, file.as_ref())),
        Err(Invalid) => (Err(Invalid), Err(Invalid)),
    };
    let device = parse_device(reader, node);
    Ok(Some(MetalConfig { api: api?, token: token?, project: project?, device: device?, authority: ca }))
}

fn warn_if_unused(reader: &mut Reader<'_>) {
    let specs = [
        &METAL_KEY,
        &METAL_KEY_FILE,
        &METAL_AUTH_TOKEN,
        &METAL_PROJECT,
        &METAL_PROJECT_ID,
        &PROVIDER_CONFIG,
        &METAL_DEVICE,
        &METAL_CA,
    ];
    reader.warn_if_set(&specs, format!("has no effect without {}", reader.name(&METAL)));
}

/// The base URL. It must use HTTPS, because every request carries the token.
fn parse_api_url(reader: &mut Reader<'_>) -> Validated<String> {
    let text = reader.required_text(&METAL_API)?;
    if is_https_base_url(text) {
        return Ok(text.trim_end_matches('/').to_owned());
    }

    // Do not quote a URL that may contain a password.
    let subject = if text.contains('@') { "it".to_owned() } else { format!("{text:?}") };
    reader.reject(&METAL_API, format!("{subject} is not a valid base URL; expected https://host[:port][/path]"))
}

/// Whether `text` is an HTTPS URL with a host, and without credentials, a query or a fragment.
fn is_https_base_url(text: &str) -> bool {
    let Some(rest) = text.strip_prefix("https://") else { return false };
    let host = rest.split('/').next().unwrap_or_default();
    let is_printable = rest.bytes().all(|byte| byte.is_ascii_graphic());
    !host.is_empty() && is_printable && !rest.contains(['?', '#', '@', '\\'])
}

/// Parses `--provider-config`. `None` if it is not set.
fn parse_provider_file(reader: &mut Reader<'_>) -> Validated<Option<ProviderFile>> {
    let Some(path) = reader.text(&PROVIDER_CONFIG) else { return Ok(None) };
    let content = file_content(reader, &PROVIDER_CONFIG, path)?;
    match serde_json::from_str(content.expose_secret()) {
        Ok(file) => Ok(Some(file)),
        // The parser's message may quote the token.
        Err(error) => {
            let line = error.line();
            let column = error.column();
            let expected = "expected a JSON object with apiKey and projectId";
            reader.reject(&PROVIDER_CONFIG, format!("{path:?}: line {line}, column {column}: {expected}"))
        }
    }
}

/// The text of a file that an option names.
fn file_content(reader: &mut Reader<'_>, spec: &'static Spec, path: &str) -> Validated<SecretString> {
    let content = match reader.facts.password_files.get(Path::new(path)) {
        Some(Ok(content)) => content,
        Some(Err(reason)) => return reader.reject(spec, format!("{path:?} cannot be read: {reason}")),
        None => return reader.reject(spec, format!("{path:?} was not read")),
    };
    match std::str::from_utf8(content.expose_secret()) {
        Ok(text) => Ok(text.trim_start_matches(BYTE_ORDER_MARK).into()),
        Err(_) => reader.reject(spec, format!("{path:?}: it is not UTF-8")),
    }
}

/// The token from, in order of precedence, the flag or token file, the provider file, and the environment.
fn resolve_token(reader: &mut Reader<'_>, file: Option<&ProviderFile>) -> Validated<SecretString> {
    if reader.text(&METAL_KEY).is_some()
        && let Some(path) = reader.text(&METAL_KEY_FILE)
    {
        let other = reader.name(&METAL_KEY_FILE);
        return reader.reject(&METAL_KEY, format!("conflicts with {other} {path:?}; set only one of them"));
    }

    let file_token = match reader.text(&METAL_KEY_FILE) {
        Some(path) => Some(file_content(reader, &METAL_KEY_FILE, path)?),
        None => None,
    };
    let provider_key = file.and_then(|file| file.api_key.as_deref());
    let provider_token = provider_key.filter(|key| !key.is_empty()).map(SecretString::from);
    let sources = [
        (&METAL_KEY, reader.text(&METAL_KEY).map(SecretString::from)),
        (&METAL_KEY_FILE, file_token),
        (&PROVIDER_CONFIG, provider_token),
        (&METAL_AUTH_TOKEN, reader.text(&METAL_AUTH_TOKEN).map(SecretString::from)),
    ];

    // The first source with a token wins. The others are only compared with it.
    let mut tokens = sources.into_iter().filter_map(|(spec, token)| Some((spec, token?)));
    let Some((spec, token)) = tokens.next() else {
        return reader.reject(
            &METAL,
            "no API token is set; use --metalKeyFile (metal_key_file), --metalKey, --provider-config \
             (provider_config) or PACKET_AUTH_TOKEN",
        );
    };
    // A token file usually ends with a line break.
    let token: SecretString = token.expose_secret().trim().into();

    for (overridden_option, other_token) in tokens {
        if other_token.expose_secret().trim() != token.expose_secret() {
            reader.warn(
                overridden_option,
                format!("its token differs from that of {}, which takes precedence", reader.name(spec)),
            );
        }
    }

    validate_token(reader, spec, token)
}

/// Checks the length and characters of the token that `spec` supplied.
fn validate_token(reader: &mut Reader<'_>, spec: &'static Spec, token: SecretString) -> Validated<SecretString> {
    let text = token.expose_secret();
    let is_printable = text.bytes().all(|byte| byte.is_ascii_graphic());
    if is_printable && (1..=MAX_TOKEN_LENGTH).contains(&text.len()) {
        return Ok(token);
    }
    let expected = format!("expected 1 to {MAX_TOKEN_LENGTH} printable ASCII characters without spaces");
    reader.reject(spec, format!("invalid token (not shown): {expected}"))
}

/// The project, by ID if one is set and otherwise by name.
fn resolve_project(reader: &mut Reader<'_>, file: Option<&ProviderFile>) -> Validated<MetalProject> {
    let file_id = file.and_then(|file| file.project_id.as_deref()).filter(|id| !id.is_empty());
    if let Some(id) = reader.text(&METAL_PROJECT_ID) {
        if let Some(other) = file_id
            && other != id
        {
            let winner = reader.name(&METAL_PROJECT_ID);
            let text = format!("its projectId {other:?} is ignored: {winner} {id:?} takes precedence");
            reader.warn(&PROVIDER_CONFIG, text);
        }
        return project_by_id(reader, &METAL_PROJECT_ID, id);
    }

    if let Some(id) = file_id {
        return project_by_id(reader, &PROVIDER_CONFIG, id);
    }
    if let Some(name) = reader.text(&METAL_PROJECT) {
        return Ok(MetalProject::Name(name.to_owned()));
    }
    let id_option = reader.name(&METAL_PROJECT_ID);
    reader.reject(&METAL, format!("no project is set; set its ID with {id_option}, or its name with --metalProject"))
}

/// `spec` is the option that supplied the ID.
fn project_by_id(reader: &mut Reader<'_>, spec: &'static Spec, id: &str) -> Validated<MetalProject> {
    if is_uuid(id) {
        return Ok(MetalProject::Id(id.to_ascii_lowercase()));
    }
    reader.reject(spec, format!("{id:?} is not a project ID; expected a UUID (use --metalProject for a name)"))
}

fn parse_device(reader: &mut Reader<'_>, node: Option<&str>) -> Validated<MetalDevice> {
    let Some(text) = reader.text(&METAL_DEVICE).map(str::to_ascii_lowercase) else {
        return default_device(reader, node);
    };

    if is_uuid(&text) {
        return Ok(MetalDevice::Id(text));
    }
    if is_dns_subdomain(&text) {
        return Ok(MetalDevice::Names(vec![text]));
    }
    reader.reject(&METAL_DEVICE, format!("{text:?} is not a valid device; expected a host name or a UUID"))
}

/// The device that is named after the node or the host.
fn default_device(reader: &Reader<'_>, node: Option<&str>) -> Validated<MetalDevice> {
    let mut names = Vec::new();
    if let Some(node) = node {
        names.push(node.to_owned());
    }
    if let Some(host) = &reader.facts.host_name {
        names.push(host.to_lowercase());
    }
    names.dedup();
    // Without either name, the node name is invalid, which has been reported already.
    if names.is_empty() { Err(Invalid) } else { Ok(MetalDevice::Names(names)) }
}

/// 8-4-4-4-12 hexadecimal digits.
fn is_uuid(text: &str) -> bool {
    let groups: Vec<&str> = text.split('-').collect();
    let has_group_lengths = groups.iter().map(|group| group.len()).eq([8, 4, 4, 4, 12]);
    let is_hexadecimal = groups.concat().bytes().all(|digit| digit.is_ascii_hexdigit());
    has_group_lengths && is_hexadecimal
}
