//! Finds out from a script's source whether it may look at the reply of a `PUBLISH`.
//!
//! That reply is costly, because other servers have to be asked for it. Most scripts that publish throw it away: their
//! call is a statement of its own.

/// After these words an expression begins.
const BEFORE_EXPRESSIONS: [&[u8]; 9] =
    [b"return", b"if", b"elseif", b"while", b"until", b"in", b"and", b"or", b"not"];

/// When a script may look at the reply of a `PUBLISH` or `SPUBLISH`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadsCount {
    Never,
    /// It looks at the reply of a command whose name it computes, so an argument may name the command.
    IfNamed,
    Always,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token<'a> {
    /// A name, a keyword or the digits of a number.
    Word(&'a [u8]),
    /// A string, with its escapes.
    Text(&'a [u8]),
    Symbol(u8),
}

pub(crate) fn names_publish(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"publish") || word.eq_ignore_ascii_case(b"spublish")
}

impl ReadsCount {
    pub(crate) fn of(mut source: &[u8]) -> Self {
        let mut found = Self::Never;
        let mut previous = Token::Symbol(b';');
        // Whether the latest name with dots, such as `redis.call`, begins a statement.
        let mut begins_statement = true;
        let mut is_call_in_expression = false;
        while let Some(token) = next_token(&mut source) {
            match token {
                Token::Text(text) if names_publish(text) => {
                    if previous != Token::Symbol(b'(') || !begins_statement {
                        return Self::Always;
                    }
                }
                Token::Word(_) if is_call_in_expression => found = Self::IfNamed,
                Token::Word(_) | Token::Text(_) | Token::Symbol(_) => {}
            }
            let follows_word = matches!(previous, Token::Word(_));
            match token {
                Token::Word(_) if previous == Token::Symbol(b'.') => {}
                Token::Word(_) => begins_statement = previous.may_end_statement(),
                Token::Symbol(b'.' | b'(') if follows_word => {}
                Token::Text(_) | Token::Symbol(_) => begins_statement = false,
            }
            is_call_in_expression = token == Token::Symbol(b'(')
                && !begins_statement
                && matches!(previous, Token::Word(name) if name.ends_with(b"call"));
            previous = token;
        }
        found
    }
}

impl Token<'_> {
    fn may_end_statement(self) -> bool {
        match self {
            Self::Word(word) => !BEFORE_EXPRESSIONS.contains(&word),
            Self::Text(_) => true,
            Self::Symbol(symbol) => b";)]}".contains(&symbol),
        }
    }
}

/// Takes the next token off `source`, and skips comments.
fn next_token<'a>(source: &mut &'a [u8]) -> Option<Token<'a>> {
    loop {
        *source = source.trim_ascii_start();
        let Some(comment) = source.strip_prefix(b"--") else { break };
        *source = comment;
        if take_long_text(source).is_none() {
            take_while(source, |byte| byte != b'\n');
        }
    }
    if let Some(text) = take_long_text(source) {
        return Some(Token::Text(text));
    }
    let word = take_while(source, |byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !word.is_empty() {
        return Some(Token::Word(word));
    }
    let symbol = *source.split_off_first()?;
    if !matches!(symbol, b'"' | b'\'') {
        return Some(Token::Symbol(symbol));
    }
    let mut is_escaped = false;
    let text = take_while(source, |byte| {
        let is_inside = is_escaped || byte != symbol;
        is_escaped = !is_escaped && byte == b'\\';
        is_inside
    });
    source.split_off_first();
    Some(Token::Text(text))
}

/// Takes a string in long brackets, such as `[=[text]=]`.
fn take_long_text<'a>(source: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut rest = source.strip_prefix(b"[")?;
    let level = take_while(&mut rest, |byte| byte == b'=');
    let rest = rest.strip_prefix(b"[")?;
    let end = [&b"]"[..], level, &b"]"[..]].concat();
    let len = memchr::memmem::find(rest, &end).unwrap_or(rest.len());
    *source = rest.get(len + end.len()..).unwrap_or_default();
    Some(&rest[..len])
}

fn take_while<'a>(source: &mut &'a [u8], mut is_taken: impl FnMut(u8) -> bool) -> &'a [u8] {
    let len = source.iter().position(|byte| !is_taken(*byte)).unwrap_or(source.len());
    let (taken, rest) = source.split_at(len);
    *source = rest;
    taken
}

#[cfg(test)]
mod tests {
    use super::ReadsCount::{self, Always, IfNamed, Never};

    #[test]
    fn only_a_call_that_is_no_statement_reads_the_count() {
        for (source, expected) in [
            ("return redis.call('get', 'publisher')", Never),
            ("redis.call('publish', 'a', 1) redis.pcall(\"SPUBLISH\", 'a', 2)", Never),
            ("local rcall = redis.call if x then -- or\n rcall('publish', 'a', 1) end", Never),
            (
                "--[=[ return redis.call('publish', 'a', 1) ]=] x = 'it\\'s' redis.call('publish', x, 1)",
                Never,
            ),
            ("redis.call(ARGV[1], 'a', 1) return 1", Never),
            ("return redis.call(ARGV[1], 'a', 1)", IfNamed),
            ("return redis.call('publish', 'a', 1)", Always),
            ("x = 1 + -- one\n redis.call([[publish]], 'a', 1)", Always),
            ("if redis.call('PUBLISH', 'a', 1) == 0 then end", Always),
            ("print('to ' .. redis.call('publish', 'a', 1))", Always),
            ("print(to..redis.call('publish', 'a', 1))", Always),
            ("local command = 'publish' return redis.call(command, 'a', 1)", Always),
            ("x = '[[", Never),
        ] {
            assert_eq!(ReadsCount::of(source.as_bytes()), expected, "{source}");
        }
    }
}
