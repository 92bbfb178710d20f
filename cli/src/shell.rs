//! Writes commands that the user can paste into a shell.

fn is_plain(character: char) -> bool {
    character.is_ascii_alphanumeric() || "/._-:,@%+=".contains(character)
}

/// Whether the text is only arguments as `shell_quote` writes them, so that a shell would run nothing in it.
pub fn is_only_words(text: &str) -> bool {
    let (mut characters, mut is_quoted) = (text.chars(), false);
    while let Some(character) = characters.next() {
        match character {
            '\'' => is_quoted = !is_quoted,
            _ if is_quoted || character == ' ' || is_plain(character) => {}
            '\\' if characters.next() == Some('\'') => {}
            _ => return false,
        }
    }
    !is_quoted
}

/// Quotes an argument for the shell.
pub fn shell_quote(arg: &str) -> String {
    match !arg.is_empty() && arg.chars().all(is_plain) {
        true => arg.to_owned(),
        false => format!("'{}'", arg.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_quoted_text_passes_for_words() {
        assert!(is_only_words(&format!("--a=b {}", shell_quote("it's; $(c)"))));
        for text in ["a; b", "a $(b)", "'a", r"\' ; b '", "a\nb"] {
            assert!(!is_only_words(text), "{text}");
        }
    }

    #[test]
    fn only_plain_words_stay_unquoted() {
        for (arg, quoted) in
            [("./a=1", "./a=1"), ("", "''"), ("a b", "'a b'"), ("$a", "'$a'"), ("a'b", r"'a'\''b'")]
        {
            assert_eq!(shell_quote(arg), quoted);
        }
    }
}
