//! Converts between the 16 bytes of a UUID and its text, which is what the API server assigns as a UID.

use kactor_protocol::ids::Uid;

const TEXT_LEN: usize = 36;
/// Where the two digits of each byte are in the text. All other characters are hyphens.
const DIGIT_POSITIONS: [usize; 16] = [0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34];

pub(super) type Uuid = [u8; 16];

/// Returns `None` unless `to_uid` would restore exactly this UID.
pub(super) fn parse(uid: &Uid) -> Option<Uuid> {
    let text: &[u8; TEXT_LEN] = uid.as_str().as_bytes().try_into().ok()?;
    let digit = |at: usize| char::from(text[at]).to_digit(16).unwrap_or(0) as u8;
    let uuid = DIGIT_POSITIONS.map(|at| digit(at) * 16 + digit(at + 1));
    (format(uuid) == *text).then_some(uuid)
}

pub(super) fn to_uid(uuid: Uuid) -> Uid {
    Uid::from(std::str::from_utf8(&format(uuid)).expect("the text is ASCII"))
}

fn format(uuid: Uuid) -> [u8; TEXT_LEN] {
    let (mut text, digits) = ([b'-'; TEXT_LEN], b"0123456789abcdef");
    for (at, byte) in DIGIT_POSITIONS.into_iter().zip(uuid) {
        text[at] = digits[usize::from(byte / 16)];
        text[at + 1] = digits[usize::from(byte % 16)];
    }
    text
}
