//! The document and the table of `vipcast config`: the settings that a process runs with. Pure.
//!
//! The options say what was set. The VIPs and the peers say what has become of it, together with the lists of the file,
//! the providers' data and MetalLB's BGPPeers. The document has no secret.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::document::VERSION;
use super::table::Text;
use vipcast_base::peer::{Connect, Hops, LocalEnd, PeerSettings};
use vipcast_base::vip::{Attributes, Vip};
use vipcast_protocols::bgp::SpeakerConfig;
use vipcast_settings::options::{HIDDEN, SetOption};
use vipcast_settings::{Config, Origin};
use vipcast_wire::bgp::Family;

/// The settings of one process. Field names and values are a versioned interface.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RunningSettings {
    pub(crate) version: u32,
    pub(crate) node: String,
    /// The current level, which `vipcast log` can have changed.
    pub(crate) log_level: Option<String>,
    /// The options that are set. All others have their defaults.
    pub(crate) options: Vec<OptionEntry>,
    /// The control-plane VIPs.
    pub(crate) vips: Vec<VipEntry>,
    pub(crate) peers: Vec<PeerEntry>,
    /// The changed settings that are not in effect, because they require a restart.
    pub(crate) needs_restart: Vec<String>,
    /// Whether the latest configuration was rejected, so that these are the settings of an earlier one.
    pub(crate) reload_failed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OptionEntry {
    name: String,
    value: String,
    /// `flag`, `variable NAME`, or the location in the configuration file.
    source: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VipEntry {
    address: IpAddr,
    settings: Settings,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerEntry {
    peer: String,
    /// `null` if any external AS is accepted.
    peer_as: Option<u32>,
    local_as: u32,
    router_id: IpAddr,
    /// The hold time that is offered first.
    hold_time_seconds: u64,
    keepalive_seconds: u64,
    settings: Settings,
}

/// The settings of a VIP or a peer that differ from the defaults. The keys are those of `--vipOptions` and
/// `--bgpPeerOptions`, if these have one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Settings(BTreeMap<String, String>);

impl RunningSettings {
    /// The settings without the peers and the state of the process.
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            version: VERSION,
            node: config.node_name.clone(),
            options: config.options.iter().map(option_entry).collect(),
            vips: config.vips.iter().map(|vip| vip_entry(*vip, config)).collect(),
            ..Self::default()
        }
    }

    pub(crate) fn with_peers(self, speaker: &SpeakerConfig) -> Self {
        Self { peers: speaker.peers.iter().map(|peer| peer_entry(peer, speaker)).collect(), ..self }
    }

    /// Renders the output of `vipcast config`.
    pub(crate) fn render(&self) -> String {
        let mut text = Text::default();
        text.field("node", &self.node);
        if let Some(level) = &self.log_level {
            text.field("log", level);
        }
        if self.reload_failed {
            text.field("note", "the last reload failed and changed nothing; `vipcast status` has the errors");
        }
        if !self.needs_restart.is_empty() {
            text.field("note", &format!("a restart is needed to apply {}", self.needs_restart.join(", ")));
        }

        text.blank();
        let options = self.options.iter().cloned().map(|option| vec![option.name, option.source, option.value]);
        text.rows(&["OPTION", "SET BY", "VALUE"], options);
        text.line("  ", "all other options have their defaults");
        if !self.vips.is_empty() {
            text.blank();
            let vips = self.vips.iter().map(|vip| vec![vip.address.to_string(), vip.settings.describe()]);
            text.rows(&["VIP", "SETTINGS"], vips);
        }
        if !self.peers.is_empty() {
            text.blank();
            text.rows(&["PEER", "AS", "LOCAL AS", "ROUTER ID", "HOLD", "KEEPALIVE"], self.peers.iter().map(peer_row));
            let customized = self.peers.iter().filter(|peer| !peer.settings.0.is_empty());
            text.remarks(customized.map(|peer| format!("{}: {}", peer.peer, peer.settings.describe())));
        }
        text.0
    }
}

fn peer_row(peer: &PeerEntry) -> Vec<String> {
    vec![
        peer.peer.clone(),
        peer.peer_as.map_or_else(|| "external".to_owned(), |asn| asn.to_string()),
        peer.local_as.to_string(),
        peer.router_id.to_string(),
        format!("{} s", peer.hold_time_seconds),
        format!("{} s", peer.keepalive_seconds),
    ]
}

fn option_entry(option: &SetOption) -> OptionEntry {
    let source = match &option.origin {
        Origin::Flag => "flag".to_owned(),
        Origin::Variable(name) => format!("variable {name}"),
        Origin::File(place) => place.to_string(),
        Origin::Default => "default".to_owned(),
    };
    OptionEntry { name: option.name(), value: option.value.clone(), source }
}

fn vip_entry(vip: Vip, config: &Config) -> VipEntry {
    let mut settings = Settings::default();
    if let Some(attributes) = config.vip_attributes.get(&vip) {
        settings.add_attributes(attributes);
    }
    settings.add("lease", config.vip_leases.get(&vip));
    VipEntry { address: vip.address(), settings }
}

fn peer_entry(peer: &PeerSettings, speaker: &SpeakerConfig) -> PeerEntry {
    let session = speaker.for_peer(peer);
    let mut settings = Settings::default();
    settings.add_transport(peer);
    settings.add_capabilities(peer);
    settings.add_attributes(&peer.attributes);
    settings.add("description", peer.description.as_ref());
    settings.add_list("declared-by", peer.names.iter());
    PeerEntry {
        peer: peer.name(),
        peer_as: peer.asn,
        local_as: session.local_as,
        router_id: session.router_id.into(),
        hold_time_seconds: session.hold_time.as_secs(),
        keepalive_seconds: session.keepalive.as_secs(),
        settings,
    }
}

