//! Parses a peer's BFD field: kube-vip's `enabled;rx;tx;multiplier`, plus `;strict`, which kube-vip ignores.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::BfdSettings;
use super::quoting::Quoting;
use super::scalar::{decimal, go_bool};
use vipcast_base::message::Message;

/// The valid intervals, in milliseconds.
pub const INTERVALS: RangeInclusive<u64> = MIN_MILLISECONDS..=MAX_MILLISECONDS;
/// The valid multipliers. Below 3, one lost and one late packet would end the session.
pub const MULTIPLIERS: RangeInclusive<u8> = 3..=255;
const MIN_MILLISECONDS: u64 = 10;
const MAX_MILLISECONDS: u64 = 1000;
/// Values from this threshold up are read as microseconds. kube-vip documents milliseconds but uses the values as
/// microseconds, so such configurations exist, including its own sample with 300000.
const MIN_MICROSECONDS: u64 = 10_000;
const MAX_MICROSECONDS: u64 = MAX_MILLISECONDS * 1000;

/// The optional fifth field, which turns on strict mode.
const STRICT: &str = "strict";

const SYNTAX_ERROR: &str = "bfd is not \"enabled;rx;tx;multiplier\", as in true;300;300;3";

/// A valid BFD field.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ParsedBfd {
    /// `None` if BFD is off.
    pub(crate) settings: Option<BfdSettings>,
    pub(crate) warnings: Vec<Message>,
}

/// Parses the field. An empty one turns BFD off, and an empty part selects its default.
///
/// # Errors
/// All validation errors.
pub(super) fn parse(text: &str, quoting: Quoting) -> Result<ParsedBfd, Vec<Message>> {
    if text.is_empty() {
        return Ok(ParsedBfd::default());
    }

    let parts: Vec<&str> = text.split(';').map(str::trim).collect();
    let [enabled, rx, tx, multiplier, extra_fields @ ..] = parts.as_slice() else {
        return Err(vec![SYNTAX_ERROR.into()]);
    };
    let Some(enabled) = go_bool(enabled) else { return Err(vec![SYNTAX_ERROR.into()]) };

    let are_numbers = [rx, tx, multiplier].iter().all(|field| field.is_empty() || decimal(field).is_some());
    if !are_numbers {
        return Err(vec![Message::new("bfd has a value that is not a number", "expected true;300;300;3")]);
    }
    // The ranges do not matter while BFD is off.
    if !enabled {
        return Ok(ParsedBfd::default());
    }

    let mut warnings = Vec::new();
    let rx = parse_interval("rx", rx, quoting, &mut warnings);
    let tx = parse_interval("tx", tx, quoting, &mut warnings);
    let multiplier = parse_multiplier(multiplier, quoting);

    let strict = extra_fields.contains(&STRICT);
    if extra_fields.iter().any(|part| !part.is_empty() && *part != STRICT) {
        warnings.push("bfd fields after enabled;rx;tx;multiplier;strict are ignored".into());
    }

    match (rx, tx, multiplier) {
        (Ok(rx), Ok(tx), Ok(multiplier)) => {
            Ok(ParsedBfd { settings: Some(BfdSettings { tx, rx, multiplier, strict }), warnings })
        }
        (rx, tx, multiplier) => {
            let errors = [rx.err(), tx.err(), multiplier.err()];
            Err(errors.into_iter().flatten().collect())
        }
    }
}

fn parse_interval(
    name: &'static str,
    text: &str,
    quoting: Quoting,
    warnings: &mut Vec<Message>,
) -> Result<Duration, Message> {
    if text.is_empty() {
        // Both intervals have the same default.
        return Ok(BfdSettings::default().rx);
    }

    match decimal(text) {
        Some(milliseconds @ MIN_MILLISECONDS..=MAX_MILLISECONDS) => Ok(Duration::from_millis(milliseconds)),
        Some(microseconds @ MIN_MICROSECONDS..) if microseconds <= MAX_MICROSECONDS => {
            let interval = Duration::from_micros(microseconds);
            let interpretation = if quoting == Quoting::Hidden {
                "is interpreted as microseconds".to_owned()
            } else {
                format!("{text} is interpreted as microseconds, that is {} ms", interval.as_millis())
            };
            warnings.push(Message::new(format!("bfd {name} {interpretation}"), "specify it in milliseconds"));
            Ok(interval)
        }
        Some(_) | None => Err(Message::new(
            format!("bfd {name} {} is out of range", quoting.plain(text)),
            format!("expected {MIN_MILLISECONDS} to {MAX_MILLISECONDS} (milliseconds)"),
        )),
    }
}

