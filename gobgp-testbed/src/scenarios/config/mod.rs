//! Flags, configuration files, reloads and the process environment.

mod commandline;
mod files;
mod flags;
mod mounts;
mod reload;
mod renewal;
mod runtime;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "13-mistakes",
        description: "all configuration errors are reported together with exit code 1, without host changes or traffic",
        tags: Tags::gate(),
        run: Run::Cluster(commandline::config_errors),
    },
    Scenario {
        name: "13-words-and-secrets",
        description: "environment variables override flags, typos are reported, passwords are never logged, and JSON \
             logs contain only JSON",
        tags: Tags::gate(),
        run: Run::Cluster(commandline::precedence::precedence_and_secrets),
    },
    Scenario {
        name: "13-full-pipe",
        description: "stdout and stderr are a full pipe: vipcast advertises, answers and shuts down",
        tags: Tags::full(),
        run: Run::Site(runtime::full_pipe),
    },
    Scenario {
        name: "13-read-only",
        description: "the control socket's directory is read-only, full or forbidden: status, drain and undrain work",
        tags: Tags::full(),
        run: Run::Site(runtime::read_only),
    },
    Scenario {
        name: "13-failed-start",
        description: "systemd receives no READY=1 from a start that fails",
        tags: Tags::full(),
        run: Run::Site(runtime::failed_start),
    },
    Scenario {
        name: "50-old-start",
        description: "`/kube-vip /kube-vip start` with a 0.3 manifest's environment advertises without warnings",
        tags: Tags::full(),
        run: Run::Site(flags::old_start),
    },
    Scenario {
        name: "50-same-settings",
        description: "kube-vip and vipcast both serve the VIP with the same unusual or unused settings",
        tags: Tags::full(),
        run: Run::Cluster(flags::differential::same_settings),
    },
    Scenario {
        name: "50-healthz",
        description: "health_check_port: /healthz responds unless the process is frozen, and does not block shutdown",
        tags: Tags::full(),
        run: Run::Site(flags::healthz),
    },
    Scenario {
        name: "51-files-of-kube-vip",
        description: "unmodified files from three kube-vip versions (two for `start -c`) establish MD5 sessions with \
             two routers",
        tags: Tags::full(),
        run: Run::Site(files::kube_vip::kube_vip_formats),
    },
    Scenario {
        name: "51-files-native",
        description: "one file for three nodes, with a per-node VIP and community, and passwords containing commas and \
             colons",
        tags: Tags::gate(),
        run: Run::Site(files::native_format),
    },
    Scenario {
        name: "51-files-by-rack",
        description: "one file selects router and AS by rack label; an unlabelled node waits",
        tags: Tags::full(),
        run: Run::Cluster(files::by_rack),
    },
    Scenario {
        name: "51-files-errors",
        description: "all errors in a file are reported together with line, column and key; no password is printed and \
             nothing starts",
        tags: Tags::full(),
        run: Run::Site(files::errors::config_errors),
    },
    Scenario {
        name: "52-reload-attributes",
        description: "a reload changes communities, MED and description without resetting sessions",
        tags: Tags::full(),
        run: Run::Site(reload::attributes),
    },
    Scenario {
        name: "52-reload-peers",
        description: "adding, changing and removing a peer (Cease 6/3) does not affect another peer's BGP or BFD \
             session",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(reload::peers::run),
    },
    Scenario {
        name: "52-reload-invalid",
        description: "an invalid mounted file and changes that need a restart are reported and not applied; SIGHUP \
             reloads",
        tags: Tags::full(),
        run: Run::Site(reload::invalid::run),
    },
    Scenario {
        name: "52-reload-vips",
        description: "replacing a VIP withdraws it before unbinding it and resets no session",
        tags: Tags::gate(),
        run: Run::Site(reload::vips::bgp_mode),
    },
    Scenario {
        name: "52-reload-endpoint",
        description: "a reload keeps the VIP that the node's kubeconfig names, and reports that the file lacks it",
        tags: Tags::full(),
        run: Run::Site(reload::vips::endpoint),
    },
    Scenario {
        name: "52-reload-lan",
        description: "replacing a VIP in ARP mode causes no packet loss on another VIP",
        tags: Tags::full().exclusive(),
        run: Run::Cluster(reload::vips::arp_mode),
    },
    Scenario {
        name: "52-replaced-files",
        description: "each file that a pod mounts singly is replaced: the process reports it, and exits only if a \
             server rejects the previous content",
        tags: Tags::full(),
        run: Run::Cluster(mounts::replaced_files),
    },
    Scenario {
        name: "52-replaced-services",
        description: "a pod without a control-plane VIP keeps its Services up when a replaced kubeconfig expires",
        tags: Tags::full(),
        run: Run::Cluster(mounts::services_stay),
    },
    Scenario {
        name: "52-replaced-kubeconfig",
        description: "with the kubelet, a static pod restarts when the certificate of a replaced admin.conf expires, \
             but not for a renewal in place or an API outage",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(renewal::run),
    },
    Scenario {
        name: "52-reload-often",
        description: "300 reloads by SIGHUP leak no file descriptors or threads",
        tags: Tags::full(),
        run: Run::Site(reload::leaks::repeated_reloads),
    },
];
