//! The live page keeps its view in the address.

use super::browser::{Page, has_browser};
use super::data_tier2::{ODD_SHOWN, Site};

const MEMBERS: &str = "#value td:first-child .bytes";

fn reload(page: &mut Page) {
    let address = page.value("location.href");
    page.value("!open about:blank");
    page.value(&format!("!open {}", address.as_str().unwrap()));
}

#[tokio::test]
async fn a_reload_and_the_back_button_restore_the_view() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    site.run("SELECT 16; ZADD ODD:failed 1 a 2 ODD; ZADD ODD:old:failed 1 a; SET ODD:id 1; SET other 1")
        .await;
    let prefix = format!("{ODD_SHOWN}:");
    let failed = format!("{prefix}failed");
    let page = &mut site.page_at("?db=16");
    page.wait_for_text("#listed", "4 keys");
    // All pauses in typing make one entry of the history.
    for (typed, found) in [("none", "No key"), (&prefix, "3 keys")] {
        page.value(&format!("$('prefix').value = {typed:?}; $('prefix').dispatchEvent(new Event('input'))"));
        page.wait_for_text("#listed", found);
    }
    page.choose("kind", "zset");
    page.click("#group");
    page.click("#keys button");
    page.choose("order", "reverse");
    page.submit("element", ODD_SHOWN);
    page.wait_for_texts(MEMBERS, &[ODD_SHOWN]);

    let count = "document.querySelectorAll('#keys tr').length";
    for view in [
        "/^2 members ·/.test($('shown').textContent) && $('order').value === 'reverse'",
        "$('order').value === 'forward'",
        &format!("$('opened').hidden && {count} === 1"),
        &format!("!$('group').checked && {count} === 2"),
        &format!("$('kind').value === '' && {count} === 3"),
        &format!("$('prefix').value === '' && {count} === 4"),
    ] {
        page.value("history.back()");
        page.wait_for(view);
    }
    page.value("history.go(6)");
    page.wait_for_texts(MEMBERS, &[ODD_SHOWN]);

    reload(page);
    page.wait_for_texts(MEMBERS, &[ODD_SHOWN]);
    page.wait_for_texts("#listing .bytes", &[&format!("{prefix}old:"), &failed]);
    assert_eq!(page.value("$('prefix').value"), prefix);
    page.submit("element", "");
    page.wait_for_texts(MEMBERS, &[ODD_SHOWN, "a"]);

    // A lookup that the server refuses can be corrected after a reload.
    site.run("XADD events 1-1 f v").await;
    page.value(&format!("!open http://{}/?db=16&element=abc#events", site.web));
    page.wait_for_text("#shown", "looked up by its id");
    assert_eq!(page.value("$('element').checkVisibility() && $('element').value"), "abc");
    page.submit("element", "1-1");
    page.wait_for_text("#shown", "1 entry found");

    // Malformed parts of an address do not keep its key from opening.
    page.value(&format!("!open http://{}/?db=16&kind=%3Cimg%3E&q=%ff%&element=%5C#other", site.web));
    page.wait_for_texts("#value .bytes", &["1"]);
    page.assert_no_script_errors();
}
