//! `manifest crds`: the CustomResourceDefinitions of MetalLB's API group.

use clap::Command as Clap;

use super::yaml;
use vipcast_controller::metallb;

pub(in crate::commands::cli) const NAME: &str = "crds";

pub(super) fn command() -> Clap {
    Clap::new(NAME).about("Generate the CRDs that --metallbNamespace needs in a cluster without MetalLB")
}

/// The YAML documents.
pub(in crate::commands::cli) fn generate() -> String {
    metallb::definitions().map(|definition| yaml::document(&definition)).join("---\n")
}
