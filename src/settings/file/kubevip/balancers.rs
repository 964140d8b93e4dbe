//! Converts the load balancers of kube-vip's file formats.

use super::{convert_option, convert_section, keys, lookup, lookup_scalar, lookup_text, parse_bool};
use crate::file::FileOptions;
use crate::file::place::Source;
use crate::file::tree::{MAX_EXPANSION, Node, Value, expansion_error};
use crate::options::{LB_BACKEND_PORT, LOAD_BALANCERS};
use crate::scalar::host_port;

/// The port of a backend URL that has none.
const HTTP_PORT: u16 = 80;

/// Converts each load balancer port to `--loadBalancers` syntax. Current files list several ports; legacy files have
/// one.
pub(super) fn convert_balancers(list: &Node, file: &Source, options: &mut FileOptions) {
    if !matches!(list.value, Value::List(_) | Value::Null) {
        options.error(&file.place(list), "is not a list; expected a list of load balancers, such as [{port: 8443}]");
    }

    let mut member_port = None;
    let mut copied_bytes = 0;
    for item in list.items() {
        convert_section(item, &keys::BALANCER, file, options);
        let backends = backend_addresses(item, file, options);
        if backends.is_empty() {
            convert_member_port(item, &mut member_port, file, options);
        }

        let vip_flag = if binds_to_vip(item, file, options) { ";vip" } else { "" };
        let backend_list = backends.join(" ");
        for port in port_mappings(item) {
            let protocol = lookup_text(port, "type");
            let balancer = format!("{};type={protocol}{vip_flag};backends={backend_list}", lookup_text(port, "port"));
            // Every port gets a copy of the backends, so a small file could expand to a huge value.
            copied_bytes += balancer.len();
            if copied_bytes > MAX_EXPANSION {
                return options.error(&file.place(item), expansion_error("the backends of all ports"));
            }
            options.push(&LOAD_BALANCERS, &balancer, file.place(item));
        }
    }
}

/// The mappings that hold a `port` and a `type`. A legacy load balancer has these among its own keys.
fn port_mappings(balancer: &Node) -> &[Node] {
    match lookup(balancer, "ports") {
        Some(ports) => ports.items(),
        None => std::slice::from_ref(balancer),
    }
}

/// Converts `backendPort`, at which a load balancer without backends reaches the election members. `--lbBackEndPort` is
/// global, so the value must agree with `member_port`, which is that of the previous such load balancer.
fn convert_member_port<'a>(
    balancer: &'a Node,
    member_port: &mut Option<&'a str>,
    file: &Source,
    options: &mut FileOptions,
) {
    let Some(port) = lookup(balancer, "backendPort") else { return };
    let port_text = port.text().unwrap_or_default();
    if member_port.is_some_and(|previous| previous != port_text) {
        options.error(&file.place(port), "differs from another load balancer's; list the backends of this one");
    }
    *member_port = Some(port_text);
    convert_option(&LB_BACKEND_PORT, port, file, options);
}

fn backend_addresses(balancer: &Node, file: &Source, options: &mut FileOptions) -> Vec<String> {
    let backends = lookup(balancer, "backends").map(Node::items).unwrap_or_default();
    backends.iter().map(|backend| backend_address(backend, file, options)).collect()
}

fn binds_to_vip(balancer: &Node, file: &Source, options: &mut FileOptions) -> bool {
    let Some((text, node)) = lookup_scalar(balancer, "bindToVip") else { return false };
    let is_on = parse_bool(text);
    if is_on.is_none() {
        options.error(&file.place(node), "is not a boolean; expected true or false");
    }
    is_on == Some(true)
}

/// A backend as `HOST:PORT`. Legacy `type: http` backends have a URL instead of an address.
fn backend_address(backend: &Node, file: &Source, options: &mut FileOptions) -> String {
    convert_section(backend, &keys::BACKEND, file, options);
    let Some((url, node)) = lookup_scalar(backend, "url").or_else(|| lookup_scalar(backend, "rawURL")) else {
        return host_port(lookup_text(backend, "address"), lookup_text(backend, "port"));
    };

    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    if !scheme.eq_ignore_ascii_case("http") {
        options.error(&file.place(node), "is not an http:// URL; for other backends, set address and port");
    }
    if !path.is_empty() {
        options.warn(&file.place(node), "has a path, which is ignored because vipcast forwards TCP connections");
    }

    // The last colon of a bracketed IPv6 address is no port separator.
    let has_port = authority.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
    if has_port { authority.to_owned() } else { format!("{authority}:{HTTP_PORT}") }
}
