use super::story::Story;

const CLAIM: &str = "the_last_write_wins";

/// Two siblings, of which the higher dot shows.
fn siblings(title: &'static str, first: &str, second: &str) -> Story {
    let login = Story::of(title).put(1).dot(first).seeing("");
    login.delete(2).dot(second).seeing("").at(100, 105).everywhere("A1 B1", "A1 B1")
}

#[test]
fn a_write_that_hides_a_later_one_is_caught() {
    siblings("the login shows", "B1", "A1").breaks_only(CLAIM);
    siblings("the logout shows", "A1", "B1").keeps(CLAIM);
}

#[test]
fn a_clock_that_is_ahead_excuses_it() {
    siblings("the login has a later date", "B1", "A1").clock('B', 0, 1_000).keeps(CLAIM);
}
