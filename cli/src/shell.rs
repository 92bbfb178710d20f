//! Writes commands that the user can paste into a shell.

/// Quotes an argument for the shell.
pub fn shell_quote(arg: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "/._-:,@%+=".contains(it);
    match !arg.is_empty() && arg.chars().all(is_plain) {
        true => arg.to_owned(),
        false => format!("'{}'", arg.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_words_stay_unquoted() {
        for (arg, quoted) in
            [("./a=1", "./a=1"), ("", "''"), ("a b", "'a b'"), ("$a", "'$a'"), ("a'b", r"'a'\''b'")]
        {
            assert_eq!(shell_quote(arg), quoted);
        }
    }
}
