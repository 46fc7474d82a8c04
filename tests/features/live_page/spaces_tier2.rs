//! The live page offers the databases that can be opened, and shows where a bundle lives.

use dkvs_tests::eventually;
use dkvs_tests::http::{fleet_with_front_ends, http};
use dkvs_tests::keys::{limited, secrets, write_key};
use serde_json::json;

use super::browser::{Page, has_browser};
use super::data_tier2::Site;

const CHOSEN: &str = "#spaces [aria-pressed=true]";

#[test]
fn a_limited_credential_is_offered_only_its_databases_even_if_they_are_empty() {
    if !has_browser() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    write_key(directory.path(), &secrets());
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "cluster_key = \"cluster.key\"");
    let mut page = Page::open(&format!("http://{}/", front_ends[0]));
    for (limit, buttons, menu) in [
        ("7", &["Database 7"][..], &["Database 7"][..]),
        ("20,102", &["Database 20"], &["Database 20", "Database 102"]),
        ("100", &["Quorum keys", "Items"], &["Database 100"]),
    ] {
        page.submit("credential", &limited(limit));
        page.wait_for_texts("#spaces button", buttons);
        page.wait_for_texts(CHOSEN, &buttons[..1]);
        page.wait_for_text("#listed", "There are no keys here.");
        assert_eq!(page.texts("#db optgroup option"), menu);
        page.click("#forget");
    }
    page.assert_no_script_errors();
}

#[tokio::test]
async fn the_menu_has_database_100_and_a_link_to_no_database_says_so() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    site.run("SET color red").await;
    site.put("keys/color", b"green");
    let mut page = site.page_at("?db=0");
    page.wait_for_text(CHOSEN, "Database 0");
    page.choose("db", "100");
    page.wait_for_texts(CHOSEN, &["Quorum keys"]);

    for (address, name) in [("?db=32", "32"), ("?db=117#color", "117"), ("?db=%3Cimg%3E", "<img>")] {
        page.value(&format!("!open http://{}/{address}", site.web));
        page.wait_for_text("#space-note.error", &format!("There is no database “{name}”"));
        assert_eq!(page.texts(&format!("{CHOSEN}, #keys tr, #value *, img")), [""; 0]);
    }
    page.click("#spaces [data-id='0']");
    page.wait_for_texts("#keys .bytes", &["color"]);
    page.value("history.back()");
    page.wait_for_text("#space-note.error", "There is no database");
    page.assert_no_script_errors();
}

#[tokio::test]
async fn a_bundle_shows_its_owners_while_no_key_is_open() {
    if !has_browser() {
        return;
    }
    let mut site = Site::start().await;
    let mut page = site.page();
    page.wait_for_text("#place-title", "Where the bundle of database 0 lives");

    site.run("SELECT 3; SET color green").await;
    page.choose("db", "3");
    page.wait_for_text("#place-title", "database 3");
    page.wait_for_text("#owners", "bundle of");
    let status = || http(site.web, "GET /v2/status", &[], b"").json();
    let owners =
        eventually("the bundle's count", async || status().pointer("/bundles/0/owners").cloned()).await;
    assert_eq!(json!(page.texts("#owners h3")), owners);

    // Each quorum key has owners of its own.
    page.click("#spaces [data-id=keys]");
    assert_eq!(page.value("$('place').hidden"), true);
    page.assert_no_script_errors();
}
