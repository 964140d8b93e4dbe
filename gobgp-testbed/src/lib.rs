//! Scenarios, benchmarks and the demo for vipcast, using real routers and API servers in network namespaces.
//!
//! From the bottom up: [`run`] owns the directory, namespaces and cleanup of one run, [`host`] is a network namespace
//! with its processes, [`lab`] connects the hosts, and [`parts`] drives the programs on them. [`site`] adds routers and
//! vipcast, [`fabric`] leaf-spine topologies, [`cluster`] three Kubernetes nodes and [`lan`] an ARP VIP with clients.
//! [`nodes`] injects faults. The [`scenarios`] share the assertions in `expect` and the fixtures in `support`.
//! [`runner`], [`soak`], [`demo`], [`bench`], [`interop`] and [`fixtures`] implement the commands.
//!
//! The testbed never changes the machine's own network. It treats vipcast as a black box with flags, a log and an exit
//! code.

#![cfg_attr(not(feature = "suite"), allow(dead_code, unused_imports, reason = "the demo uses only some helpers"))]

#[cfg(feature = "suite")]
pub mod bench;
pub mod clock;
pub mod cluster;
pub mod demo;
pub mod events;
#[cfg(feature = "suite")]
mod expect;
pub mod fabric;
#[cfg(feature = "suite")]
pub mod fixtures;
pub mod heartbeats;
pub mod host;
mod http_status;
#[cfg(feature = "suite")]
pub mod interop;
mod json;
pub mod lab;
pub mod lan;
pub mod nodes;
pub mod outcome;
pub mod parts;
pub mod paths;
pub mod process;
mod random;
pub mod run;
#[cfg(feature = "suite")]
pub mod runner;
#[cfg(feature = "suite")]
pub mod scenarios;
pub mod site;
#[cfg(feature = "suite")]
pub mod soak;
#[cfg(feature = "suite")]
mod support;
pub mod wait;
