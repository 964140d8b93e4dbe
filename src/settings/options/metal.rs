//! Options for the Equinix Metal provider.

use super::{options, reload};

options! { METAL_ROWS:
    Metal {
        METAL = switch(
            "metal",
            &["vip_packet"],
            "use the Equinix Metal API: with --bgp to discover peers, otherwise to assign Elastic IPs to the leader",
        )
        .alias(&["packet"])
        .kube_vip_between("v0.1.7", "v0.8.10")
        .file_key("provider.metal.enabled")
        .kube_vip_keys(&["enablePacket", "enableMetal"])
        .restart_with(reload::PROVIDERS);

        METAL_KEY = secret(
            "metalKey",
            &["metal_key"],
            "TOKEN",
            "API token; the fallbacks are --metalKeyFile, --provider-config and --metalAuthToken, in that order",
        )
        .alias(&["packetKey"])
        .kube_vip_between("v0.1.7", "v0.8.10")
        .file_key("provider.metal.key")
        .kube_vip_keys(&["packetAPIKey", "metalAPIKey"])
        .restart_with(reload::PROVIDERS);

        METAL_KEY_FILE = value(
            "metalKeyFile",
            &["metal_key_file"],
            "PATH",
            "file that holds the token; keeps it out of the process list",
        )
        .extension()
        .file_key("provider.metal.keyFile")
        .restart_with(reload::PROVIDERS);

        METAL_AUTH_TOKEN = secret(
            "metalAuthToken",
            &["PACKET_AUTH_TOKEN"],
            "TOKEN",
            "fallback API token, from the variable that Equinix Metal's own tools use",
        )
        .kube_vip_between("v0.1.7", "v0.8.10")
        .restart_with(reload::PROVIDERS);

        METAL_PROJECT = value(
            "metalProject",
            &["vip_packetproject"],
            "NAME",
            "project name, used if no project ID is set",
        )
        .alias(&["packetProject"])
        .kube_vip_between("v0.1.7", "v0.8.10")
        .file_key("provider.metal.project")
        .kube_vip_keys(&["packetProject", "metalProject"])
        .restart_with(reload::PROVIDERS);

        METAL_PROJECT_ID = value(
            "metalProjectID",
            &["vip_packetprojectid"],
            "UUID",
            "project ID; defaults to the one in --provider-config",
        )
        .alias(&["metalrojectID", "packetProjectID"])
        .kube_vip_between("v0.3.0", "v0.8.10")
        .differs("enough for Elastic IPs too")
        .file_key("provider.metal.projectID")
        .kube_vip_keys(&["packetProjectID", "metalProjectID"])
        .restart_with(reload::PROVIDERS);

        PROVIDER_CONFIG = value(
            "provider-config",
            &["provider_config"],
            "PATH",
            "JSON file with apiKey and projectId, in the cloud controller manager's format",
        )
        .kube_vip_between("v0.3.0", "v0.8.10")
        .kube_vip_keys(&["providerConfig"])
        .restart_with(reload::PROVIDERS);

        METAL_DEVICE = value(
            "metalDevice",
            &["metal_device"],
            "NAME|UUID",
            "this node's device; defaults to the device with the node name or host name",
        )
        .extension()
        .file_key("provider.metal.device")
        .restart_with(reload::PROVIDERS);

        METAL_API = value("metalAPI", &["metal_api"], "URL", "base URL of the API, https only")
            .default("https://api.equinix.com/metal/v1")
            .extension()
            .file_key("provider.metal.url")
            .restart_with(reload::PROVIDERS);

        METAL_CA = value(
            "metalCA",
            &["metal_ca"],
            "PATH",
            "additional CA certificate for the API, for example a proxy's; public roots are built in",
        )
        .extension()
        .file_key("provider.metal.caFile")
        .restart_with(reload::PROVIDERS);
    }
}
