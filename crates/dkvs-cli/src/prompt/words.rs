//! Splits a line into words, as a shell does.
//!
//! Spaces separate words. `'…'` keeps all characters, `"…"` all but `\"` and `\\`, and a backslash keeps the next
//! character. Nothing else has a meaning: there are no variables, patterns or comments.

/// A word, and its byte offset in the line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Word {
    pub(super) text: String,
    pub(super) start: usize,
}

/// The words of a line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) words: Vec<Word>,
    /// The quotation mark that has no partner, if any.
    pub(super) open_quote: Option<char>,
}

impl Line {
    pub(super) fn read(line: &str) -> Self {
        let mut words = Vec::new();
        let mut word = None::<Word>;
        let mut quote = None;
        let mut characters = line.char_indices().peekable();
        while let Some((start, c)) = characters.next() {
            if quote.is_none() && c.is_whitespace() {
                words.extend(word.take());
                continue;
            }
            let Word { text, .. } = word.get_or_insert(Word { text: String::new(), start });
            match (quote, c) {
                (Some(open), c) if c == open => quote = None,
                (None, '\'' | '"') => quote = Some(c),
                (None, '\\') => text.extend(characters.next().map(|(_, escaped)| escaped)),
                (Some('"'), '\\') => {
                    let escaped = characters.next_if(|(_, next)| matches!(next, '"' | '\\'));
                    text.push(escaped.map_or('\\', |(_, escaped)| escaped));
                }
                (Some(_) | None, c) => text.push(c),
            }
        }
        words.extend(word);
        Self { words, open_quote: quote }
    }
}

/// Writes a word so that [`Line::read`] reads it back.
pub(super) fn quoted(word: &str) -> String {
    if word.is_empty() {
        return "''".into();
    }
    let mut text = String::with_capacity(word.len());
    for c in word.chars() {
        if c.is_whitespace() || matches!(c, '\'' | '"' | '\\') {
            text.push('\\');
        }
        text.push(c);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        Line::read(line).words.into_iter().map(|word| word.text).collect()
    }

    #[test]
    fn quotes_and_backslashes_keep_spaces() {
        for (line, expected) in [
            ("", &[][..]),
            ("  put  k v ", &["put", "k", "v"]),
            ("put 'a b' \"c d\" e\\ f", &["put", "a b", "c d", "e f"]),
            (r#"put '\n$x' "say \"hi\" \n \\" \'"#, &["put", r"\n$x", r#"say "hi" \n \"#, "'"]),
            ("put a'b c'd ''", &["put", "ab cd", ""]),
            ("put gr\u{fc}n \u{2713}", &["put", "gr\u{fc}n", "\u{2713}"]),
            ("put \\", &["put", ""]),
        ] {
            assert_eq!(words(line), expected, "{line}");
        }
    }

    #[test]
    fn an_open_quote_is_reported() {
        assert_eq!(Line::read("put 'a b").open_quote, Some('\''));
        assert_eq!(Line::read("put \"a 'b' ").open_quote, Some('"'));
        assert_eq!(Line::read("put 'a \" b'").open_quote, None);
    }

    #[test]
    fn words_know_where_they_start() {
        let starts: Vec<usize> =
            Line::read("put 'a b' \u{fc} c").words.iter().map(|word| word.start).collect();
        assert_eq!(starts, [0, 4, 10, 13]);
    }

    #[test]
    fn quoted_words_are_read_back() {
        for word in ["plain", "", "a b", "it's", "\"", "\\", "tab\there", "gr\u{fc}n"] {
            assert_eq!(words(&quoted(word)), [word], "{word:?}");
        }
    }
}
