//! Keeps the passwords of URLs out of error messages.

/// Hides what may be a password, if the argument is a URL.
pub(crate) fn without_password(argument: &str) -> String {
    let Some((scheme, rest)) = argument.split_once("://") else { return argument.into() };
    // A query may have a password, and a password may have a `?`, so no part of such a URL is safe to show.
    if rest.contains(['?', '#']) {
        return format!("{scheme}://***");
    }
    match rest.rsplit_once('@') {
        Some((_, location)) => format!("{scheme}://***@{location}"),
        None => argument.into(),
    }
}

/// Hides the passwords of the URLs in a sentence. A URL may contain a space, so the program's arguments are used to
/// find where it ends.
pub(crate) fn without_passwords_in(sentence: &str) -> String {
    let mut sentence = sentence.to_owned();
    for argument in std::env::args_os() {
        let argument = argument.to_string_lossy();
        if argument.contains("://") {
            sentence = sentence.replace(&*argument, &without_password(&argument));
        }
    }
    Vec::from_iter(sentence.split(' ').map(without_password)).join(" ")
}
