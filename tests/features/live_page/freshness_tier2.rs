//! The live page is up to date or says how old it is, and it scans nothing while it is idle.

use dkvs_tests::eventually;
use dkvs_tests::http::{fleet_with_front_ends, http};

use super::browser::{Page, has_browser};
use super::data_tier2::Site;

#[tokio::test]
async fn first_keys_and_counts_appear_and_an_older_list_says_when_it_was_read() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let mut page = site.page();
    page.wait_for_text("#listed", "There are no keys here.");
    site.run("SET greeting hello").await;
    page.wait_for_texts("#keys .bytes", &["greeting"]);
    page.wait_for_text("#listed-at", "Read at");

    page.value(
        "{ const real = fetch; window.scans = 0; window.button = $('spaces').querySelector('[data-id=\"0\"]'); \
         fetch = (path, options) => (scans += path.includes('browse/'), real(path, options)); 0 }",
    );
    site.run("SET second v").await;
    page.wait_for("button.isConnected && button.textContent === 'Database 0 ~2'");
    site.run("SELECT 5; SET other v; SELECT 0").await;
    page.wait_for_text("#spaces", "Database 5 ~1");
    assert_eq!(page.value("scans"), 0);
    page.click("#refresh-keys");
    page.wait_for_texts("#keys .bytes", &["greeting", "second"]);

    page.submit("prefix", "absent");
    page.wait_for_text("#value", "has exactly this name");
    page.wait_for_text("#shown", "Read at");
    page.assert_no_script_errors();
}

#[tokio::test]
async fn the_list_and_the_opened_key_recover_after_an_outage() {
    if !has_browser() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (mut fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    // The page does not follow items, and these take two pages.
    for item in 0..60 {
        let put = || http(front_ends[0], &format!("PUT /v2/items/room/{item}?overwrite"), &[], b"v");
        eventually("the put", async || (put().status < 300).then_some(())).await;
    }
    let mut page = Page::open(&format!("http://{}/?db=items#room", front_ends[0]));
    page.wait_for_text("#shown", "50 items so far");

    for (button, shown) in [("#refresh", "50 items so far"), ("#more-value", "60 items")] {
        fleet.kill(&[1, 2]);
        page.click(button);
        page.submit("prefix", "r*");
        page.wait_for("$('listed').querySelector('.error') && $('shown').querySelector('.error')");
        fleet.start(&[1, 2]);
        page.wait_for_text("#shown", shown);
        page.wait_for_texts("#listed", &["1 key"]);
    }
    page.assert_no_script_errors();
}