fn parse_multiplier(text: &str, quoting: Quoting) -> Result<u8, Message> {
    if text.is_empty() {
        return Ok(BfdSettings::default().multiplier);
    }

    match decimal(text).map(u8::try_from) {
        Some(Ok(multiplier)) if MULTIPLIERS.contains(&multiplier) => Ok(multiplier),
        Some(_) | None => Err(Message::new(
            format!("bfd multiplier {} is out of range", quoting.plain(text)),
            format!("expected {} to {}", MULTIPLIERS.start(), MULTIPLIERS.end()),
        )),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bfd(rx: u64, tx: u64, multiplier: u8) -> BfdSettings {
        BfdSettings { rx: Duration::from_millis(rx), tx: Duration::from_millis(tx), multiplier, strict: false }
    }

    #[test]
    fn intervals_are_milliseconds_with_kube_vip_defaults() {
        let cases = [
            ("", None),
            ("false;;;", None),
            ("false;9;9;1;x", None),
            ("true;300;300;3", Some(bfd(300, 300, 3))),
            ("true;;;", Some(bfd(300, 300, 3))),
            ("1;10;1000;255", Some(bfd(10, 1000, 255))),
            (" true ; 50 ; 100 ; 4 ;", Some(bfd(50, 100, 4))),
            ("true;;;;strict", Some(BfdSettings { strict: true, ..bfd(300, 300, 3) })),
        ];
        for (text, expected) in cases {
            assert_eq!(parse(text, Quoting::Allowed), Ok(ParsedBfd { settings: expected, warnings: vec![] }), "{text}");
        }
    }

    #[test]
    fn large_intervals_are_microseconds_with_a_warning() {
        let warning = |name, us, ms| {
            Message::new(
                format!("bfd {name} {us} is interpreted as microseconds, that is {ms} ms"),
                "specify it in milliseconds",
            )
        };
        assert_eq!(
            parse("true;300000;10000;3", Quoting::Allowed),
            Ok(ParsedBfd {
                settings: Some(bfd(300, 10, 3)),
                warnings: vec![warning("rx", "300000", "300"), warning("tx", "10000", "10")]
            })
        );
        let hidden = Message::new("bfd tx is interpreted as microseconds", "specify it in milliseconds");
        assert_eq!(
            parse("true;;1000000;3", Quoting::Hidden),
            Ok(ParsedBfd { settings: Some(bfd(300, 1000, 3)), warnings: vec![hidden] })
        );
    }

    #[test]
    fn errors_state_the_expected_form() {
        let number = "bfd has a value that is not a number; expected true;300;300;3";
        let interval = |name, text| format!("bfd {name} {text} is out of range; expected 10 to 1000 (milliseconds)");
        let multiplier = |text| format!("bfd multiplier {text} is out of range; expected 3 to 255");
        let cases = [
            ("x;300;300;3", Quoting::Allowed, vec![SYNTAX_ERROR.to_owned()]),
            ("true;300;300", Quoting::Allowed, vec![SYNTAX_ERROR.to_owned()]),
            ("true;a;1;1", Quoting::Allowed, vec![number.to_owned()]),
            ("true;-1;;", Quoting::Allowed, vec![number.to_owned()]),
            ("true;9;1001;2", Quoting::Allowed, vec![interval("rx", "9"), interval("tx", "1001"), multiplier("2")]),
            (
                "true;9999;1000001;256",
                Quoting::Allowed,
                vec![interval("rx", "9999"), interval("tx", "1000001"), multiplier("256")],
            ),
            (
                "true;0;5;0",
                Quoting::Hidden,
                ["rx", "tx"]
                    .map(|n| interval(n, "(not shown)"))
                    .into_iter()
                    .chain([multiplier("(not shown)")])
                    .collect(),
            ),
        ];
        for (text, quoting, expected) in cases {
            assert_eq!(parse(text, quoting).unwrap_err(), expected, "{text}");
        }
        let extra_field_warning = "bfd fields after enabled;rx;tx;multiplier;strict are ignored";
        assert_eq!(
            parse("true;;;;7;strict", Quoting::Allowed).map(|parsed| parsed.warnings),
            Ok(vec![extra_field_warning.into()])
        );
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics_or_shows_hidden_values(
            text in "\\PC*", numbers in "true;[0-9]{0,25};[0-9]{0,25};[0-9]{0,25}",
        ) {
            let _ = parse(&text, Quoting::Allowed);
            let output = format!("{:?}", parse(&numbers, Quoting::Hidden).map(|parsed| parsed.warnings));
            // Shorter numbers also occur in the fixed text, as the bounds of the ranges.
            for part in numbers.split(';').filter(|part| part.len() > 4) {
                prop_assert!(!output.contains(part), "{output}");
            }
        }
    }
}
