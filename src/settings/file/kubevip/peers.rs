//! Converts the BGP peers of kube-vip's file formats.

use std::net::SocketAddr;

use secrecy::SecretString;

use super::keys::{self, PEER};
use super::{convert_section, lookup_scalar, lookup_text, normalize_bool, parse_bool};
use crate::bfd::{self, ParsedBfd};
use crate::file::place::Source;
use crate::file::tree::Node;
use crate::file::{FileOptions, FilePeer, Place};
use crate::mpbgp::{Key, MpBgp};
use crate::options::PEER_ADDRESS;
use crate::peer::{BGP_PORT, as_number_error, asn, parse_address};
use crate::quoting::{Quoting, before_colon};
use crate::scalar::{decimal, is_interface_name};
use crate::{BfdSettings, Hops, PeerHost, PeerSettings, password_rules};
use vipcast_base::message::Message;

/// Converts the `--peerAddress` peer, appending its port to the address.
pub(super) fn convert_single_peer(value: &Node, file: &Source, options: &mut FileOptions) {
    convert_section(value, &keys::SINGLE_PEER, file, options);
    let Some((address, node)) = lookup_scalar(value, "address") else { return };
    let Some((port, port_node)) = lookup_scalar(value, "port") else { return };

    // A port in the address takes precedence.
    let Some((ip, BGP_PORT)) = parse_address(address) else { return };
    let Some(port) = parse_port(port) else {
        // Released versions accept such a file, so it cannot be an error.
        options.warn(&file.place(port_node), ("is invalid (not shown), so port 179 is used", "expected 1 to 65535"));
        return;
    };
    // Zero is Go's value for an unset field.
    let address = SocketAddr::new(ip, if port == 0 { BGP_PORT } else { port });
    options.set(&PEER_ADDRESS, address.to_string(), file.place(node));
}

/// Converts an item of the peer list. `None` if it has an error.
pub(super) fn convert_peer(node: &Node, file: &Source, options: &mut FileOptions) -> Option<FilePeer> {
    let earlier_errors = options.errors.len();
    convert_section(node, &PEER, file, options);
    let mut reader = PeerReader { node, file, options };
    let (host, address_port) = reader.read_host().unzip();
    let port = match reader.read("port", parse_port, "expected 1 to 65535") {
        // Zero is Go's value for an unset field.
        None | Some(0) => address_port.unwrap_or(BGP_PORT),
        Some(port) => port,
    };

    let asn = reader.read_asn(host.as_ref());
    let multihop = reader.read("multiHop", parse_bool, "expected true or false").unwrap_or_default();
    let password = reader.read_password();
    let mpbgp = reader.read_mpbgp();
    let bfd = reader.read_bfd();
    if options.errors.len() > earlier_errors {
        return None;
    }
    let peer = PeerSettings { password, hops: Hops::multihop(multihop), bfd, ..PeerSettings::new(host?, port, asn) };
    Some(FilePeer { place: file.place(node), peer, mpbgp, settings: Vec::new() })
}

fn parse_port(text: &str) -> Option<u16> {
    u16::try_from(decimal(text)?).ok()
}

/// Reads the keys of one peer. Its methods return `None` for both unset and invalid keys, and record the errors in
/// `options`.
struct PeerReader<'a> {
    node: &'a Node,
    file: &'a Source,
    options: &'a mut FileOptions,
}

impl PeerReader<'_> {
    fn place(&self, node: &Node) -> Place {
        self.file.place(node)
    }

    /// Records an error and returns `None`.
    fn reject<T>(&mut self, node: &Node, text: impl Into<Message>) -> Option<T> {
        self.options.error(&self.place(node), text);
        None
    }

    /// Parses the value of `key`. An invalid one is not quoted, because it may be a misplaced password.
    fn read<T>(&mut self, key: &str, parse: impl Fn(&str) -> Option<T>, expected: &str) -> Option<T> {
        let (text, node) = lookup_scalar(self.node, key)?;
        let value = parse(text);
        if value.is_none() {
            self.options.error(&self.place(node), ("is invalid (not shown)", expected));
        }
        value
    }

    /// The peer's address or interface, and the port that is written with the address or else the default one.
    fn read_host(&mut self) -> Option<(PeerHost, u16)> {
        if let Some((address, node)) = lookup_scalar(self.node, "address") {
            let Some((ip, port)) = parse_address(address) else {
                return self.reject(node, ("is not an IP address (not shown)", "host names are not supported"));
            };
            return Some((PeerHost::Address(ip), port));
        }
        let Some((name, node)) = lookup_scalar(self.node, "interface") else {
            let text = ("has no address", "give the peer's IP address, or the interface of an unnumbered peer");
            return self.reject(self.node, text);
        };
        if !is_interface_name(name) {
            return self.reject(node, ("is not a valid interface name (not shown)", "expected a value such as eth0"));
        }
        Some((PeerHost::Interface(name.to_owned()), BGP_PORT))
    }

    fn read_asn(&mut self, host: Option<&PeerHost>) -> Option<u32> {
        // Zero is Go's value for an unset field.
        let as_number = lookup_scalar(self.node, "as").filter(|(text, _)| *text != "0");
        let Some((text, node)) = as_number else {
            // Only an unnumbered peer may omit its AS.
            if matches!(host, Some(PeerHost::Address(_))) {
                return self.reject(self.node, ("has no as", "expected the peer's AS number, 1 to 4294967295"));
            }
            return None;
        };
        match asn(text) {
            Ok(number) => Some(number),
            Err(reason) => self.reject(node, as_number_error(&before_colon(text), reason)),
        }
    }

    fn read_password(&mut self) -> Option<SecretString> {
        let (text, node) = lookup_scalar(self.node, "password")?;
        match password_rules(text.as_bytes()) {
            Ok(()) => Some(text.into()),
            Err(reason) => self.reject(node, reason),
        }
    }

    fn read_mpbgp(&mut self) -> MpBgp {
        let mut mpbgp = MpBgp::default();
        for (name, key) in [("mpbgpNexthop", Key::NextHop), ("mpbgpIPv4", Key::Ipv4), ("mpbgpIPv6", Key::Ipv6)] {
            let Some((text, node)) = lookup_scalar(self.node, name) else { continue };
            if let Err(reason) = mpbgp.set(key, text) {
                self.options.error(&self.place(node), reason.prefixed(format!("{text:?} ")));
            }
        }
        mpbgp
    }

    /// Joins the BFD keys in the syntax of `--bgppeers`, so that one parser validates both.
    fn read_bfd(&mut self) -> Option<BfdSettings> {
        let (enabled, node) = lookup_scalar(self.node, "bfdEnabled")?;
        let enabled = normalize_bool(enabled);
        let keys = ["bfdReceiveInterval", "bfdTransmitInterval", "bfdDetectMultiplier"];
        // Zero is Go's value for an unset field.
        let timers = keys.map(|key| lookup_text(self.node, key).trim_start_matches('0')).join(";");

        let place = self.place(node);
        match bfd::parse(&format!("{enabled};{timers}"), Quoting::Allowed) {
            Ok(ParsedBfd { settings, warnings }) => {
                for warning in warnings {
                    self.options.warn(&place, warning);
                }
                settings
            }
            Err(errors) => {
                for error in errors {
                    self.options.error(&place, error);
                }
                None
            }
        }
    }
}
