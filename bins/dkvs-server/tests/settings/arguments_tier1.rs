//! Errors about wrong arguments.

use crate::helpers::server::{command, ran};

#[test]
fn an_error_escapes_the_argument_that_it_quotes() {
    let directory = tempfile::tempdir().unwrap();
    for line in ["--@", "--servers @", "completions @", "127.0.0.1 @", "--config @", "check @"] {
        let words: Vec<_> = line.split(' ').map(|word| word.replace('@', "x\r\nforged\u{9b}")).collect();
        let error = ran(command(directory.path(), "").args(words)).stderr;
        assert!(error.contains("forged"), "{line}: {error:?}");
        assert!(!error.contains(['\r', '\u{9b}']) && !error.contains("\nforged"), "{line}: {error:?}");
    }
}
