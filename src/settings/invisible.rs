//! Names the characters that look like a space or like nothing. Text that is copied from a web page often has them.
//!
//! They are valid in a password or a description, so they are reported only beside an error.

use vipcast_base::message::Message;

/// The problem and its remedy, as a phrase that follows the name of the input. `None` for an ordinary character.
pub fn describe_invisible(character: char) -> Option<Message> {
    let (name, remedy) = match character {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", "remove it, or type an ordinary space"),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => ("an invisible character", "remove it"),
        _ if character.is_whitespace() && !character.is_ascii() => {
            ("a Unicode space", "remove it, or type an ordinary space")
        }
        _ => return None,
    };
    Some(Message::new(format!("contains {name} (U+{:04X})", u32::from(character)), remedy))
}
