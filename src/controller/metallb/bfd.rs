//! Translates BFDProfiles. An unsupported field causes a warning, and the rest applies. Performs no I/O.

use std::time::Duration;

use super::object::Object;
use super::schema::{self, Invalid};
use super::specs::BfdSpec;
use vipcast_base::message::Message;
use vipcast_base::peer::BfdSettings;
use vipcast_settings::{BFD_INTERVALS, BFD_MULTIPLIERS};

/// Parses a BFDProfile.
pub(super) fn parse_profile(object: &Object, warnings: &mut Vec<Message>) -> Result<BfdSettings, Invalid> {
    let spec: BfdSpec = schema::read(&object.spec, warnings)?;
    warn_of_unsupported_fields(&spec, warnings);

    let mut settings = BfdSettings::default();
    if let Some(millis) = spec.receive_interval {
        settings.rx = supported_interval("receiveInterval", millis.into(), warnings);
    }
    if let Some(millis) = spec.transmit_interval {
        settings.tx = supported_interval("transmitInterval", millis.into(), warnings);
    }
    if let Some(requested) = spec.multiplier {
        settings.multiplier = requested.max(*BFD_MULTIPLIERS.start());
        if settings.multiplier != requested {
            warnings.push(Message::new(
                format!("detectMultiplier {requested} is not supported"),
                format!("using {}", settings.multiplier),
            ));
        }
    }
    Ok(settings)
}

fn warn_of_unsupported_fields(spec: &BfdSpec, warnings: &mut Vec<Message>) {
    if spec.has_echo {
        warnings.push(Message::new("echoMode is not supported", "failures are detected by control packets"));
        if spec.echo_interval.is_some() {
            warnings.push(Message::plain("echoInterval has no effect without echo packets"));
        }
    }
    if spec.is_passive {
        warnings.push(Message::new(
            "passiveMode is not supported",
            "the node sends BFD packets without waiting for the peer",
        ));
    }
    if spec.minimum_ttl.is_some() {
        warnings.push(Message::new("minimumTtl is not supported", "multihop BFD accepts peers up to 50 hops away"));
    }
}

/// The closest interval that vipcast supports. Adds a warning if it is not the given one.
fn supported_interval(field: &str, millis: u64, warnings: &mut Vec<Message>) -> Duration {
    let supported = millis.min(*BFD_INTERVALS.end());
    if supported != millis {
        warnings.push(Message::new(format!("{field} {millis} is not supported"), format!("using {supported}")));
    }
    Duration::from_millis(supported)
}
