//! The simulation as a program. It compiles the library's private areas again, as its own modules.
//!
//! The compiler generates code only for what a program reaches, so optimizing this takes a fraction of the time that the
//! library would. `gobgp-testbed/run simulate` builds it.

#![allow(unused, unfulfilled_lint_expectations, reason = "the simulation reaches only a part of each area")]

#[path = "../../src/announcer/mod.rs"]
mod announcer;
#[path = "../../src/base/mod.rs"]
mod base;
#[path = "../../src/controller/mod.rs"]
mod controller;
#[path = "../../src/host/mod.rs"]
mod host;
#[path = "../../src/integrations/mod.rs"]
mod integrations;
#[path = "../../src/ownership/mod.rs"]
mod ownership;
#[path = "../../src/protocols/mod.rs"]
mod protocols;
#[path = "../../src/settings/mod.rs"]
mod settings;
#[path = "../../src/simulation/mod.rs"]
mod simulation;
#[path = "../../src/wire/mod.rs"]
mod wire;

use std::process::ExitCode;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    if let Err(error) = simulation::command::execute(&args) {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
