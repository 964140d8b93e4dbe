//! Drivers for the programs that run on the hosts: routers, etcd, API servers, vipcast and probes.
//!
//! Some of these programs are *helpers*: the testbed's own binary, started inside a host's network namespace with an
//! internal command. A helper's driver and its main function are in the same module.

pub mod api;
pub mod apiserver;
pub mod arp;
pub mod bfd;
pub mod bird;
pub mod browser;
pub mod capture;
pub mod client_go;
pub mod communities;
pub mod delay_proxy;
pub mod dhcp;
pub mod egress;
pub mod etcd;
pub mod exabgp;
pub mod frr;
pub mod gobgpd;
pub mod healthz;
mod helper;
pub mod https;
pub mod keepalived;
pub mod kubeadm;
pub mod kubelet;
pub mod kubeproxy;
pub mod kubevip;
pub mod load;
pub mod machine;
pub mod metal;
pub mod metallb;
pub mod mrt;
pub mod neighbor;
pub mod node;
pub mod openbgpd;
pub mod outages;
pub mod path;
pub mod pki;
pub mod pods;
pub mod probe;
pub mod prometheus;
pub mod readme;
mod records;
pub mod release;
pub mod responders;
pub mod rib;
pub mod router;
pub mod router_commands;
pub mod rtnl;
pub mod scripted;
pub mod service;
pub mod source_server;
pub mod streams;
pub mod tcp_traffic;
pub mod update_monitor;
pub mod vipcast;
pub mod vty;