impl Settings {
    fn add(&mut self, key: &str, value: Option<impl Display>) {
        if let Some(value) = value {
            self.0.insert(key.to_owned(), value.to_string());
        }
    }

    fn add_switch(&mut self, key: &str, is_on: bool) {
        self.add(key, is_on.then_some(true));
    }

    fn add_list(&mut self, key: &str, items: impl Iterator<Item = impl Display>) {
        let items: Vec<String> = items.map(|item| item.to_string()).collect();
        if !items.is_empty() {
            self.0.insert(key.to_owned(), items.join(" "));
        }
    }

    fn add_attributes(&mut self, Attributes { communities, med, local_pref, prepend, peers }: &Attributes) {
        self.add_list("community", communities.iter());
        self.add("med", *med);
        self.add("local-pref", *local_pref);
        self.add("prepend", *prepend);
        self.add_list("peers", peers.iter().flat_map(|peers| peers.iter()));
    }

    /// How the connection is made, protected and monitored.
    fn add_transport(&mut self, peer: &PeerSettings) {
        self.add("password", peer.password.as_ref().map(|_| HIDDEN));
        self.add("password-file", peer.password_file.as_ref().map(|path| path.display()));
        match peer.hops {
            Hops::Default => {}
            Hops::Multihop => self.add_switch("multihop", true),
            Hops::Security(hops) => self.add("ttl-security", Some(hops)),
        }
        match peer.connect {
            Connect::Active => {}
            Connect::Passive => self.add("connect", Some("passive")),
            Connect::Both => self.add("connect", Some("both")),
        }
        match &peer.source {
            LocalEnd::Any => {}
            LocalEnd::Address(address) => self.add("source", Some(address)),
            LocalEnd::Interface(name) => self.add("source", Some(name)),
        }
        self.add("vrf", peer.vrf.as_ref());
        self.add("connect-retry", peer.connect_retry.as_ref().map(Duration::as_secs));
        if let Some(bfd) = peer.bfd {
            self.add_switch("bfd", true);
            self.add("bfd-rx", Some(bfd.rx.as_millis()));
            self.add("bfd-tx", Some(bfd.tx.as_millis()));
            self.add("bfd-multiplier", Some(bfd.multiplier));
            self.add_switch("bfd-strict", bfd.strict);
        }
    }

    /// What the session carries, and how it ends.
    fn add_capabilities(&mut self, peer: &PeerSettings) {
        if !peer.chooses_families() {
            let names = peer.families.iter().map(|family| match family {
                Family::Ipv4Unicast => "ipv4",
                Family::Ipv6Unicast => "ipv6",
            });
            self.add_list("families", names);
        }
        self.add_switch("require-families", peer.require_families);
        self.add_switch("extended-next-hop", peer.extended_next_hop);
        let next_hops = [peer.next_hop_v4.map(IpAddr::V4), peer.next_hop_v6.map(IpAddr::V6)];
        self.add_list("next-hop", next_hops.into_iter().flatten());
        self.add("shutdown-text", peer.shutdown_text.as_ref());
        self.add("graceful-shutdown", peer.graceful_shutdown.as_ref().map(Duration::as_millis));
        self.add_switch("graceful-restart", peer.requests_graceful_restart());
    }

    fn describe(&self) -> String {
        let pairs: Vec<String> = self.0.iter().map(|(key, value)| format!("{key}={value}")).collect();
        pairs.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_announcer::bgp::speaker;
    use vipcast_settings::testing::config;

    #[test]
    fn the_table_has_the_options_and_their_result_but_no_secret() {
        let flags = [
            ("address", "10.88.0.40,fd88::40"),
            ("vipOptions", "fd88::40;med=5"),
            ("bgppeers", "10.0.0.1:65001:s3cret:true,10.0.0.2:65002"),
            ("bgpPeerOptions", "10.0.0.2;bfd;community=65000:1"),
            ("gainHookURL", "https://api.test/s3cret/{{vip}}"),
        ];
        let config = config(&flags, &[("bgp_as", "65009")]);
        let settings = RunningSettings::new(&config).with_peers(&speaker::settings(&config, [10, 0, 0, 9].into()));
        let expected = "\
node    node-1

OPTION            SET BY           VALUE
--address         flag             10.88.0.40,fd88::40
--vipOptions      flag             fd88::40;med=5
--controlplane    flag             true
--bgp             flag             true
--localAS         variable bgp_as  65009
--bgppeers        flag             10.0.0.1:65001:(hidden):true,10.0.0.2:65002
--bgpPeerOptions  flag             10.0.0.2;bfd;community=65000:1
--gainHookURL     flag             https://api.test/(hidden)
  all other options have their defaults

VIP         SETTINGS
10.88.0.40
fd88::40    med=5

PEER          AS     LOCAL AS  ROUTER ID  HOLD  KEEPALIVE
10.0.0.1:179  65001  65009     10.0.0.9   12 s  1 s
10.0.0.2:179  65002  65009     10.0.0.9   12 s  1 s
  10.0.0.1:179: multihop=true; password=(hidden)
  10.0.0.2:179: bfd=true; bfd-multiplier=3; bfd-rx=300; bfd-tx=300; community=65000:1
";
        assert_eq!(settings.render(), expected);

        let json = serde_json::to_string(&settings).unwrap();
        assert!(!json.contains("s3cret"), "{json}");
        assert_eq!(serde_json::from_str::<RunningSettings>(&json).unwrap(), settings);
    }
}
