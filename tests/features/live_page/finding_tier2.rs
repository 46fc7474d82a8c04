//! Finding things on the live page: the first view, patterns, either end of a key, and many rows and windows.

use dkvs_tests::eventually;

use super::browser::{Page, has_browser};
use super::data_tier2::{ODD_SHOWN, Site};

const FIRST_CELLS: &str = "#value td:first-child .bytes";

/// Joins what `word` makes of the numbers from 1 to `count`.
pub(super) fn numbered(count: usize, separator: &str, word: impl Fn(usize) -> String) -> String {
    Vec::from_iter((1..=count).map(word)).join(separator)
}

/// Chooses the reverse order, and waits for its first row.
fn reverse(page: &mut Page, first: &str) {
    page.choose("order", "reverse");
    page.wait_for(&format!("document.querySelector({FIRST_CELLS:?})?.textContent === {first:?}"));
}

#[tokio::test]
async fn the_page_opens_where_the_keys_are_and_searches_by_pattern() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let mut page = site.page();
    page.wait_for_text("#listed", "There are no keys here.");
    assert_eq!(page.texts("#spaces [aria-pressed=true]"), ["Database 0"]);

    site.run(
        "SELECT 16; MSET user:1:session a user:2:cart b user:10:session c list[0] d list0 e a*b f a-b g",
    )
    .await;
    // The estimates of the databases leave out a server that is slow just then.
    let is_found = async || {
        let mut page = site.page();
        page.wait_for_text("#listed", "keys");
        (page.texts("#listed") == ["7 keys"]).then_some(page)
    };
    page = eventually("the first view to have the keys", is_found).await;
    page.wait_for_text("#spaces [aria-pressed=true]", "Database 16");
    page.wait_for_text("#servers", "· 7 keys ·");

    for (typed, found) in [
        ("user:*:session", &["user:1:session", "user:10:session"][..]),
        ("user:?:*", &["user:1:session", "user:2:cart"]),
        ("user:1", &["user:1:session", "user:10:session"]),
        (r"a\*?", &["a*b"]),
        (r"a\x2a", &["a*b"]),
        ("list[0]", &["list[0]", "list0"]),
    ] {
        page.submit("prefix", typed);
        page.wait_for_text("#listed", "key");
        assert_eq!(page.texts("#keys .bytes"), found, "{typed}");
    }
    // A whole name opens, although it looks like a pattern.
    page.wait_for_text("#value .bytes", "d");
    page.submit("prefix", "*:none");
    page.wait_for_text("#listed", "No key here matches this pattern.");
    page.assert_no_script_errors();
}

#[tokio::test]
async fn keys_open_at_either_end_and_elements_are_looked_up() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    site.run("SELECT 16").await;
    site.run(&format!("ZADD failed {}", numbered(120, " ", |job| format!("{job} job{job}")))).await;
    site.run(&format!("HSET job {} ODD boom", numbered(300, " ", |field| format!("f{field} v")))).await;
    site.run("XADD events 1700000000000-0 n 1; XADD events 1800000000000-0 n 2; RPUSH queue a b c").await;
    site.put("items/room/a", b"1");
    site.put("items/room/b", b"2");
    let page = &mut site.page();

    page.find("16", "f*");
    page.click("#keys [data-id=failed]");
    reverse(page, "job120");
    page.click("#more-value");
    page.wait_for_text("#shown", "100 members so far");
    assert_eq!(page.texts(FIRST_CELLS), Vec::from_iter((21..=120).rev().map(|job| format!("job{job}"))));
    site.run("ZADD failed 121 job121").await;
    page.click("#refresh");
    page.wait_for_text(FIRST_CELLS, "job121");

    page.find("16", "job");
    page.wait_for_text("#summary", "301 fields");
    page.submit("element", ODD_SHOWN);
    page.wait_for_text("#shown", "1 field found");
    assert_eq!(page.texts("#value .bytes"), [ODD_SHOWN, "boom"]);
    page.submit("element", "none");
    page.wait_for_text("#shown", "0 fields found");
    page.submit("element", "");
    page.wait_for_text("#shown", "so far");

    for (space, key, summary, last) in [
        ("16", "queue", "3 elements", "2"),
        ("items", "room", "2 items", "b"),
        ("16", "events", "2 entries", "1800000000000-0"),
    ] {
        page.find(space, key);
        page.wait_for_text("#summary", summary);
        reverse(page, last);
    }
    page.wait_for_text("#value td .note", "27");
    page.submit("element", "newest");
    page.wait_for_text("#shown", "looked up by its id");
    page.assert_no_script_errors();
}

#[tokio::test]
async fn more_keys_are_sorted_in_among_the_rows_that_stay() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    site.run(&format!("SELECT 16; MSET {}", numbered(300, " ", |key| format!("k{key} v")))).await;
    let mut page = site.page();
    page.find("16", "k*");
    page.wait_for_text("#listed", "so far");
    page.value("window.row = document.querySelector('#keys tr'); 0");
    while page.value("document.getElementById('more-keys').hidden") == false {
        page.click("#more-keys");
        page.wait_for_text("#listed", "keys");
    }
    assert_eq!(page.texts("#keys .bytes").join(" "), numbered(300, " ", |key| format!("k{key}")));
    assert_eq!(page.value("row.isConnected"), true);
    page.assert_no_script_errors();
}

/// A browser has six connections to a host.
#[tokio::test]
async fn seven_visible_windows_each_follow_their_key() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    site.run(&format!("SELECT 101; {}", numbered(7, "; ", |key| format!("SET k{key} old")))).await;
    let mut page = Page::open("about:blank");
    for window in 0..7 {
        page.value(&format!("!window {window}"));
        page.value(&format!("!open http://{}/?db=101#k{}", site.web, window + 1));
        page.wait_for_text("#value", "old");
        page.wait_for_text("#shown", "Follows changes");
    }
    site.run(&numbered(7, "; ", |key| format!("SET k{key} new{key}"))).await;
    for window in 0..7 {
        page.value(&format!("!window {window}"));
        assert_eq!(page.value("document.hidden"), false);
        page.wait_for_text("#value", &format!("new{}", window + 1));
        page.wait_for_text("#live", "live");
    }
    page.assert_no_script_errors();
}
