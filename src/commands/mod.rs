//! The command line: one module per subcommand.

pub(crate) mod cli;
pub(crate) mod cluster;
pub(crate) mod preflight;
mod report;
mod routes;
