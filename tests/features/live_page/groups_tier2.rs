//! The live page groups keys by `:`, and filters them by kind.

use super::browser::has_browser;
use super::data_tier2::{ODD_SHOWN, Site};
use super::finding_tier2::numbered;

#[tokio::test]
async fn groups_are_counted_and_entered_by_mouse_and_keyboard() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    for db in ["101", "0"] {
        let users = numbered(60, " ", |user| format!("user:{user} v"));
        site.run(&format!("SELECT {db}; MSET {users} user: v plain v *ODD:a:b v *ODD:c v xODD:c v")).await;
        site.run("ZADD user:rank:all 1 a").await;
        let odd = format!("*{ODD_SHOWN}:");
        let top = [&odd, "2 keys", "user:", "62 keys", &format!("x{ODD_SHOWN}:"), "1 key"];
        let mut page = site.page_at(&format!("?db={db}"));
        page.click("#group");
        page.wait_for_texts("#groups td", &top);
        assert_eq!(page.texts("#keys .bytes"), ["plain"]);
        assert_eq!(page.texts("#listed"), ["66 keys"]);

        // The star in a group's name is no wildcard.
        for key in ["/", "ArrowDown", "Enter"] {
            page.value(&format!("!press {key}"));
        }
        page.wait_for_texts("#groups td", &[&format!("{odd}a:"), "1 key"]);
        assert_eq!(page.texts("#keys .bytes"), [format!("{odd}c")]);
        for key in ["ArrowDown", "ArrowDown", "Enter"] {
            page.value(&format!("!press {key}"));
        }
        page.wait_for_text("#name", &format!("{odd}c"));
        page.click("#up");
        page.wait_for_texts("#groups td", &top);

        page.choose("kind", "zset");
        page.wait_for_texts("#groups td", &["user:", "1 key"]);
        page.choose("kind", "");
        page.click("#groups [data-id='user:']");
        page.wait_for_texts("#listed", &["62 keys"]);
        assert_eq!(page.texts("#keys .bytes").len(), 61);
        assert_eq!(page.value("document.images.length"), 0);
        page.assert_no_script_errors();
    }
}

#[tokio::test]
async fn a_long_scan_finds_a_rare_kind_and_marks_unfinished_counts() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    site.run("SELECT 16; XADD job:events * a b").await;
    // A request scans at most 50,000 keys.
    for batch in 0..60 {
        let pairs = numbered(1_000, " ", |job| format!("job:{batch}-{job} v"));
        let command = format!("MSET {pairs}");
        site.call(&Vec::from_iter(command.split(' ').map(str::as_bytes))).await;
    }
    site.run(&format!("MSET {}", numbered(600, " ", |user| format!("user:{user}:cart v")))).await;
    let mut page = site.page_at("?db=16");
    // The page's clock stands still, so that a slow machine does not end a scan early.
    page.value("window.clock = 0; performance.now = () => clock; 0");
    page.choose("kind", "stream");
    page.wait_for_texts("#listed", &["1 key"]);
    assert_eq!(page.texts("#keys .bytes"), ["job:events"]);
    page.choose("kind", "list");
    page.wait_for_texts("#listed", &["There are no keys of this kind here."]);

    // The scan's time runs out during its first request.
    page.value(
        "{ const real = fetch; fetch = (path, options) => { \
         if (path.includes('group=')) { fetch = real; clock += LONG_SCAN_MS } return real(path, options) }; 0 }",
    );
    page.choose("kind", "");
    page.click("#group");
    page.wait_for_text("#listed", "scanned so far");
    page.wait_for_text("#groups td:last-child", "at least");
    page.click("#more-keys");
    page.wait_for_texts("#groups td", &["job:", "60,001 keys", "user:", "600 keys"]);

    // The list has a limit for keys and one for groups, and says what it leaves out.
    page.click("#groups [data-id='job:']");
    page.wait_for_text("#listed", "60,001 keys. 59,801 of them are not shown");
    page.submit("prefix", "user:");
    page.wait_for_text("#listed", "600 keys. 100 of them are not shown");
    page.assert_no_script_errors();
}
